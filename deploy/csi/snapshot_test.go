package csi

import (
	"cmp"
	"testing"

	"github.com/shardwell/shardwell/internal/tenant"
)

func TestSnapshotOptionStaysWithinAllowedPrefixes(t *testing.T) {
	policy := tenant.Policy{NodeIdentity: []string{"team=s3://data/team/"}}
	for manifest, allowed := range map[string]bool{
		"s3://data/team/snapshots/v1": true,
		"s3://data/other/v1":          false,
		"s3://data/team/../other/v1":  false,
		"/etc/v1":                     false,
		"file:///etc/v1":              false,
	} {
		spec := volumeSpec{namespace: "team", uri: "s3://data/team/", options: map[string]string{"snapshot": manifest}}
		err := cmp.Or(tenant.CheckOptions(spec.options, spec.uri), admit(policy, &spec, nil, nil))
		if (err == nil) != allowed {
			t.Errorf("snapshot %s: got %v, want allowed=%t", manifest, err, allowed)
		}
	}
}
