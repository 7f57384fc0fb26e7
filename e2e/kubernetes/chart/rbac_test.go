package chart_test

import (
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	"sigs.k8s.io/yaml"
)

// The daemons are privileged, and read ConfigMaps and Secrets in the release's namespace.
func TestNoRoleCanChangeTheDaemons(t *testing.T) {
	inputs := []string{"*", "configmaps", "secrets", "daemonsets", "pods"}
	isInput := func(resource string) bool { return slices.Contains(inputs, resource) }
	modifies := func(verb string) bool { return !slices.Contains([]string{"get", "list", "watch"}, verb) }
	for _, m := range render(t, everything).Manifests {
		if m.Kind != "ClusterRole" && (m.Kind != "Role" || m.Metadata.Namespace != "shardwell") {
			continue
		}
		var role rbacv1.ClusterRole
		if err := yaml.Unmarshal([]byte(m.Text), &role); err != nil {
			t.Fatal(err)
		}
		for _, rule := range role.Rules {
			if slices.ContainsFunc(rule.Resources, isInput) && slices.ContainsFunc(rule.Verbs, modifies) {
				t.Errorf("%s %s allows %v on %v", m.Kind, m.Metadata.Name, rule.Verbs, rule.Resources)
			}
		}
	}
}

func TestNodeRoleWritesOnlyEvents(t *testing.T) {
	for values, want := range map[string]string{"": "create events get watch nodes get datasets", least: "create events"} {
		var granted []string
		for _, m := range render(t, values).Manifests {
			if m.Metadata.Name != "shardwell" {
				continue
			}
			for _, rule := range decode[rbacv1.ClusterRole](t, m).Rules {
				granted = slices.Concat(granted, rule.Verbs, rule.Resources)
			}
		}
		if got := strings.Join(granted, " "); got != want {
			t.Errorf("permissions = %q, want %q", got, want)
		}
	}
}

func TestNoDefaultRoleModifiesNodes(t *testing.T) {
	for _, m := range render(t, "").Manifests {
		for _, rule := range decode[rbacv1.ClusterRole](t, m).Rules {
			for _, verb := range rule.Verbs {
				if slices.Contains(rule.Resources, "nodes") && !slices.Contains([]string{"get", "list", "watch"}, verb) {
					t.Errorf("%s %s may %s Nodes", m.Kind, m.Metadata.Name, verb)
				}
			}
		}
	}
}

func TestDefaultAccountsAreConfined(t *testing.T) {
	const sidecarAccount = "shardwell-volumes"
	for _, m := range render(t, "").Manifests {
		for _, rule := range decode[rbacv1.ClusterRole](t, m).Rules {
			hasVolumes := slices.Contains(rule.Resources, "persistentvolumes")
			if slices.Contains(rule.Resources, "secrets") || (hasVolumes && m.Metadata.Name != sidecarAccount) {
				t.Errorf("%s %s allows %v on %v", m.Kind, m.Metadata.Name, rule.Verbs, rule.Resources)
			}
		}
		if m.Kind != "Deployment" {
			continue
		}
		pod := decode[appsv1.Deployment](t, m).Spec.Template.Spec
		for _, c := range pod.Containers {
			if (c.Name == "controller") == (pod.ServiceAccountName == sidecarAccount) {
				t.Errorf("container %s runs as %s", c.Name, pod.ServiceAccountName)
			}
		}
	}
}
