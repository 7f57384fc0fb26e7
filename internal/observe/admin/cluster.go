package admin

import (
	"context"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/observe/admin/adminpb"
	"github.com/shardwell/shardwell/internal/observe/report"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	// reportTimeout exceeds the wait in [dataset.Scanner.Usage].
	reportTimeout = 5 * time.Second
	// reportAckTimeout is short because the status names the members that it skips.
	reportAckTimeout = time.Second / 2
)

// ServeReports registers the service that [Sources.ClusterStatus] calls on each member.
func (s *Sources) ServeReports() { adminpb.RegisterAdminServer(s.Endpoint, reportServer{sources: s}) }

type reportServer struct {
	adminpb.UnimplementedAdminServer
	sources *Sources
}

func (s reportServer) Report(ctx context.Context, req *adminpb.ReportRequest) (*adminpb.ReportResponse, error) {
	resp := &adminpb.ReportResponse{Transfers: protoconv.Slice(Transfers(s.sources.Cache), EncodeTransfer)}
	if len(req.GetDatasets()) == 0 {
		return resp, nil
	}
	usage, err := s.sources.Usage.Usage(ctx)
	for _, ds := range req.GetDatasets() {
		local, owned := usage.Under(evictpb.DecodeDataset(ds))
		resp.Usage = append(resp.Usage, &adminpb.Usage{LocalBytes: local, OwnedBytes: owned})
	}
	return resp, err
}

// ClusterStatus extends [Sources.Status] with pins and with totals from all members. It lists the
// members that do not respond instead of waiting for them. Its only error is that of ctx.
func (s *Sources) ClusterStatus(ctx context.Context) (report.Status, error) {
	return s.clusterStatus(ctx, s.Mounts.All())
}

// clusterStatus is like ClusterStatus, with the datasets of only the given mounts.
func (s *Sources) clusterStatus(ctx context.Context, mounts []*mount.Mount) (report.Status, error) {
	st := s.Status()
	for _, p := range s.Datasets.Pins() {
		st.Pins = append(st.Pins,
			report.Pin{URI: dataset.URI(p.Dataset), Until: p.Until, Bytes: p.Bytes, Snapshot: p.Snapshot})
	}
	datasets := s.addMountedDatasets(&st, mounts)
	var ids []string
	for _, m := range st.Members {
		ids = append(ids, m.ID)
	}
	req := &adminpb.ReportRequest{Datasets: protoconv.Slice(datasets, evictpb.EncodeDataset)}
	reports, _ := rpc.GatherAll[adminpb.ReportResponse](ctx, s.Endpoint, ids, adminpb.Admin_Report_FullMethodName, req,
		rpc.Timeout(reportTimeout), rpc.AckTimeout(reportAckTimeout))
	var transfers [][]Transfer
	for _, m := range st.Members {
		report, ok := reports[m.ID]
		if !ok || len(report.Usage) != len(datasets) {
			st.Unresponsive = append(st.Unresponsive, m.Name)
			continue
		}
		transfers = append(transfers, protoconv.Slice(report.Transfers, DecodeTransfer))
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
func (s *Sources) addMountedDatasets(st *report.Status, mounts []*mount.Mount) (datasets []evict.Dataset) {
	for _, m := range mounts {
		if !slices.Contains(datasets, m.Dataset()) {
			datasets = append(datasets, m.Dataset())
			st.Datasets = append(st.Datasets, report.Dataset{URI: m.URI})
		}
		d := &st.Datasets[slices.Index(datasets, m.Dataset())]
		objects, bytes := m.Session.Listed()
		d.Objects = max(d.Objects, objects)
		d.Bytes = max(d.Bytes, bytes)
		if until, ok := s.Datasets.PinnedUntil(m.Dataset()); ok {
			d.PinnedUntil = &until
		}
	}
	return datasets
}

// An Inventory lists what one node stores and serves.
type Inventory struct {
	Version   string
	Disks     []report.Disk
	Mounts    []MountedDataset
	Usage     dataset.Usage
	Transfers []Transfer
	Uploads   Uploads

	Outages      []report.Outage
	StaleAnswers int64
	Backlogs     []report.Backlog
}

// Uploads summarizes the files written through a node's mounts.
type Uploads struct {
	InProgress     int64
	StagedBytes    int64 // size of the files being written or uploaded
	Stored, Failed int64 // since the node started; Failed includes conflicts
}

// A MountedDataset is the dataset of one mount, with the mount's recent figures.
type MountedDataset struct {
	Dataset     evict.Dataset
	ListedBytes int64 // total size of the objects listed so far

	Namespace, Dir string
	accounting.Verdict
	Problems           []string
	WaitShare          float64
	ReadRate, MissRate int64 // bytes per second, in all and from the origin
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
		r, _ := s.Ledger.Report(m.Session) // empty if the mount has just ended
		rate := func(n int64) int64 { return int64(float64(n) / max(1, r.Recent.Seconds)) }
		inv.Mounts = append(inv.Mounts, MountedDataset{
			Dataset: m.Dataset(), ListedBytes: bytes, Namespace: m.Namespace(), Dir: m.Dir,
			Verdict: r.Recent.Verdict, Problems: r.Problems, WaitShare: r.Recent.WaitShare,
			ReadRate: rate(r.Recent.ReadBytes), MissRate: rate(r.Recent.ReadBytes - r.Recent.SavedBytes),
		})
	}
	inv.Outages = s.outages()
	inv.StaleAnswers = s.Origins.Health().StaleAnswers()
	inv.Backlogs = s.Backlogs()
	return inv, err
}
