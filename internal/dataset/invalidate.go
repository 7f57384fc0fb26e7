package dataset

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// deferredTTL is how long an invalidation waits for a member that missed it.
	deferredTTL = time.Hour
	maxDeferred = 1024
)

var invalidateMethod = rpc.Method[invalidation, int]{Name: "dataset.Invalidate", Timeout: 20 * time.Second}

type invalidation struct {
	Bucket objstore.Bucket
	Prefix string
}

// A deferredEntry lists the members that missed the latest invalidation of a prefix.
type deferredEntry = replicated.Entry[invalidation, []string]

// An InvalidateFunc drops cached metadata under a prefix and returns the number of entries dropped.
type InvalidateFunc func(ctx context.Context, b objstore.Bucket, prefix string) (int, error)

// An Invalidator drops cached metadata on the other members. The caller must start Run.
type Invalidator struct {
	endpoint *rpc.Endpoint
	members  func() []member.Member
	local    InvalidateFunc
	log      *slog.Logger
	deferred *replicated.Map[invalidation, []string]
	wake     chan struct{}
}

// NewInvalidator returns an invalidator that passes requests from other members to local.
func NewInvalidator(endpoint *rpc.Endpoint, overlay *replicated.Overlay, members func() []member.Member, local InvalidateFunc, log *slog.Logger) *Invalidator {
	v := &Invalidator{endpoint: endpoint, members: members, local: local, log: log, wake: make(chan struct{}, 1)}
	invalidateMethod.Handle(endpoint, func(ctx context.Context, req invalidation) (int, error) { return local(ctx, req.Bucket, req.Prefix) })
	v.deferred = replicated.NewMap(overlay, replicated.Config[invalidation, []string]{Name: "invalidations", MaxEntries: maxDeferred,
		OnChange: func([]deferredEntry) {
			select {
			case v.wake <- struct{}{}:
			default:
			}
		}})
	return v
}

// InvalidatePeers drops the metadata under prefix on all other members. It returns the number of
// entries dropped and the names of the members that did not confirm. Those apply the invalidation
// when they reconnect, if they do so within an hour.
func (v *Invalidator) InvalidatePeers(ctx context.Context, b objstore.Bucket, prefix string) (total int, deferred []string, err error) {
	var others, missed []string
	members := v.members()
	for _, m := range members {
		if m.ID != v.endpoint.Self() {
			others = append(others, m.ID)
		}
	}
	req := invalidation{b, prefix}
	counts, failures := invalidateMethod.Gather(ctx, v.endpoint, others, req)
	for _, m := range members {
		if total += counts[m.ID]; failures[m.ID] != nil {
			missed, deferred = append(missed, m.ID), append(deferred, m.Name)
		}
	}
	if len(missed) == 0 {
		return total, nil, nil
	}
	if err := v.deferred.Set(deferredEntry{Key: req, Value: missed, Version: time.Now().UnixNano(), TTL: deferredTTL}); err != nil {
		return total, nil, fmt.Errorf("%w, and too many refreshes are deferred", failures[missed[0]])
	}
	v.log.Warn("refresh deferred for unreachable members", "bucket", b.Name, "prefix", prefix, "members", len(missed), "error", failures[missed[0]])
	return total, deferred, ctx.Err()
}

// Run applies the invalidations that this member missed until ctx is done.
func (v *Invalidator) Run(ctx context.Context) error {
	var replication sync.WaitGroup
	defer replication.Wait()
	replication.Go(func() { _ = v.deferred.Run(ctx) })
	var applied map[invalidation]int64 // versions
	for {
		select {
		case <-v.wake:
		case <-ctx.Done():
			return nil
		}
		current := make(map[invalidation]int64)
		for _, e := range v.deferred.Entries() {
			current[e.Key] = e.Version
			if e.Live(time.Now()) && applied[e.Key] != e.Version && slices.Contains(e.Value, v.endpoint.Self()) {
				if _, err := v.local(ctx, e.Key.Bucket, e.Key.Prefix); err != nil {
					v.log.Warn("deferred refresh failed", "bucket", e.Key.Bucket.Name, "prefix", e.Key.Prefix, "error", err)
				}
			}
		}
		applied = current
	}
}
