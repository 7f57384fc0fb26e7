package admin

import (
	"context"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/peer/rpc"
)

// reportMethod returns a member's contribution to the cluster totals of the given datasets. The
// timeout exceeds the wait in [dataset.Scanner.Usage]. Status skips slow members early, because it
// names them.
var reportMethod = rpc.Method[[]evict.Dataset, memberReport]{Name: "admin.Report", Timeout: 5 * time.Second, AckTimeout: time.Second / 2}

type memberReport struct {
	Usage     dataset.Usage // one entry per requested dataset
	Transfers []Transfer
}

// ServeReports registers the method that [Sources.ClusterStatus] calls on each member.
func (s *Sources) ServeReports() {
	reportMethod.Handle(s.Endpoint, func(ctx context.Context, datasets []evict.Dataset) (memberReport, error) {
		report := memberReport{Transfers: Transfers(s.Cache)}
		if len(datasets) == 0 {
			return report, nil
		}
		usage, err := s.Usage.Usage(ctx)
		for _, ds := range datasets {
			local, owned := usage.Under(ds)
			report.Usage = append(report.Usage, dataset.DirUsage{LocalBytes: local, OwnedBytes: owned})
		}
		return report, err
	})
}

// ClusterStatus extends [Sources.Status] with pins and with totals from all members. It makes one
// call per member, and lists those that do not respond instead of waiting for them.
func (s *Sources) ClusterStatus(ctx context.Context) (control.Status, error) {
	st := s.Status()
	for _, p := range s.Datasets.Pins() {
		st.Pins = append(st.Pins, control.Pin{URI: dataset.URI(p.Dataset), Until: p.Until, Bytes: p.Bytes, Snapshot: p.Snapshot})
	}
	datasets := s.addMountedDatasets(&st)
	var ids []string
	for _, m := range st.Members {
		ids = append(ids, m.ID)
	}
	reports, _ := reportMethod.Gather(ctx, s.Endpoint, ids, datasets)
	var transfers [][]Transfer
	for _, m := range st.Members {
		report, ok := reports[m.ID]
		if !ok || len(report.Usage) != len(datasets) {
			st.Unresponsive = append(st.Unresponsive, m.Name)
			continue
		}
		transfers = append(transfers, report.Transfers)
		for i, u := range report.Usage {
			st.Datasets[i].CachedBytes += u.OwnedBytes
			if m.ID == s.ID {
				st.Datasets[i].LocalBytes = u.LocalBytes
			}
		}
	}
	slices.Sort(st.Unresponsive)
	st.Broadcasts = Broadcasts(transfers)
	return st, ctx.Err()
}

// addMountedDatasets fills st.Datasets with local information and returns them in the same order.
func (s *Sources) addMountedDatasets(st *control.Status) (datasets []evict.Dataset) {
	for _, m := range s.Mounts.All() {
		if !slices.Contains(datasets, m.Dataset()) {
			datasets = append(datasets, m.Dataset())
			st.Datasets = append(st.Datasets, control.Dataset{URI: m.URI})
		}
		d := &st.Datasets[slices.Index(datasets, m.Dataset())]
		objects, bytes := m.Session.Listed()
		d.Objects, d.Bytes = max(d.Objects, objects), max(d.Bytes, bytes)
		if until, ok := s.Datasets.PinnedUntil(m.Dataset()); ok {
			d.PinnedUntil = &until
		}
	}
	return datasets
}

// An Inventory lists what one node stores and serves.
type Inventory struct {
	Version   string
	Disks     []control.Disk
	Mounts    []MountedDataset
	Usage     dataset.Usage
	Transfers []Transfer
	Uploads   Uploads
}

// Uploads summarizes the files written through a node's mounts.
type Uploads struct {
	InProgress     int64
	StagedBytes    int64 // size of the files being written or uploaded
	Stored, Failed int64 // since the node started; Failed includes conflicts
}

// A MountedDataset is the dataset of one mount.
type MountedDataset struct {
	Dataset     evict.Dataset
	ListedBytes int64 // total size of the objects listed so far
}

// Inventory returns the local node's inventory. It fails only if ctx is done.
func (s *Sources) Inventory(ctx context.Context) (Inventory, error) {
	usage, err := s.Usage.Usage(ctx)
	inv := Inventory{Version: s.Version, Disks: s.disks(), Usage: usage, Transfers: Transfers(s.Cache)}
	inv.Uploads = Uploads{
		InProgress: s.Staging.Uploading.Load(), StagedBytes: s.Staging.Bytes.Load(),
		Stored: s.Staging.Stored.Load(), Failed: s.Staging.Failed.Load() + s.Staging.Conflicts.Load(),
	}
	for _, m := range s.Mounts.All() {
		_, bytes := m.Session.Listed()
		inv.Mounts = append(inv.Mounts, MountedDataset{m.Dataset(), bytes})
	}
	return inv, err
}
