package controller

import (
	"maps"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	driver "github.com/shardwell/shardwell/deploy/csi"
)

// selectTopologies narrows each requisite topology to the nodes that run the driver. It returns nil unless the
// class is restricted, so that a volume also works in the zones that get their first node later.
func selectTopologies(requisite []*csi.Topology, restricted bool) ([]map[string]string, error) {
	var selected []map[string]string
	for _, t := range requisite {
		segments := driver.Topology().GetSegments()
		maps.Copy(segments, t.GetSegments())
		if hasDriver(segments) {
			selected = append(selected, segments)
		}
	}
	if len(requisite) > 0 && len(selected) == 0 {
		return nil, status.Error(codes.ResourceExhausted, "allowedTopologies excludes all nodes that run the driver")
	}
	if !restricted {
		return nil, nil
	}
	return selected, nil
}

func hasDriver(segments map[string]string) bool {
	for key, value := range driver.Topology().GetSegments() {
		if segments[key] != value {
			return false
		}
	}
	return true
}

// accessibleTopology returns the node affinity of the volume.
func (v volumeRecord) accessibleTopology() (all []*csi.Topology) {
	if len(v.Topologies) == 0 {
		return []*csi.Topology{driver.Topology()}
	}
	for _, segments := range v.Topologies {
		all = append(all, &csi.Topology{Segments: segments})
	}
	return all
}
