package admin

import (
	"context"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/report"
)

// Run records the node's throughput for its reports until ctx is done.
func (s *Sources) Run(ctx context.Context) {
	s.history.record(ctx, func() *report.Rates {
		node := s.bytes()
		node.FetchedFromOrigin = s.Origins.Stats().Bytes.Load() // abandoned downloads reduce the savings too
		return totals(node, s.Ledger.Total())
	})
}

// totals returns the cumulative counts since the node started. A sample is their growth per second.
func totals(node *report.Bytes, mounts accounting.Counters) *report.Rates {
	t := &report.Rates{
		Origin: node.FetchedFromOrigin, Peers: node.FetchedFromPeers, Read: mounts.ReadBytes(),
		Estimated:          mounts.EstimatedBytes,
		CrossZone:          node.CrossZone,
		CachedOpensPerHour: mounts.CachedOpens * int64(time.Hour/time.Second),
		OriginForMounts:    mounts.OriginBytes,
		Missed:             mounts.Bytes[activity.FromOrigin],
		ActiveMillis:       mounts.Active.Milliseconds(), WaitedMillis: mounts.TotalWait().Milliseconds(),
	}
	t.Local = t.Read - t.Missed - mounts.Bytes[activity.FromPeer]
	return t
}

// A history is the recent throughput of a node.
type history struct {
	mu      sync.Mutex
	samples []*report.Rates // newest first; replaced, never modified
}

// record ends each sample at a multiple of the interval, as all nodes do. A sum over the cluster would otherwise have
// one node's reads before it has the downloads that another made for them, and show those bytes as saved.
func (h *history) record(ctx context.Context, totals func() *report.Rates) {
	before := totals()
	for {
		end := time.Now().Round(report.SampleInterval).Add(report.SampleInterval)
		if backoff.Sleep(ctx, time.Until(end)) != nil {
			return
		}
		growth := totals()
		growth.Add(before, -1)
		before.Add(growth, 1)
		sample := new(report.Rates)
		sample.Add(growth, 1/report.SampleInterval.Seconds()) // even for a late sample, so that sums are exact
		h.mu.Lock()
		h.samples = append([]*report.Rates{sample}, first(h.samples, report.HistorySamples-1)...)
		h.mu.Unlock()
	}
}

func (h *history) list() []*report.Rates {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.samples
}
