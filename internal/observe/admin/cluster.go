package admin

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// statusAckTimeout is short because the status names the members that it skips.
const statusAckTimeout = time.Second / 2

// ClusterStatus returns the node's full status document. Unlike [Sources.Status], it includes the pins and the totals
// from all members. Members that do not respond in time are listed as such. It fails only if ctx is done.
func (s *Sources) ClusterStatus(ctx context.Context) (*report.Status, error) {
	return s.clusterStatus(ctx, s.Mounts.All())
}

// clusterStatus is like ClusterStatus, with the datasets of only the given mounts.
func (s *Sources) clusterStatus(ctx context.Context, mounts []*mount.Mount) (*report.Status, error) {
	st := s.Status()
	for _, p := range s.Datasets.Pins() {
		st.Pins = append(st.Pins, &report.Pin{
			Uri: dataset.URI(p.Dataset), Until: timestamppb.New(p.Until), Bytes: p.Bytes, Snapshot: p.Snapshot,
			Zones: protoconv.Slice(p.Zones.Names(), protoconv.Text),
		})
	}
	datasets := s.addMountedDatasets(st, mounts)
	req := &report.Request{Datasets: protoconv.Slice(datasets, evictpb.EncodeDataset), Brief: true}
	reports := Gather(ctx, s.Endpoint, st.Members, req, rpc.AckTimeout(statusAckTimeout))
	var transfers []*report.Transfer
	for _, m := range st.Members {
		r, ok := reports[m.Id]
		if !ok {
			st.Unresponsive = append(st.Unresponsive, m.Name)
			continue
		}
		transfers = append(transfers, r.Transfers...)
		for i, u := range r.Usage {
			if s.Cluster.Ring.ReadsFrom(m.Zone) {
				st.Datasets[i].CachedBytes += u.OwnedBytes
				st.Datasets[i].CachedUnknown = st.Datasets[i].CachedUnknown || u.Unknown
			}
			if m.Id == s.ID {
				st.Datasets[i].LocalBytes = u.LocalBytes
				st.Datasets[i].LocalUnknown = u.Unknown
			}
		}
	}
	st.Broadcasts = Broadcasts(transfers)
	return st, ctx.Err()
}

// addMountedDatasets fills st.Datasets with local information and returns them in the same order.
func (s *Sources) addMountedDatasets(st *report.Status, mounts []*mount.Mount) (datasets []evict.Dataset) {
	for _, m := range mounts {
		if !slices.Contains(datasets, m.Dataset()) {
			datasets = append(datasets, m.Dataset())
			st.Datasets = append(st.Datasets, &report.Dataset{Uri: m.URI})
		}
		d := st.Datasets[slices.Index(datasets, m.Dataset())]
		objects, bytes := m.Session.Listed()
		d.Objects = max(d.Objects, objects)
		d.Bytes = max(d.Bytes, bytes)
		if until, ok := s.Datasets.PinnedUntil(m.Dataset(), s.Cluster.Ring.Zone()); ok {
			d.PinnedUntil = timestamppb.New(until)
		}
	}
	return datasets
}
