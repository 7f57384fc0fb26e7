// Package rebalance moves cached chunks to the members that should store them.
//
// After the ring changes, each node scans its cache and asks new owners and replica holders to pull
// the chunks that they lack. The same scan repairs lost replicas and drains a node that is leaving.
// Receivers fetch through the normal read path, which tries earlier owners and replicas before the
// origin. The package also advertises the node's capacity, against which pins are admitted.
package rebalance

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/rebalance/rebalancepb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/chunk/chunkpb"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// settleTime is the delay between a ring change and a scan, so that one scan covers a group of
	// changes and all members have the same ring.
	settleTime = 10 * time.Second
	// repairInterval is the period of scans that replace replicas lost to disk failures.
	repairInterval = time.Hour
	// drainTimeout bounds each wait for the rings to exclude a draining node.
	drainTimeout = 15 * time.Second
	pollInterval = 250 * time.Millisecond
)

// Store is the local cache. [dataset.Store] implements and documents it.
type Store interface {
	Walk(ctx context.Context, visit func(chunk.Object) error) (unreadable int64, err error)
	Missing(obj chunk.Object, chunks []uint32) ([]uint32, error)
	HasSpace(obj chunk.Object, n int64) bool
	Fetch(ctx context.Context, obj chunk.Object, index uint32, priority chunk.Priority, id chunk.Identity) error
}

// Config configures a [Rebalancer].
type Config struct {
	Endpoint *rpc.Endpoint
	Policy   *dataset.Policy
	Store    Store
	Members  func() []member.Member
	// BytesPerSecond limits what this node sends and, separately, what it receives. Zero means no
	// limit. Drains are exempt.
	BytesPerSecond int64
	Logger         *slog.Logger
}

// Progress counts the bytes of one migration.
type Progress struct {
	DoneBytes, TotalBytes, FailedBytes int64
}

// A Rebalancer migrates the chunks of one node.
type Rebalancer struct {
	cfg     Config
	layout  dataset.Layout
	inbound *rate.Limiter
}

// New returns a rebalancer and registers its RPC service.
func New(cfg Config) *Rebalancer {
	r := &Rebalancer{cfg: cfg, layout: cfg.Policy.Layout, inbound: rate.NewLimiter(rate.Inf, 0)}
	if cfg.BytesPerSecond > 0 {
		r.inbound = rate.NewLimiter(rate.Limit(cfg.BytesPerSecond), int(r.layout.ChunkBytes))
	}
	rebalancepb.RegisterRebalanceServer(cfg.Endpoint, server{Rebalancer: r})
	return r
}

// Run migrates chunks after ring changes and repairs replicas until ctx is done. It always returns
// nil.
func (r *Rebalancer) Run(ctx context.Context) error {
	table, lastScan := r.layout.Ring.Current(), time.Now()
	retryDelay := settleTime
	var due time.Time // zero if no scan is scheduled
	for backoff.Sleep(ctx, time.Second) == nil {
		current, replicated := r.layout.Ring.Current(), r.cfg.Policy.HasReplicas()
		// A member that only changes state keeps its chunks, which matters only to replicas.
		needed := current.Fingerprint() != table.Fingerprint() ||
			replicated && (current != table || time.Since(lastScan) > repairInterval)
		table = current
		// Further changes do not postpone the scan: a large cluster is never quiet.
		if needed && (due.IsZero() || time.Until(due) > settleTime) {
			due = time.Now().Add(settleTime)
		}
		if due.IsZero() || time.Now().Before(due) {
			continue
		}
		m := r.newMigration()
		if m.run(ctx) != nil {
			break
		}
		if m.moved > 0 || m.progress.FailedBytes > 0 {
			r.cfg.Logger.Info("rebalance finished", "moved_bytes", m.moved, "failed_bytes", m.progress.FailedBytes)
		}
		lastScan = time.Now()
		if m.incomplete {
			due = lastScan.Add(retryDelay)
			retryDelay = min(2*retryDelay, repairInterval)
		} else {
			due, retryDelay = time.Time{}, settleTime
		}
	}
	return nil
}

// Drain migrates all chunks that this node was responsible for. The caller must first mark the
// node as draining in the membership. Drain calls report periodically and at the end, and stops if
// report fails. Chunks that no member accepts count as FailedBytes and are not an error.
func (r *Rebalancer) Drain(ctx context.Context, report func(Progress) error) error {
	start := time.Now()
	for r.layout.Ring.Current().OwnedShare(r.cfg.Policy.Self) > 0 && r.layout.Ring.Current().Len() > 1 {
		if time.Since(start) > drainTimeout {
			return fmt.Errorf("drain: the ring still includes this node after %v", drainTimeout)
		}
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
	m := r.newMigration()
	m.draining, m.report = true, report
	if err := m.measure(ctx); err != nil {
		return fmt.Errorf("drain: %w", err)
	}
	if err := m.run(ctx); err != nil {
		return fmt.Errorf("drain: %w", err)
	}
	r.cfg.Logger.Info("drain finished", "moved_bytes", m.moved, "failed_bytes", m.progress.FailedBytes)
	return report(m.progress)
}

type server struct {
	rebalancepb.UnimplementedRebalanceServer
	*Rebalancer
}

var errNotResponsible = errors.New("chunk belongs to another member")

func (r server) Pull(ctx context.Context, req *rebalancepb.PullRequest) (*rebalancepb.PullResponse, error) {
	obj := chunkpb.DecodeObject(req.Object)
	id := obj.ID()
	if err := r.layout.CheckChunks(obj, req.Chunks); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(
		req.Chunks, func(index uint32) bool { return !r.cfg.Policy.Owns(obj, id, index*r.layout.BlocksPerChunk()) },
	) {
		return nil, errNotResponsible
	}
	missing, _ := r.cfg.Store.Missing(obj, req.Chunks) // a failed disk also fails the fetch
	present := r.layout.SizeOf(obj, req.Chunks...) - r.layout.SizeOf(obj, missing...)
	resp := &rebalancepb.PullResponse{StoredBytes: present}
	class, _ := r.cfg.Policy.Classify(obj, id)
	for _, index := range missing {
		size := r.layout.SizeOf(obj, index)
		// Only pinned data is worth evicting other owned data for.
		if class < evict.Pinned && !r.cfg.Store.HasSpace(obj, r.layout.BlockBytes) {
			break
		}
		if !req.Draining {
			if err := r.inbound.WaitN(ctx, int(size)); err != nil {
				return nil, err
			}
		}
		if err := r.cfg.Store.Fetch(ctx, obj, index, chunk.Bulk, objstore.BackgroundIdentity(obj)); err != nil {
			resp.Retry = class == evict.Pinned || !errors.Is(err, cache.ErrNoSpace)
			break
		}
		resp.StoredBytes += size
		resp.FetchedBytes += size
	}
	return resp, nil
}
