// Package console serves a read-only web view of the cluster.
//
// Every node runs an [Agent], which records its own throughput and responds to report requests. While
// a node has traffic, its agent also leaves a copy of that history with the next member.
// A node with the console enabled polls all agents through a [Collector] and renders the result
// with [Handler]. All viewers share one poll, and no polls occur without viewers.
package console

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/observe/admin"
	"github.com/shardwell/shardwell/internal/observe/console/consolepb"
	"github.com/shardwell/shardwell/internal/observe/report"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	// maxCachedDirs limits how many unmounted directories a node proposes as datasets.
	maxCachedDirs = 8
	// reportTimeout exceeds the wait in [dataset.Scanner.Usage].
	reportTimeout = 5 * time.Second
	// keepTimeout ends a call before the next sample is due.
	keepTimeout = sampleInterval / 2
)

type nodeReport struct {
	Version   string
	Disks     []report.Disk
	Mounts    []admin.MountedDataset
	Transfers []admin.Transfer
	Uploads   admin.Uploads
	Cached    []evict.Dataset // largest top-level directories
	Usage     []usage         // one entry per requested dataset
	History   []rates         // newest first, so that merging needs no synchronized clocks
	Run       uint64          // see history.Run
	Kept      []history       // of other nodes

	Outages      []report.Outage
	StaleAnswers int64
	Backlogs     []report.Backlog
	Events       []event
}

// usage is the part of a dataset that one node caches, as in [dataset.DirUsage].
type usage struct{ LocalBytes, OwnedBytes int64 }

// A Source provides the state of the local node. [admin.Sources] implements it.
type Source interface {
	Bytes() report.Bytes
	MountTotals() accounting.Counters
	Inventory(context.Context) (admin.Inventory, error)
	// NextMember returns the ID of another live member, or "" if there is none.
	NextMember() string
}

// An Agent reports on one node.
type Agent struct {
	endpoint *rpc.Endpoint
	source   Source
	events   *Events
	run      uint64

	mu      sync.Mutex
	history []rates // replaced, never modified
	kept    archive
}

// NewAgent returns an agent that serves reports on e. The caller must start [Agent.Run].
func NewAgent(e *rpc.Endpoint, source Source, events *Events) *Agent {
	a := &Agent{endpoint: e, source: source, events: events, run: rand.Uint64(), kept: make(archive)}
	consolepb.RegisterAgentServer(e, agentServer{agent: a})
	return a
}

type agentServer struct {
	consolepb.UnimplementedAgentServer
	agent *Agent
}

func (s agentServer) GetReport(ctx context.Context, req *consolepb.ReportRequest) (*consolepb.Report, error) {
	r, err := s.agent.report(ctx, protoconv.Slice(req.GetDatasets(), evictpb.DecodeDataset))
	return encodeReport(r), err
}

func (s agentServer) KeepHistory(_ context.Context, h *consolepb.History) (*consolepb.KeepHistoryResponse, error) {
	s.agent.mu.Lock()
	defer s.agent.mu.Unlock()
	s.agent.kept.put(decodeHistory(h), time.Now())
	s.agent.kept.expire(time.Now())
	return new(consolepb.KeepHistoryResponse), nil
}

// Run samples the throughput until ctx is done.
func (a *Agent) Run(ctx context.Context) {
	last := a.totals()
	lastTime := time.Now()
	for tick := time.Tick(sampleInterval); ; {
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
		totals := a.totals()
		growth := totals
		growth.add(last, -1)
		var sample rates
		sample.add(growth, 1/time.Since(lastTime).Seconds())
		last = totals
		lastTime = time.Now()
		a.mu.Lock()
		a.history = append([]rates{sample}, first(a.history, historySamples-1)...)
		h := history{Node: a.endpoint.Self(), Run: a.run, Rates: a.history}
		a.mu.Unlock()
		if sample != (rates{}) {
			a.leaveCopy(ctx, h)
		}
	}
}

// totals returns the amounts since the start, whose growth per second is a sample.
func (a *Agent) totals() rates {
	node := a.source.Bytes()
	mounts := a.source.MountTotals()
	t := rates{
		Origin: node.FetchedFromOrigin, Peers: node.FetchedFromPeers, Read: mounts.ReadBytes(),
		Missed: mounts.Bytes[activity.FromOrigin], ActiveMillis: mounts.Active.Milliseconds(),
	}
	t.Local = t.Read - t.Missed - mounts.Bytes[activity.FromPeer]
	for _, waited := range mounts.Waited {
		t.WaitedMillis += waited.Milliseconds()
	}
	return t
}

// leaveCopy sends h to the next member. After a failure, the next sample tries again.
func (a *Agent) leaveCopy(ctx context.Context, h history) {
	if next := a.source.NextMember(); next != "" {
		client := consolepb.NewAgentClient(a.endpoint.Conn(next))
		_, _ = client.KeepHistory(ctx, encodeHistory(h), rpc.Timeout(keepTimeout))
	}
}

func (a *Agent) report(ctx context.Context, datasets []evict.Dataset) (nodeReport, error) {
	inv, err := a.source.Inventory(ctx)
	r := nodeReport{
		Version: inv.Version, Disks: inv.Disks, Mounts: inv.Mounts, Transfers: inv.Transfers,
		Uploads: inv.Uploads, Cached: largestDirs(inv.Usage), Run: a.run, Events: a.events.list(),
		Outages: inv.Outages, StaleAnswers: inv.StaleAnswers, Backlogs: inv.Backlogs,
	}
	for _, ds := range first(datasets, maxRows) {
		local, owned := inv.Usage.Under(ds)
		r.Usage = append(r.Usage, usage{LocalBytes: local, OwnedBytes: owned})
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	r.History = a.history
	r.Kept = a.kept.list(time.Now())
	return r, err
}

// largestDirs returns the top-level directories with the most cached bytes.
func largestDirs(usage dataset.Usage) []evict.Dataset {
	sizes := make(map[evict.Dataset]int64)
	for _, u := range usage {
		u.Dir.Prefix = u.Dir.Prefix[:strings.IndexByte(u.Dir.Prefix, '/')+1]
		sizes[u.Dir] += u.LocalBytes
	}
	return first(slices.SortedFunc(maps.Keys(sizes), func(a, b evict.Dataset) int {
		return cmp.Or(cmp.Compare(sizes[b], sizes[a]), compareDatasets(a, b))
	}), maxCachedDirs)
}

func compareDatasets(a, b evict.Dataset) int {
	return cmp.Or(cmp.Compare(a.Bucket, b.Bucket), cmp.Compare(a.Prefix, b.Prefix), cmp.Compare(a.Origin, b.Origin))
}

// first returns at most n leading elements of s.
func first[T any](s []T, n int) []T { return s[:min(len(s), n)] }
