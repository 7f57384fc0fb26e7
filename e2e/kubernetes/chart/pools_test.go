package chart_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

// pooled has a lasting cache pool beside diskless and autoscaled nodes.
const pooled = `
nodeSelector: {site: a}
config: {weight: 2}
pools:
  cache:
    nodeSelector: {role: cache}
    cache: [{path: /nvme0/c}, {path: /nvme1/c, size: 1Ti}]
    config: {weight: 4}
    resources: {limits: {memory: 32Gi}}
  diskless:
    nodeSelector: {role: diskless}
    cache: []
    advertise: ib0
  rest:
    matchExpressions: [{key: role, operator: NotIn, values: [cache, diskless]}]
    config: {noOwner: true}
`

// describePools returns the settings of each DaemonSet's first container and nodes as text, by name.
func describePools(t *testing.T, values string) map[string]string {
	t.Helper()
	r := render(t, values)
	strict(t, "pools", r)
	pools := make(map[string]string)
	for _, m := range r.Manifests {
		var ds appsv1.DaemonSet
		if m.Kind != "DaemonSet" || yaml.Unmarshal([]byte(m.Text), &ds) != nil {
			continue
		}
		pod := ds.Spec.Template.Spec
		c := pod.Containers[0]
		text := fmt.Sprintln(c.Args, pod.NodeSelector, c.Resources.Requests.Memory(), c.Resources.Limits.Memory())
		text += fmt.Sprintln("pool", ds.Spec.Selector.MatchLabels["shardwell.io/pool"])
		for _, term := range pod.Affinity.NodeAffinity.RequiredDuringSchedulingIgnoredDuringExecution.NodeSelectorTerms {
			text += fmt.Sprintln(term.MatchExpressions)
		}
		if i := slices.IndexFunc(pod.Volumes, func(v corev1.Volume) bool { return v.Name == "config" }); i >= 0 {
			for _, other := range r.Manifests {
				if other.Kind == "ConfigMap" && other.Metadata.Name == pod.Volumes[i].ConfigMap.Name {
					text += other.Text
				}
			}
		}
		pools[ds.Name] = text
	}
	return pools
}

func TestPoolsHaveTheirOwnSettings(t *testing.T) {
	const workers = "{node-role.kubernetes.io/control-plane DoesNotExist []} " +
		"{eks.amazonaws.com/compute-type NotIn [fargate]} {type NotIn [virtual-kubelet]}"
	want := map[string]struct{ has, lacks []string }{
		"shardwell-cache": {
			has: []string{"--cache-dir=/nvme0/c --cache-dir=/nvme1/c=1Ti", "weight: 4", "minFree: 20%", "2Gi 32Gi",
				"map[kubernetes.io/os:linux role:cache site:a]", "--advertise=$(POD_IP)", "pool cache", "[" + workers + "]"},
			lacks: []string{"no-owner", "noOwner", "/var/lib/shardwell"},
		},
		"shardwell-diskless": {
			has:   []string{"--no-owner --staging-dir=/var/lib/shardwell/staging", "--advertise=ib0", "2Gi 4Gi"},
			lacks: []string{"--cache-dir"},
		},
		"shardwell-rest": {
			has: []string{"--cache-dir=/var/lib/shardwell/cache=100Gi", "noOwner: true", "weight: 2",
				"map[kubernetes.io/os:linux site:a]", "[" + workers + " {role NotIn [cache diskless]}]"},
		},
		"shardwell-keeper": {has: []string{"map[kubernetes.io/os:linux site:a]", "[" + workers + "]"}},
	}
	pools := describePools(t, pooled)
	if len(pools) != len(want) {
		t.Errorf("%d DaemonSets, want %d", len(pools), len(want))
	}
	for name, w := range want {
		for _, text := range slices.Concat(w.has, w.lacks) {
			if wanted := slices.Contains(w.has, text); strings.Contains(pools[name], text) != wanted {
				t.Errorf("%s: presence of %q is not %v:\n%s", name, text, wanted, pools[name])
			}
		}
	}
	if !slices.Contains(kinds(render(t, pooled)), "ConfigMap/shardwell") {
		t.Error("the controller's ConfigMap is missing")
	}
}

func TestPoolWithoutTopLevelAffinity(t *testing.T) {
	const values = "{affinity: null, keeper: {mode: None}, pools: {a: {matchExpressions: [{key: k, operator: Exists}]}}}"
	if text := describePools(t, values)["shardwell-a"]; !strings.Contains(text, "[{k Exists []}]") {
		t.Errorf("the pool has no affinity:\n%s", text)
	}
}

// A change of one pool must not restart the others or the keepers.
func TestPoolsRollOutSeparately(t *testing.T) {
	before := render(t, pooled).Manifests
	after := render(t, strings.Replace(pooled, "weight: 4", "weight: 8", 1)).Manifests
	for i, m := range before {
		if changed := m.Text != after[i].Text; changed != (m.Metadata.Name == "shardwell-cache") {
			t.Errorf("%s %s: changed is %v", m.Kind, m.Metadata.Name, changed)
		}
	}
}
