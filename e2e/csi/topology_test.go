package csi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
)

// A volume is limited to zones only by its class, not by the zones that have nodes when it is created.
func TestAllowedTopologies(t *testing.T) {
	f := startController(t, 1)
	const driver = "topology.csi.shardwell.io/cache"
	for i, c := range []struct {
		restricted bool
		requisite  []params
		want       string
	}{
		{false, nil, "[map[driver:true]]"},
		{false, []params{{driver: "true", "zone": "a"}}, "[map[driver:true]]"},
		{true, []params{{"zone": "a"}, {"zone": "b"}}, "[map[driver:true zone:a] map[driver:true zone:b]]"},
		{true, []params{{driver: "true", "zone": "a"}, {driver: "false"}}, "[map[driver:true zone:a]]"},
		{true, []params{{driver: "false"}}, "ResourceExhausted"},
	} {
		name := fmt.Sprint("zonal-", i)
		req := f.request(claim{name: name, class: checkpointClass, write: true})
		if c.restricted {
			f.api.objects.Store("/apis/storage.k8s.io/v1/storageclasses/"+name, object{"allowedTopologies": []object{{}}})
		}
		req.AccessibilityRequirements = &csi.TopologyRequirement{}
		for _, segments := range c.requisite {
			req.AccessibilityRequirements.Requisite = append(req.AccessibilityRequirements.Requisite, &csi.Topology{Segments: segments})
		}
		for range 2 { // the second answer comes from the record
			resp, err := f.CreateVolume(t.Context(), req)
			var accessible []map[string]string
			for _, topology := range resp.GetVolume().GetAccessibleTopology() {
				accessible = append(accessible, topology.GetSegments())
			}
			if got := strings.ReplaceAll(fmt.Sprint(accessible, err), driver, "driver"); !strings.Contains(got, c.want) {
				t.Errorf("%v: got %s, want %s", c.requisite, got, c.want)
			}
		}
	}
}
