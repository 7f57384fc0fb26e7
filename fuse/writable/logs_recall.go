package writable

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/writable/lease"
	"github.com/shardwell/shardwell/fuse/writable/pattern"
	"github.com/shardwell/shardwell/objstore"
)

// A mount that leaves appends to its timer holds a lease, so that a reader on another mount can recall them. See "Lazy
// appends" in docs/design/writes.md.
const (
	forRecall = "recall" // the purpose of that lease, whose key also names a counter of the Cluster
	// recallPoll is how often the holder reads that counter. It adds to the time of the reader's open.
	recallPoll = 250 * time.Millisecond
	// offerTimeout bounds the wait of a close for the lease. If the origin fails, a recall would fail too.
	offerTimeout = 3 * time.Second
	// maxRecalls is more than the recalls that one hold can miss, and much less than the distance between the counters
	// of two clusters.
	maxRecalls = 1 << 32
)

// recallCount returns the counter with the given name as a position in a lease, or 0 if it is unknown.
func (c *core) recallCount(ctx context.Context, name string) uint64 {
	return c.cfg.Cluster.DirGeneration(ctx, name) & lease.Whole.End
}

// offerRecall precedes a close that leaves appends to the timer.
func (f file) offerRecall(ctx context.Context) {
	if f.isOffered {
		return
	}
	key := f.current().key
	name := objstore.TransientKey(key, forRecall)
	ctx, cancel := context.WithTimeout(ctx, offerTimeout)
	defer cancel()
	count := f.fs.recallCount(ctx, name)
	if count == 0 {
		return
	}
	f.isOffered = true
	err := f.fs.hold(ctx, name, lease.Range{Start: count, End: count})
	f.fs.background.Go(func() { f.fs.serveRecall(f.node, key, count, err == nil) })
}

// serveRecall stores n once its counter differs from count, and then gives up the lease. It also ends after logInterval
// without deferred appends, or without the lease.
func (c *core) serveRecall(n *node, key string, count uint64, isHeld bool) {
	name := objstore.TransientKey(key, forRecall)
	for usedAt := time.Now(); time.Since(usedAt) < logInterval; {
		if backoff.Sleep(c.ctx, recallPoll) != nil {
			return
		}
		s := c.nodes.state(n)
		if isHeld && s.awaitsTimer() {
			usedAt = time.Now()
		}
		if now := c.recallCount(c.ctx, name); s.key != key || (now != 0 && now != count) {
			break
		}
	}
	_ = c.store(n, func(f file) (err error) { // the timer repeats a failed store
		if isHeld && f.current().awaitsTimer() {
			err = f.commit(c.ctx)
		}
		f.isOffered = false
		c.releaseLease(name, 0)
		return err
	})
}

// hasLazyName reports whether a name is lazy on this mount or by default.
func (c *core) hasLazyName(key string) bool {
	return c.cfg.LazyAppends.Match(key) || pattern.Events.Match(key)
}

// recall gives n the appends that other mounts have acknowledged, if its name allows them to leave any to their timers.
func (c *core) recall(ctx context.Context, n *node) error {
	s := c.nodes.state(n)
	if s.local() || s.isUnlinked() || !c.hasLazyName(s.key) {
		return nil
	}
	name := objstore.TransientKey(s.key, forRecall)
	count := c.recallCount(ctx, name)
	earlier := lease.Range{Start: count - min(count, maxRecalls), End: count, Exclusive: true}
	start := time.Now()
	for attempts := 0; count != 0 && time.Since(start) < lease.Lifetime; attempts++ {
		err := c.checkLease(ctx, name, earlier)
		if !isTaken(err) {
			break
		}
		if attempts == 0 {
			c.cfg.Cluster.AdvanceDir(ctx, name)
		}
		_ = backoff.Sleep(ctx, min(lease.Pause(attempts), recallPoll)) // the next request reports the end of ctx
	}
	_, err := c.catchUp(ctx, n)
	return err
}
