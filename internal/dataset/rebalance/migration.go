package rebalance

import (
	"context"
	"slices"
	"time"

	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/rebalance/rebalancepb"
	"github.com/shardwell/shardwell/objstore/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/chunk/chunkpb"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// pullBatch keeps one request well within its timeout on a slow link.
	pullBatch      = 8
	reportInterval = 500 * time.Millisecond
)

// A migration is one scan of the local cache.
type migration struct {
	*Rebalancer
	draining bool
	report   func(Progress) error // nil unless draining
	reported time.Time

	down       map[string]bool // members that have failed, as opposed to restarting
	skipped    map[string]bool // members whose requests failed during this scan
	progress   Progress
	moved      int64 // bytes that receivers fetched
	incomplete bool  // another scan may move more
}

func (r *Rebalancer) newMigration() *migration {
	m := &migration{Rebalancer: r, down: make(map[string]bool), skipped: make(map[string]bool)}
	for _, peer := range r.cfg.Members() {
		if peer.State == member.Down {
			m.down[peer.ID] = true
		}
	}
	return m
}

// measure computes progress.TotalBytes.
func (m *migration) measure(ctx context.Context) error {
	_, err := m.cfg.Store.Walk(ctx, func(obj chunk.Object) error {
		for _, chunks := range m.plan(obj) {
			m.progress.TotalBytes += m.layout.SizeOf(obj, chunks...)
		}
		return nil
	})
	return err
}

// run fails only if ctx is done or report fails.
func (m *migration) run(ctx context.Context) error {
	unreadable, err := m.cfg.Store.Walk(ctx, func(obj chunk.Object) error {
		for target, chunks := range m.plan(obj) {
			for batch := range slices.Chunk(chunks, pullBatch) {
				if err := m.transfer(ctx, target, obj, batch); err != nil {
					return err
				}
			}
		}
		return ctx.Err()
	})
	m.progress.FailedBytes += unreadable
	return err
}

// plan returns the stored chunks of obj that other members should have, by member ID.
func (m *migration) plan(obj chunk.Object) map[string][]uint32 {
	id, replicas := obj.ID(), m.cfg.Policy.Replicas(obj)
	plan := make(map[string][]uint32)
	for index := range m.layout.Chunks(obj.Size) {
		for _, target := range m.targets(m.layout.Key(obj, id, index), replicas) {
			if target != m.cfg.Policy.Self {
				plan[target] = append(plan[target], index)
			}
		}
	}
	for target, chunks := range plan {
		missing, _ := m.cfg.Store.Missing(obj, chunks) // unreadable chunks count as missing
		plan[target] = slices.DeleteFunc(slices.Clone(chunks), func(index uint32) bool {
			_, found := slices.BinarySearch(missing, index)
			return found
		})
	}
	return plan
}

// targets returns the members that should store key, if this node is or was responsible for it.
// Copies that a node cached only as a reader are not offered.
func (m *migration) targets(key ring.Key, replicas int) []string {
	self, table := m.cfg.Policy.Self, m.layout.Ring.Current()
	wasOwner := slices.ContainsFunc(m.layout.Ring.EarlierOwners(key, nil),
		func(o *ring.Member) bool { return o.ID == self })
	if replicas > 1 {
		// A restarting member keeps its replicas, so a rolling upgrade copies nothing.
		holders := dataset.Holders(table, key, replicas, func(o *ring.Member) bool { return !m.down[o.ID] })
		if wasOwner || m.draining || slices.Contains(holders, self) {
			return holders
		}
	} else if owner := table.Owner(key); wasOwner && owner != nil {
		return []string{owner.ID}
	}
	return nil
}

// transfer asks target to pull chunks, then waits as long as the rate limit requires.
func (m *migration) transfer(ctx context.Context, target string, obj chunk.Object, chunks []uint32) error {
	start := time.Now()
	resp := m.pull(ctx, target, obj, chunks)
	m.moved += resp.FetchedBytes
	m.incomplete = m.incomplete || resp.Retry
	m.progress.DoneBytes += resp.StoredBytes
	m.progress.FailedBytes += m.layout.SizeOf(obj, chunks...) - resp.StoredBytes
	switch {
	case m.draining && time.Since(m.reported) >= reportInterval:
		m.reported = time.Now()
		return m.report(m.progress)
	case !m.draining && m.cfg.BytesPerSecond > 0:
		seconds := float64(resp.FetchedBytes) / float64(m.cfg.BytesPerSecond)
		return backoff.Sleep(ctx, time.Duration(seconds*float64(time.Second))-time.Since(start))
	}
	return ctx.Err()
}

// pullTimeout covers a request that waits for the rate limit and the origin.
const pullTimeout = 2 * time.Minute

// pull sends one request, and skips target for the rest of the scan if it fails. A drain has no
// later scan, so it retries until target has had time to learn the new ring.
func (m *migration) pull(
	ctx context.Context, target string, obj chunk.Object, chunks []uint32,
) *rebalancepb.PullResponse {
	client := rebalancepb.NewRebalanceClient(m.cfg.Endpoint.Conn(target))
	req := &rebalancepb.PullRequest{Object: chunkpb.EncodeObject(obj), Chunks: chunks, Draining: m.draining}
	for start := time.Now(); !m.skipped[target]; {
		resp, err := client.Pull(ctx, req, rpc.Timeout(pullTimeout))
		if err == nil {
			return resp
		}
		if !m.draining || time.Since(start) > drainTimeout || backoff.Sleep(ctx, pollInterval) != nil {
			m.cfg.Logger.Debug("rebalance request failed", "object", obj.URI(), "error", err)
			m.skipped[target] = true
		}
	}
	return &rebalancepb.PullResponse{Retry: true}
}
