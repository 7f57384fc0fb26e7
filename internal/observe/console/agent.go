// Package console serves a read-only web view of the cluster.
//
// Every node runs an [Agent], which records its own throughput and responds to report requests.
// A node with the console enabled polls all agents through a [Collector] and renders the result
// with [Handler]. All viewers share one poll, and no polls occur without viewers.
package console

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/observe/admin"
	"github.com/shardwell/shardwell/internal/observe/console/consolepb"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	// An agent keeps five minutes of history, which is at most about 1 KiB per report.
	sampleInterval = 5 * time.Second
	historySamples = 61
	// maxCachedDirs limits how many unmounted directories a node proposes as datasets.
	maxCachedDirs = 8
	// reportTimeout exceeds the wait in [dataset.Scanner.Usage].
	reportTimeout = 5 * time.Second
)

type report struct {
	Version   string
	Disks     []control.Disk
	Mounts    []admin.MountedDataset
	Transfers []admin.Transfer
	Uploads   admin.Uploads
	Cached    []evict.Dataset // largest top-level directories
	Usage     []usage         // one entry per requested dataset
	History   []rates         // newest first, so that merging needs no synchronized clocks
}

// usage is the part of a dataset that one node caches, as in [dataset.DirUsage].
type usage struct{ LocalBytes, OwnedBytes int64 }

// rates holds bytes per second by source.
type rates struct{ Origin, Peers, Local int64 }

func (r *rates) add(other rates) {
	r.Origin += other.Origin
	r.Peers += other.Peers
	r.Local += other.Local
}

// A Source provides the state of the local node. [admin.Sources] implements it.
type Source interface {
	Bytes() control.Bytes
	Inventory(context.Context) (admin.Inventory, error)
}

// An Agent reports on one node.
type Agent struct {
	source Source

	mu      sync.Mutex
	history []rates // replaced, never modified
}

// NewAgent returns an agent that serves reports on e. The caller must start [Agent.Run].
func NewAgent(e *rpc.Endpoint, source Source) *Agent {
	a := &Agent{source: source}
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

// Run samples the throughput until ctx is done. It always returns nil.
func (a *Agent) Run(ctx context.Context) error {
	last, lastTime := a.source.Bytes(), time.Now()
	for tick := time.Tick(sampleInterval); ; {
		select {
		case <-tick:
		case <-ctx.Done():
			return nil
		}
		b, seconds := a.source.Bytes(), time.Since(lastTime).Seconds()
		sample := rates{
			Origin: int64(float64(b.FetchedFromOrigin-last.FetchedFromOrigin) / seconds),
			Peers:  int64(float64(b.FetchedFromPeers-last.FetchedFromPeers) / seconds),
			Local:  int64(float64(b.Disk+b.Memory-last.Disk-last.Memory) / seconds),
		}
		last = b
		lastTime = time.Now()
		a.mu.Lock()
		a.history = append([]rates{sample}, first(a.history, historySamples-1)...)
		a.mu.Unlock()
	}
}

func (a *Agent) report(ctx context.Context, datasets []evict.Dataset) (report, error) {
	inv, err := a.source.Inventory(ctx)
	r := report{
		Version: inv.Version, Disks: inv.Disks, Mounts: inv.Mounts, Transfers: inv.Transfers,
		Uploads: inv.Uploads, Cached: largestDirs(inv.Usage),
	}
	for _, ds := range first(datasets, maxRows) {
		local, owned := inv.Usage.Under(ds)
		r.Usage = append(r.Usage, usage{LocalBytes: local, OwnedBytes: owned})
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	r.History = a.history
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
