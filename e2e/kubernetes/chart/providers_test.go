package chart_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	storagev1 "k8s.io/api/storage/v1"
	"sigs.k8s.io/yaml"

	"github.com/shardwell/shardwell/e2e/kubernetes/chart"
)

// providers names the values files in deploy/providers.
var providers = []string{"eks", "gke", "aks", "openshift", "ack"}

func providerFile(t *testing.T, name string) string {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(dir(t), "../../providers", name+".yaml"))
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// objectsOf decodes the objects of one kind, by name.
func objectsOf[T any](t *testing.T, r chart.Rendered, kind string) map[string]T {
	t.Helper()
	objects := map[string]T{}
	for _, m := range r.Manifests {
		if m.Kind != kind {
			continue
		}
		var object T
		if err := yaml.Unmarshal([]byte(m.Text), &object); err != nil {
			t.Fatal(err)
		}
		objects[m.Metadata.Name] = object
	}
	return objects
}

func TestValuesFor100GbitCombineWithAProvider(t *testing.T) {
	r := render(t, providerFile(t, "eks")+providerFile(t, "100-gbit"))
	daemon := objectsOf[appsv1.DaemonSet](t, r, "DaemonSet")["shardwell"].Spec.Template.Spec.Containers[0]
	if got := daemon.Resources.Limits.Memory().String(); got != "16Gi" {
		t.Errorf("the memory limit is %s", got)
	}
	if got := daemon.Resources.Requests.Cpu(); got.MilliValue() > 1000 {
		t.Errorf("the daemon requests %s cores, for which it would preempt jobs", got)
	}
}

// No recipe may let the kubelet create the cache directory on the boot disk.
func TestProvidersWaitForTheirDisks(t *testing.T) {
	for _, name := range providers {
		r := render(t, providerFile(t, name))
		strict(t, name, r)
		pod := objectsOf[appsv1.DaemonSet](t, r, "DaemonSet")["shardwell"].Spec.Template.Spec
		disk := pod.Volumes[0].HostPath
		// With this type, the Pod waits until the path exists. DirectoryOrCreate would create it on the boot disk.
		if *disk.Type != corev1.HostPathDirectory {
			t.Errorf("%s: %s has the type %s", name, disk.Path, *disk.Type)
		}
		// The daemon must keep its cache on that volume, under the same path as on the host.
		daemon := pod.Containers[0]
		mount := daemon.VolumeMounts[0]
		path := disk.Path + "/" + mount.SubPath
		if mount.MountPath != path || !slices.Contains(daemon.Args, "--cache-dir="+path) {
			t.Errorf("%s: %s is mounted on %s, and the arguments are %v", name, path, mount.MountPath, daemon.Args)
		}
		// On GKE, a Pod on the host network would lose its workload identity.
		wantHostNetwork := name != "gke"
		if pod.HostNetwork != wantHostNetwork {
			t.Errorf("%s: hostNetwork is %v", name, pod.HostNetwork)
		}
	}
}

func TestDisksAreMountedOnTheCacheNodes(t *testing.T) {
	_, manifest, _ := strings.Cut(providerFile(t, "mount-nvme"), "\n---\n")
	var mounter appsv1.DaemonSet
	if err := yaml.UnmarshalStrict([]byte(manifest), &mounter); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"aks", "openshift", "ack"} {
		daemon := objectsOf[appsv1.DaemonSet](t, render(t, providerFile(t, name)), "DaemonSet")["shardwell"]
		for label, value := range mounter.Spec.Template.Spec.NodeSelector {
			if daemon.Spec.Template.Spec.NodeSelector[label] != value {
				t.Errorf("%s: the daemon also runs on nodes without %s=%s", name, label, value)
			}
		}
	}
}

// Every Pod may use a security context constraint, and only those that need the host may use the privileged one.
func TestOpenShiftConstraints(t *testing.T) {
	for _, more := range []string{"", "controller: {hostNetwork: true}", "serviceAccount: {name: other}"} {
		r := render(t, providerFile(t, "openshift")+more)
		granted := map[string]string{}
		for _, binding := range objectsOf[rbacv1.RoleBinding](t, r, "RoleBinding") {
			if constraint, ok := strings.CutPrefix(binding.RoleRef.Name, "system:openshift:scc:"); ok {
				granted[binding.Subjects[0].Name] = constraint
			}
		}
		for _, kind := range []string{"DaemonSet", "Deployment"} {
			for name, object := range objectsOf[appsv1.Deployment](t, r, kind) {
				pod := object.Spec.Template.Spec
				want := "nonroot-v2"
				if pod.HostNetwork || *pod.SecurityContext.RunAsUser == 0 {
					want = "privileged"
				}
				if got := granted[pod.ServiceAccountName]; got != want {
					t.Errorf("%q: %s may use %q, want %q", more, name, got, want)
				}
			}
		}
		labels := objectsOf[storagev1.CSIDriver](t, r, "CSIDriver")["csi.shardwell.io"].Labels
		if labels["security.openshift.io/csi-ephemeral-volume-profile"] != "restricted" {
			t.Errorf("restricted Pods cannot use inline volumes: the driver's labels are %v", labels)
		}
	}
}
