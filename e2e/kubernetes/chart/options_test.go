package chart_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/shardwell/shardwell/e2e/kubernetes/chart"
)

// Helm refuses a value if and only if the daemon would. The cases lie on both sides of each rule in _checks.tpl.
// The tests of internal/config cover the schema's patterns.
func TestHelmAgreesWithDaemon(t *testing.T) {
	bin := binary(t)
	unchecked := t.TempDir()
	if err := os.CopyFS(unchecked, os.DirFS(dir(t))); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"values.schema.json": "{}", "templates/_checks.tpl": `{{ define "shardwell.checkNode" }}{{ end }}`,
	} {
		if err := os.WriteFile(filepath.Join(unchecked, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cases := []string{
		`{config: {consoleBind: "0.0.0.0:80"}, console: {passwordSecret: a}}`,
		`{config: {anonymous: true}, origin: {credentialsSecret: a}}`,
		`config: {anonymous: true, requesterPays: true}`,
		`config: {anonymous: true, requesterPays: false}`,
		`origin: {endpoint: "http://a", caConfigMap: a}`,
		`{origin: {endpoint: "http://a", caConfigMap: a}, config: {gcsEndpoint: "https://b"}}`,
		`cache: [{path: /a/b}, {path: /a}]`,
		`cache: [{path: /ab}, {path: /a, size: 8Mi}]`,
		`cache: [{path: /a, size: 8M}]`,
		`cache: [{path: /a, size: 1.2Ti}]`,
	}
	for path, values := range map[string]string{
		"config.maxOriginRate":  "10Gbps 1.25G",
		"config.consistency":    "strong",
		"config.backgroundFill": `off "off"`,
		"config.weight":         "16 17",
		"config.consoleBind":    `"0.0.0.0:80" "[::1]:80" "127.0.0.1:65535" "127.0.0.1:65536"`,
		"config.authTtl":        "999ms 1s 0.5h30m 1h1s",
		"config.outageAuthTtl":  "0 60s 61s 1d",
		"config.originTimeout":  "0s 1ms",
		"config.memory":         "0 67108863 67108864 0.5Gi",
		"config.chunkSize":      "0 256Ki 384Ki 64Mi 64.25Mi",
		"ports.peer":            "7948",
		"csi.config.maxVolumes": "1001",
	} {
		for value := range strings.FieldsSeq(values) {
			cases = append(cases, nest(path, value))
		}
	}
	for _, values := range cases {
		r, helmErr := chart.Render(chart.Options{Dir: dir(t), Values: parse(t, values)})
		if helmErr != nil {
			var err error
			r, err = chart.Render(chart.Options{Dir: unchecked, Values: parse(t, values)})
			if err != nil {
				t.Fatal(err)
			}
		}
		daemonErr := loadOptions(t, bin, r)
		if (helmErr == nil) != (daemonErr == nil) {
			t.Errorf("%s:\nHelm: %v\ndaemon: %v", values, helmErr, daemonErr)
		}
	}
}

func TestMemoryMustFitTheLimit(t *testing.T) {
	for values, fits := range map[string]bool{
		`config: {memory: 4Gi}`:  true,
		`config: {memory: 16Gi}`: false,
		`{config: {memory: 16Gi}, resources: {limits: {memory: 18G}}}`:                                    true,
		`{config: {memory: 16Gi}, resources: {limits: null}}`:                                             true,
		`{config: {memory: 4Gi}, pools: {a: {nodeSelector: {a: b}, resources: {limits: {memory: 3Gi}}}}}`: false,
	} {
		_, err := chart.Render(chart.Options{Dir: dir(t), Values: parse(t, values)})
		if fits != (err == nil) || (err != nil && !strings.Contains(err.Error(), "exceeds resources.limits.memory")) {
			t.Errorf("%s: %v", values, err)
		}
	}
}

func TestPodMetadataReachesEveryPod(t *testing.T) {
	const eviction = "cluster-autoscaler.kubernetes.io/enable-ds-eviction"
	for more, evictable := range map[string]string{"": "false", eviction + `: "true"`: "true"} {
		r := render(t, pooled+"podLabels: {a: b}\npodAnnotations: {c: d, "+more+"}")
		strict(t, more, r)
		for _, kind := range []string{"DaemonSet", "Deployment"} {
			for name, object := range objectsOf[appsv1.Deployment](t, r, kind) {
				pod := object.Spec.Template
				if pod.Labels["a"] != "b" || pod.Annotations["c"] != "d" {
					t.Errorf("%s has the labels %v and the annotations %v", name, pod.Labels, pod.Annotations)
				}
				if got := pod.Annotations[eviction]; kind == "DaemonSet" && got != evictable {
					t.Errorf("%s: %s is %q, want %q", name, eviction, got, evictable)
				}
			}
		}
	}
}

func TestExistingServiceAccount(t *testing.T) {
	for values, want := range map[string]string{
		"{create: false, name: mine}": "mine",
		"{create: false}":             "default",
		"{create: null}":              "shardwell", // as with the reused values of an earlier chart
	} {
		r := render(t, "serviceAccount: "+values)
		_, created := objectsOf[corev1.ServiceAccount](t, r, "ServiceAccount")[want]
		bound := decode[rbacv1.ClusterRoleBinding](t, find(t, r, "ClusterRoleBinding")).Subjects[0].Name
		if created != (want == "shardwell") || bound != want {
			t.Errorf("%s: created is %v, and the role is bound to %s", values, created, bound)
		}
		for name, ds := range objectsOf[appsv1.DaemonSet](t, r, "DaemonSet") {
			if got := ds.Spec.Template.Spec.ServiceAccountName; got != want {
				t.Errorf("%s: %s runs as %s", values, name, got)
			}
		}
	}
}

func TestDefaultsCanBeTurnedOff(t *testing.T) {
	for values, absent := range map[string][]string{
		`priorityClassName: ""`:            {"priorityClassName", "ResourceQuota"},
		`priorityClassName: null`:          {"priorityClassName", "ResourceQuota"},
		`updateStrategy: {type: OnDelete}`: {"RollingUpdate", "rollingUpdate", "rollout status"},
	} {
		r := render(t, values)
		for _, word := range absent {
			if strings.Contains(text(r)+r.Notes, word) {
				t.Errorf("%s: the output has %q", values, word)
			}
		}
	}
}
