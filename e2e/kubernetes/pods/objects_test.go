package pods_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/shardwell/shardwell/e2e/kubernetes/chart"
)

// monitors is a minimal ServiceMonitor CRD.
const monitors = `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {plural: servicemonitors, singular: servicemonitor, kind: ServiceMonitor}
  versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
`

// helm lint and the API server must accept the chart and the plain manifest.
func TestChartIsAccepted(t *testing.T) {
	t.Parallel()
	apply(t, monitors)
	// A dry run does not create the chart's namespace, which its other objects need.
	apply(t, "{apiVersion: v1, kind: Namespace, metadata: {name: dry-shardwell-records}}")
	kubectl(t, "wait", "--for=condition=Established", "crd/servicemonitors.monitoring.coreos.com", "--timeout=60s")
	dir := filepath.Join(env.tools.Root, "deploy", "helm", "shardwell")
	if _, err := run("", "helm", "lint", "--strict", dir); err != nil {
		t.Error(err)
	}
	for name, text := range map[string]string{
		"defaults": "{}",
		"everything": `{hostNetwork: false, networkPolicy: {enabled: true}, serviceMonitor: {enabled: true}, topology: {rackLabel: example.com/rack},
			cache: [{path: /nvme0/c, size: 1Ti}, {path: /nvme1/c}], origin: {endpoint: "https://s3", credentialsSecret: a, caConfigMap: b, dirs: [/lustre, {path: /lustre/runs, writable: true}]},
			config: {maxOriginRate: 2Gi, stagingDir: /nvme2/s}, console: {passwordSecret: c}, csi: {config: {maxVolumes: 10}}, updateStrategy: {type: OnDelete, rollingUpdate: null},
			serviceAccount: {name: other, annotations: {a: b}}, imagePullSecrets: [{name: p}], nodeSelector: {a: b}, podLabels: {c: d}, keeper: {mode: Sidecar},
			controller: {labelNodes: true}}`,
		"customary": `{serviceAccount: {create: false}, priorityClassName: "", updateStrategy: {type: OnDelete}, podAnnotations: {a: b},
			extraVolumes: [{name: extra, emptyDir: {}}], extraVolumeMounts: [{name: extra, mountPath: /extra}]}`,
		"least": `{startupTaint: {enabled: false}, topology: {zoneLabel: ""},
			keyring: {existingSecret: mine}, csiDriver: {tokenRequests: []}, keeper: {mode: None}, affinity: null}`,
	} {
		var values map[string]any
		if err := yaml.Unmarshal([]byte(text), &values); err != nil {
			t.Fatal(err)
		}
		r, err := chart.Render(chart.Options{Dir: dir, Release: "dry", Namespace: system, Values: values})
		if err != nil {
			t.Fatal(err)
		}
		var all []string
		for _, m := range r.Manifests {
			if m.Kind != "CSIDriver" { // already installed, with a fixed name
				all = append(all, m.Text)
			}
		}
		accepted(t, "the chart with "+name, strings.Join(all, "---\n"))
	}
	plain, err := chart.Plain(dir)
	if err != nil {
		t.Fatal(err)
	}
	accepted(t, "the plain manifest", string(plain))
}

// accepted validates objects with a strict server-side dry run.
func accepted(t *testing.T, what, objects string) {
	t.Helper()
	_, err := run(objects, "kubectl", "apply", "--dry-run=server", "--validate=strict", "-f", "-")
	if err != nil {
		t.Errorf("%s: %v", what, err)
	}
}

// TestExamples validates every example and runs the self-contained ones.
func TestExamples(t *testing.T) {
	t.Parallel()
	const size, n = 1 << 20, 3
	put(t, "examples", n, size)
	apply(t, fmt.Sprintf("apiVersion: v1\nkind: Secret\nmetadata: {name: origin, namespace: default}\nstringData: {credentials: %q}", credentialsFile()))
	paths, err := filepath.Glob(filepath.Join(env.tools.Root, "deploy", "examples", "*.yaml"))
	if err != nil || len(paths) == 0 {
		t.Fatal("no examples", err)
	}
	running := map[string]bool{"reader": true, "persistent-volume": true, "sidecar": true, "copy": true, "get": true, "credentials": true}
	for _, path := range paths {
		name := strings.TrimSuffix(filepath.Base(path), ".yaml")
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			text := readExample(t, name+".yaml")
			accepted(t, name, text)
			if !running[name] {
				return
			}
			apply(t, strings.NewReplacer(
				"ghcr.io/shardwell/shardwell", repository(),
				"prefix: imagenet", "prefix: "+unique("examples"), "datasets/imagenet", "datasets/"+unique("examples"),
				"https://s3.example.com", env.origin.Endpoint(),
				"AKIAEXAMPLE", env.origin.AccessKey, "replace-me", env.origin.SecretKey,
			).Replace(text))
			p := pod{name: name, ns: "default"}
			waitEnd(t, p)
			if got := strings.TrimSpace(kubectl(t, "-n", p.ns, "logs", name)); got != fmt.Sprint(n*size) {
				t.Errorf("it read %s bytes of %d", got, n*size)
			}
		})
	}
}

// The test cluster requires a quota for critical Pods, so installing the chart tests its quota.
func TestCriticalPods(t *testing.T) {
	t.Parallel()
	p := pod{name: "critical", ns: "default", script: "true"}
	critical := strings.Replace(p.yaml(), "restartPolicy: Never", "restartPolicy: Never\n  priorityClassName: system-node-critical", 1)
	_, err := run(critical, "kubectl", "apply", "--dry-run=server", "-f", "-")
	if err == nil || !strings.Contains(err.Error(), "insufficient quota") {
		t.Errorf("a critical Pod without a quota: %v", err)
	}
}
