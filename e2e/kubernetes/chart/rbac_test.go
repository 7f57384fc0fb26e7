package chart_test

import (
	"slices"
	"testing"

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
