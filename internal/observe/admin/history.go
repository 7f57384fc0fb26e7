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
		CrossZone:          node.CrossZone,
		CachedOpensPerHour: mounts.CachedOpens * int64(time.Hour/time.Second),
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

func (h *history) record(ctx context.Context, totals func() *report.Rates) {
	for {
		start := time.Now()
		before := totals()
		if backoff.Sleep(ctx, report.SampleInterval) != nil {
			return
		}
		growth := totals()
		growth.Add(before, -1)
		sample := new(report.Rates)
		sample.Add(growth, 1/time.Since(start).Seconds())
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
