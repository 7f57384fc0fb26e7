package chart_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	monitoringv1 "github.com/prometheus-operator/prometheus-operator/pkg/apis/monitoring/v1"
	admissionv1 "k8s.io/api/admissionregistration/v1"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	storagev1 "k8s.io/api/storage/v1"
	"sigs.k8s.io/yaml"

	"github.com/shardwell/shardwell/e2e/kubernetes/chart"
)

// others holds a non-default YAML value for each setting that is not a boolean or an enum.
var others = map[string]string{
	"image.repository": "registry.example.com/x", "image.tag": "v9", "image.digest": "sha256:" + strings.Repeat("0", 64),
	"imagePullSecrets": "[{name: p}]", "cache": "[{path: /c, size: 1Gi}]",
	"origin.endpoint": "https://s3.example.com", "origin.region": "eu-1", "origin.credentialsSecret": "s", "origin.caConfigMap": "c", "origin.dirs": "[/lustre]",
	"config": "{maxOriginRate: 1000000000}", "topology.zoneLabel": `""`, "topology.rackLabel": "example.com/rack",
	"keyring.existingSecret": "mine", "keyring.tlsSecret": "tls", "ports.gossip": "17946", "ports.peer": "17947", "ports.metrics": "19400",
	"kubeletDir": "/var/lib/k0s/kubelet", "runDir": "/var/run/shardwell", "csiDriver.tokenRequests": "[{audience: a}]",
	"ports.driverHealth": "17951", "console.passwordSecret": "p", "csi.config": "{maxVolumes: 10, authSources: [secret]}",
	"resources":     "{limits: {memory: 8Gi}}",
	"csi.resources": "{limits: {memory: 8Gi}}", "keeper.resources": "{limits: {memory: 8Gi}}", "keeper.reconnectTimeout": "2m", "keeper.tag": "v8",
	"serviceAccount.name": "a", "serviceAccount.annotations": "{a: b}", "priorityClassName": "p",
	"updateStrategy": "{rollingUpdate: {maxUnavailable: 20%}}", "terminationGracePeriodSeconds": "60",
	"nodeSelector": "{a: b}", "affinity": "null", "tolerations": "[{key: gpu, operator: Exists}]",
	"podAnnotations": "{a: b}", "podLabels": "{a: b}", "extraEnv": "[{name: A, value: b}]",
	"serviceMonitor.interval": "10s", "serviceMonitor.labels": "{a: b}", "nameOverride": "other", "fullnameOverride": "other",
	"controller.replicas": "2", "controller.namespaceLimits": "{a: 1Gi}", "controller.verifyInterval": "5s",
	"controller.nodeSelector": "{a: b}", "controller.tolerations": "[{key: gpu, operator: Exists}]",
	"controller.resources": "{limits: {memory: 8Gi}}", "controller.csiResources": "{limits: {memory: 8Gi}}",
	"controller.provisioner.image": "p", "controller.resizer.image": "r", "controller.snapshotter.image": "s",
	"extraVolumes": "[{name: a, emptyDir: {}}]", "extraVolumeMounts": "[{name: a, mountPath: /a}]",
	"prometheusRule.labels": "{a: b}", "advertise": "10.8.0.0/16", "pools": "{a: {nodeSelector: {a: b}, cache: []}}",
}

// schema is a subset of JSON Schema.
type schema struct {
	Type       any               `json:"type"`
	Enum       []any             `json:"enum"`
	Properties map[string]schema `json:"properties"`
}

// visit calls f with the path of each setting and the values to try.
func visit(t *testing.T, s schema, path string, f func(path string, values ...string)) {
	t.Helper()
	if v, ok := others[path]; ok {
		f(path, v)
		return
	}
	switch {
	case path == "global": // reserved by Helm
	case s.Type == "boolean":
		f(path, "true", "false")
	case len(s.Enum) > 0:
		var values []string
		for _, v := range s.Enum {
			values = append(values, fmt.Sprintf("%q", v))
		}
		f(path, values...)
	case len(s.Properties) > 0:
		for _, name := range slices.Sorted(maps.Keys(s.Properties)) {
			visit(t, s.Properties[name], strings.TrimPrefix(path+"."+name, "."), f)
		}
	default:
		t.Errorf("no test value for %s: add one to others", path)
	}
}

// nest returns YAML that sets a dotted path to value.
func nest(path, value string) string {
	parts := strings.Split(path, ".")
	return strings.Join(parts, ": {") + ": " + value + strings.Repeat("}", len(parts)-1)
}

// text returns the rendered output.
func text(r chart.Rendered) string {
	var all strings.Builder
	for _, m := range r.Manifests {
		all.WriteString(m.Text)
	}
	return all.String()
}

// Every setting must affect the output and produce valid objects.
func TestEveryValueHasEffect(t *testing.T) {
	raw, err := os.ReadFile(filepath.Join(dir(t), "values.schema.json"))
	if err != nil {
		t.Fatal(err)
	}
	var top schema
	if err := json.Unmarshal(raw, &top); err != nil {
		t.Fatal(err)
	}
	const optional = "prometheusRule: {enabled: true}\nserviceMonitor: {enabled: true}\ncontroller: {snapshotter: {enabled: true}}\n"
	bases := make(map[string]chart.Rendered)
	for _, on := range []string{"", optional, optional + "networkPolicy: {enabled: true}\nhostNetwork: false"} {
		bases[on] = render(t, on)
	}
	tried := 0
	visit(t, top, "", func(path string, values ...string) {
		counts := false
		for on, base := range bases {
			for _, v := range values {
				given := parse(t, on)
				merge(&given, parse(t, nest(path, v)))
				r, err := chart.Render(chart.Options{Dir: dir(t), Values: given})
				if err != nil {
					t.Errorf("%s: %s: %v", path, v, err)
					continue
				}
				strict(t, path+": "+v, r)
				counts = counts || text(r) != text(base)
				tried++
			}
		}
		if !counts {
			t.Errorf("%s: none of %q changes anything", path, values)
		}
	})
	if tried < 150 {
		t.Errorf("only %d values were tried", tried)
	}
}

// merge recursively merges from into to.
func merge(to *map[string]any, from map[string]any) {
	if *to == nil {
		*to = map[string]any{}
	}
	for k, v := range from {
		if sub, ok := v.(map[string]any); ok {
			if have, ok := (*to)[k].(map[string]any); ok {
				merge(&have, sub)
				continue
			}
		}
		(*to)[k] = v
	}
}

// strict checks the objects for unknown and duplicate fields.
func strict(t *testing.T, what string, r chart.Rendered) {
	t.Helper()
	for _, m := range r.Manifests {
		var into any
		switch m.Kind {
		case "DaemonSet":
			into = new(appsv1.DaemonSet)
		case "Deployment":
			into = new(appsv1.Deployment)
		case "Role":
			into = new(rbacv1.Role)
		case "RoleBinding":
			into = new(rbacv1.RoleBinding)
		case "StorageClass":
			into = new(storagev1.StorageClass)
		case "CustomResourceDefinition": // generated, and independent of the values
			continue
		case "ConfigMap":
			into = new(corev1.ConfigMap)
		case "Service":
			into = new(corev1.Service)
		case "ResourceQuota":
			into = new(corev1.ResourceQuota)
		case "Namespace":
			into = new(corev1.Namespace)
		case "ServiceAccount":
			into = new(corev1.ServiceAccount)
		case "ClusterRole":
			into = new(rbacv1.ClusterRole)
		case "ClusterRoleBinding":
			into = new(rbacv1.ClusterRoleBinding)
		case "NetworkPolicy":
			into = new(networkingv1.NetworkPolicy)
		case "CSIDriver":
			into = new(storagev1.CSIDriver)
		case "ValidatingAdmissionPolicy":
			into = new(admissionv1.ValidatingAdmissionPolicy)
		case "ValidatingAdmissionPolicyBinding":
			into = new(admissionv1.ValidatingAdmissionPolicyBinding)
		case "PrometheusRule":
			into = new(monitoringv1.PrometheusRule)
		case "ServiceMonitor":
			into = new(monitoringv1.ServiceMonitor)
		default:
			t.Errorf("%s: unknown kind %s", what, m.Kind)
			continue
		}
		if err := yaml.UnmarshalStrict([]byte(m.Text), into); err != nil {
			t.Errorf("%s: %s %s: %v", what, m.Kind, m.Metadata.Name, err)
		}
	}
}
