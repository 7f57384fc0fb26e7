package chart_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/client-go/dynamic"
	"sigs.k8s.io/yaml"

	"github.com/shardwell/shardwell/e2e/kubernetes/chart"
)

func decode[T any](t *testing.T, m chart.Manifest) (object T) {
	t.Helper()
	if err := yaml.Unmarshal([]byte(m.Text), &object); err != nil {
		t.Fatal(err)
	}
	return object
}

// find returns the object of a kind that is named after the release.
func find(t *testing.T, r chart.Rendered, kind string) chart.Manifest {
	t.Helper()
	i := slices.Index(kinds(r), kind+"/shardwell")
	if i < 0 {
		t.Fatalf("no %s in %v", kind, kinds(r))
	}
	return r.Manifests[i]
}

func TestPolicyChangesRestartNoDaemon(t *testing.T) {
	before := render(t, "")
	for setting, restarts := range map[string]bool{
		`allowNodeIdentity: ["a=*"]`:               false,
		`allowNodeWrites: ["a=*"]`:                 false,
		`allowWritable: [a]`:                       false,
		`allowCustomCa: [a]`:                       false,
		`authSources: [secret]`:                    false,
		`tokenAudience: a`:                         false,
		`stsEndpoint: "https://a"`:                 false,
		`allowEndpoint: ["https://*.example.com"]`: false,
		`allowEndpoint: ["https://a.example.com"]`: true, // the daemons fetch there for each other
		`maxVolumes: 10`:                           true,
		`logLevel: debug`:                          true,
	} {
		after := render(t, "csi: {config: {"+setting+"}}")
		for kind, want := range map[string]bool{"ConfigMap": true, "DaemonSet": restarts} {
			if changed := find(t, before, kind).Text != find(t, after, kind).Text; changed != want {
				t.Errorf("%s: change of the %s is %v", setting, kind, changed)
			}
		}
	}
}

// The default Pods run on Linux only, and those on every node have only our image and none of the host ports of
// MetalLB or the standard CSI sidecars.
func TestDefaultsSuitSharedCluster(t *testing.T) {
	for _, m := range render(t, "").Manifests {
		if m.Kind != "DaemonSet" && m.Kind != "Deployment" {
			continue
		}
		pod := decode[appsv1.DaemonSet](t, m).Spec.Template.Spec
		if pod.NodeSelector[corev1.LabelOSStable] != "linux" {
			t.Errorf("%s selects %v", m.Metadata.Name, pod.NodeSelector)
		}
		for _, c := range pod.Containers {
			if m.Kind == "DaemonSet" && !ours.MatchString(c.Image) {
				t.Errorf("%s runs %s", m.Metadata.Name, c.Image)
			}
			for _, port := range c.Ports {
				if slices.Contains([]int32{7472, 7473, 7946, 9808, 9809}, port.ContainerPort) {
					t.Errorf("%s uses port %d", c.Name, port.ContainerPort)
				}
			}
		}
	}
}

// Each path in an option of the daemon has a volume, which is writable only where that is needed.
func TestPathsHaveVolumes(t *testing.T) {
	daemon := decode[appsv1.DaemonSet](t, find(t, render(t, everything), "DaemonSet")).Spec.Template.Spec.Containers[0]
	readOnly := make(map[string]bool)
	for _, mount := range daemon.VolumeMounts {
		readOnly[mount.MountPath] = mount.ReadOnly
	}
	for path, want := range map[string]bool{
		"/lustre/data": true, "/lustre/runs": false, "/nvme2/staging": false, "/etc/shardwell/console": true, "/extra": true,
	} {
		if got, mounted := readOnly[path]; !mounted || got != want {
			t.Errorf("%s: mounted is %v and read-only is %v", path, mounted, got)
		}
	}
	const dirs = "--origin-dir=/lustre/data --origin-dir=/lustre/runs"
	if !strings.Contains(strings.Join(daemon.Args, " "), dirs) {
		t.Errorf("the arguments lack %q: %v", dirs, daemon.Args)
	}
}

// An installation answers the chart's lookups of its DaemonSets and of the Nodes.
type installation struct {
	dynamic.NamespaceableResourceInterface
	nodes, notReady, failing int // failing counts the unavailable Pods on Ready nodes
}

func (c installation) GetClientFor(_, kind string) (dynamic.NamespaceableResourceInterface, bool, error) {
	return c, kind != "Node", nil
}

func (c installation) Namespace(string) dynamic.ResourceInterface { return c }

func (c installation) Get(context.Context, string, metav1.GetOptions, ...string) (*unstructured.Unstructured, error) {
	status := map[string]any{"desiredNumberScheduled": int64(c.nodes), "numberUnavailable": int64(c.notReady + c.failing)}
	return &unstructured.Unstructured{Object: map[string]any{"status": status}}, nil
}

func (c installation) List(context.Context, metav1.ListOptions) (*unstructured.UnstructuredList, error) {
	var list unstructured.UnstructuredList
	for i := range c.nodes {
		ready := map[string]any{"type": "Ready", "status": "True"}
		if i < c.notReady {
			ready["status"] = "Unknown"
		}
		status := map[string]any{"conditions": []any{map[string]any{"type": "DiskPressure", "status": "False"}, ready}}
		list.Items = append(list.Items, unstructured.Unstructured{Object: map[string]any{"status": status}})
	}
	return &list, nil
}

// NotReady nodes never stop a rollout, and it never takes down more Ready nodes than the value allows.
func TestRolloutPassesNotReadyNodes(t *testing.T) {
	for values, setting := range map[string]intstr.IntOrString{
		"": intstr.FromString("10%"), "updateStrategy: {rollingUpdate: {maxUnavailable: 2}}": intstr.FromInt(2),
	} {
		for _, c := range []installation{
			{nodes: 2}, {nodes: 2, notReady: 1}, {nodes: 10, notReady: 2}, {nodes: 11, notReady: 1}, {nodes: 5, failing: 3},
			{nodes: 5, notReady: 1, failing: 2}, {nodes: 1250, notReady: 3}, {nodes: 1250, notReady: 125},
		} {
			r, err := chart.Render(chart.Options{Dir: dir(t), Values: parse(t, values), Cluster: c})
			if err != nil {
				t.Fatal(err)
			}
			rendered := decode[appsv1.DaemonSet](t, find(t, r, "DaemonSet")).Spec.UpdateStrategy.RollingUpdate.MaxUnavailable
			total, _ := intstr.GetScaledValueFromIntOrPercent(rendered, c.nodes, true) // as the DaemonSet controller does
			allowed, _ := intstr.GetScaledValueFromIntOrPercent(&setting, c.nodes, true)
			if left := total - c.notReady; left < 1 || left > allowed {
				t.Errorf("%s of %+v: maxUnavailable is %s", &setting, c, rendered)
			}
		}
	}
}
