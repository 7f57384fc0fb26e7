// Package console serves a read-only web view of the cluster.
//
// A [Collector] asks every member for its report, and [Handler] renders the result. All viewers share one
// poll, and no polls occur without viewers.
package console

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/observe/admin"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	// maxRows limits each table. The node table has pages of this size.
	maxRows = 50
	// maxOverviewRows limits the jobs and events of the overview, so that it fits on about two screens.
	maxOverviewRows = 10
	// maxAgePerNode scales the time between polls so that a collector polls at most 100 nodes per
	// second on average, whatever the cluster size.
	maxAgePerNode = 10 * time.Millisecond
)

// Config holds the dependencies of a [Collector]. All fields are required.
type Config struct {
	Endpoint *rpc.Endpoint
	Status   func() *report.Status // returns the status of the local node
	Pins     func() []dataset.Pin
	Contents func(context.Context) (*report.Contents, error) // returns what "shardwell du" shows
	WarmUps  func(context.Context) []*warm.Status
}

// A Collector builds snapshots of the cluster on demand. It is safe for concurrent use.
type Collector struct {
	cfg      Config
	requests chan chan *snapshot
	datasets []evict.Dataset // shown in the previous snapshot

	measured   measurement
	measuring  chan measurement // receives the next result; nil if no measurement is running
	background sync.WaitGroup
}

// NewCollector returns a collector. The caller must start [Collector.Run].
func NewCollector(cfg Config) *Collector {
	return &Collector{cfg: cfg, requests: make(chan chan *snapshot)}
}

// Run serves snapshot requests until ctx is done. Polls run here, not in a viewer's request, so a
// viewer cannot cause extra polls by disconnecting.
func (c *Collector) Run(ctx context.Context) {
	defer c.background.Wait()
	var s *snapshot
	for {
		select {
		case response := <-c.requests:
			if s == nil || time.Since(s.Time) >= max(report.SampleInterval, time.Duration(len(s.Nodes))*maxAgePerNode) {
				s = c.poll(ctx)
			}
			response <- s
		case <-ctx.Done():
			return
		}
	}
}

func (c *Collector) snapshot(ctx context.Context) (*snapshot, error) {
	response := make(chan *snapshot, 1)
	for requests := c.requests; ; requests = nil {
		select {
		case requests <- response:
		case s := <-response:
			return s, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// A snapshot is the state of the cluster at one time. It is immutable.
type snapshot struct {
	Time              time.Time
	Self              *report.Status
	Nodes             []nodeRow    // unhealthy nodes first, then by name
	Unhealthy, Silent int          // Silent counts the nodes without a report
	Up, Total         int          // nodes that have sent a report, and all nodes including the lost ones
	Down              []nodeRow    // the first few nodes without a report
	Datasets          []datasetRow // those that are mounted
	TotalDatasets     int
	Measured          measurement
	Directories       []directoryRow
	WarmUps           []*warm.Status
	Shared            []*report.Broadcast

	mounts  []jobRow
	cluster figures
}

type nodeRow struct {
	*report.Member
	*report.Report
	Problem  string // empty if the node is healthy
	IsSilent bool   // it has sent no report, so its figures are unknown
	Rate     *report.Rates
}

type datasetRow struct {
	key           evict.Dataset
	ID, URI       string
	Listed        int64 // size of the objects that a mount has listed
	Unknown       bool  // a node is still measuring its part of Cached and Total
	Cached        int64 // a lower bound on the distinct cached bytes: the most in any one zone or node
	Total         int64 // including all copies
	ReadRate      int64 // bytes per second
	Nodes, Mounts int
	PinnedUntil   time.Time
	PinnedByName  bool // the pins cover files or directories inside it; PinnedUntil is the first end
}

func (c *Collector) poll(ctx context.Context) *snapshot {
	s := &snapshot{Self: c.cfg.Status()}
	reports := c.gather(ctx, s.Self.Members)
	pins := c.cfg.Pins()
	all := findDatasets(reports, pins)
	s.Datasets = first(all, maxRows)
	s.TotalDatasets = len(all)
	var keys []evict.Dataset
	for _, d := range s.Datasets {
		keys = append(keys, d.key)
	}
	if !slices.Equal(keys, c.datasets) { // the reports hold the usage of other datasets
		c.datasets = keys
		reports = c.gather(ctx, filter(s.Self.Members, func(m *report.Member) bool { return reports[m.Id] != nil }))
	}
	s.addNodes(reports)
	s.Measured = c.measure(ctx)
	s.Directories = directoryRows(s.Measured.Contents, pins)
	s.WarmUps = c.cfg.WarmUps(ctx)
	s.Time = time.Now()
	s.mounts = mountRows(s.Nodes)
	s.cluster = newFigures(s.Nodes)
	s.cluster.setJobs(groupJobs(s.mounts), maxOverviewRows)
	s.cluster.Events = first(s.cluster.Events, maxOverviewRows)
	return s
}

// gather returns the reports of the members that respond, with their usage of c.datasets.
func (c *Collector) gather(ctx context.Context, members []*report.Member) map[string]*report.Report {
	req := &report.Request{Datasets: protoconv.Slice(c.datasets, evictpb.EncodeDataset)}
	return admin.Gather(ctx, c.cfg.Endpoint, members, req)
}

// datasetID identifies a dataset in URLs.
func datasetID(ds evict.Dataset) string {
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%q", ds)))
}

// findDatasets returns the mounted datasets.
func findDatasets(reports map[string]*report.Report, pins []dataset.Pin) []datasetRow {
	byKey := make(map[evict.Dataset]*datasetRow)
	row := func(ds evict.Dataset) *datasetRow {
		if byKey[ds] == nil {
			byKey[ds] = &datasetRow{key: ds, ID: datasetID(ds), URI: dataset.URI(ds)}
		}
		return byKey[ds]
	}
	for _, r := range reports {
		for _, m := range r.Jobs {
			d := row(evictpb.DecodeDataset(m.Dataset))
			d.Mounts++
			d.ReadRate += perSecond(m, m.Recent.GetReadBytes())
			d.Listed = max(d.Listed, m.ListedBytes)
		}
	}
	var rows []datasetRow
	for _, d := range byKey {
		d.setPin(pins)
		rows = append(rows, *d)
	}
	slices.SortFunc(rows, func(a, b datasetRow) int {
		return cmp.Or(cmp.Compare(a.URI, b.URI), cmp.Compare(a.ID, b.ID))
	})
	return rows
}

// setPin sets the end of the longest pin that covers all of d, or else of the shortest one inside it.
func (d *datasetRow) setPin(pins []dataset.Pin) {
	var inside time.Time
	for _, p := range pins {
		switch {
		case p.Dataset.Contains(d.key) && p.Until.After(d.PinnedUntil):
			d.PinnedUntil = p.Until
		case d.key.Contains(p.Dataset) && (inside.IsZero() || p.Until.Before(inside)):
			inside = p.Until
		}
	}
	if d.PinnedUntil.IsZero() && !inside.IsZero() {
		d.PinnedUntil = inside
		d.PinnedByName = true
	}
}

// HasShare reports whether Cached can be a share of Listed. A mount may have listed only a part of the dataset.
func (d datasetRow) HasShare() bool { return d.Listed > 0 && d.Cached <= d.Listed }

// addNodes adds a row for each member and sums their usage of the datasets.
func (s *snapshot) addNodes(reports map[string]*report.Report) {
	var transfers []*report.Transfer
	owned := make(map[string][]int64) // by zone and dataset
	for _, m := range s.Self.Members {
		if owned[m.Zone] == nil {
			owned[m.Zone] = make([]int64, len(s.Datasets))
		}
		r, ok := reports[m.Id]
		n := nodeRow{Member: m, Report: r, Problem: problem(r), Rate: current(r.GetHistory())}
		if !ok {
			n.Report = s.emptyReport()
			n.Problem = "not responding"
			n.IsSilent = true
			s.Silent++
		}
		if m.SlowCause != "" && n.Problem == "" {
			n.Problem = "slow " + m.SlowCause
		}
		if m.State != "alive" {
			n.Problem = m.State
		}
		if n.Problem != "" {
			s.Unhealthy++
		}
		for i, u := range n.Usage {
			d := &s.Datasets[i]
			d.Unknown = d.Unknown || u.Unknown
			if u.LocalBytes > 0 {
				owned[m.Zone][i] += u.OwnedBytes
				d.Cached = max(d.Cached, owned[m.Zone][i], u.LocalBytes)
				d.Total += u.LocalBytes
				d.Nodes++
			}
		}
		transfers = append(transfers, n.Transfers...)
		n.Transfers = nil
		s.Nodes = append(s.Nodes, n)
	}
	s.Shared = sharedDownloads(transfers)
	slices.SortFunc(s.Nodes, compareNodes)
	s.Down = first(filter(s.Nodes, func(n nodeRow) bool { return n.IsSilent }), maxOverviewRows)
	s.Up = len(s.Nodes) - s.Silent
	s.Total = len(s.Nodes) + int(s.Self.LostTotal)
	for _, m := range s.Self.Lost {
		s.Nodes = append(s.Nodes, nodeRow{
			Member: &report.Member{Id: m.Id, Name: m.Name, Address: m.Address, Zone: m.Zone, State: "lost"},
			Report: s.emptyReport(), Problem: "lost", IsSilent: true, Rate: new(report.Rates),
		})
	}
	slices.SortFunc(s.Nodes, compareNodes)
}

func compareNodes(a, b nodeRow) int {
	return cmp.Or(trueFirst(a.Problem != "", b.Problem != ""), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Id, b.Id))
}

// emptyReport stands for the report of a node that has sent none.
func (s *snapshot) emptyReport() *report.Report {
	return &report.Report{Usage: slices.Repeat([]*report.Usage{{}}, len(s.Datasets))}
}

// problem returns the node's most serious fault, or "".
func problem(r *report.Report) string {
	for _, d := range r.GetDisks() {
		if d.State != disk.Normal.String() {
			return "disk " + d.State
		}
	}
	switch {
	case len(r.GetOutages()) > 0:
		return "origin " + r.Outages[0].State
	case slices.ContainsFunc(r.GetBacklogs(), func(b *report.Backlog) bool { return b.Error != "" }):
		return "upload stuck"
	case r.GetMountsFailed():
		return "mount errors"
	case slices.ContainsFunc(r.GetDisks(), func(d *report.Disk) bool { return d.ShrunkFromBytes > 0 }):
		return "disk shrunk"
	}
	return ""
}

// trueFirst orders true before false.
func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}
