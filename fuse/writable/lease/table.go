// Package lease lets mounts exclude each other through small objects at their origin.
//
// A lease lists the mounts that hold it, each with its byte ranges and an expiry time. Every change is a conditional
// write, so the origin decides between mounts that know nothing of each other. A holder renews its entry periodically,
// and the last one deletes the object. A mount that needs the ranges of an expired entry removes that entry, and its
// holder learns of the loss at its next write. See "Leases" in docs/design/writes.md.
//
// What a lease protects, and how the callers on one mount share it, is left to the caller.
package lease

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// Lifetime frees the locks of a lost node within a minute, and outlasts the restart of a daemon.
	Lifetime = 40 * time.Second
	// renewal leaves time for two more attempts before a hold expires.
	renewal = Lifetime / 4
	// clockMargin is the error that two estimates of the origin's clock may have.
	clockMargin = 5 * time.Second
	// abandonedAge is how long a hold that is in nobody's way outlasts its expiry. It covers an outage of the origin.
	abandonedAge = time.Hour
	// tendInterval is how often Run looks for work.
	tendInterval = 2 * time.Second
	// parallelRenewals renews 4,096 leases within the interval at a latency of 100 ms.
	parallelRenewals = 64
)

// Config configures a [Table]. All fields are required.
type Config struct {
	Holder string // identifies the mount, also after a restart
	Store  func() (objstore.Leases, error)
	Now    func(context.Context) (time.Time, error) // reads the origin's clock
	// Remember saves that the origin may have a hold on key, until forget is called. The next process passes the saved
	// keys to [Table.Restore].
	Remember func(key string) (forget func(), err error)
}

// A Table has the leases of one mount. It is safe for concurrent use.
type Table struct {
	cfg Config

	ctx      context.Context // of the releases in the background
	cancel   context.CancelFunc
	releases sync.WaitGroup
	epochs   atomic.Uint64

	mu    sync.Mutex
	byKey map[string]*Lease
}

// NewTable returns an empty table. The caller must close it.
func NewTable(cfg Config) *Table {
	t := &Table{cfg: cfg, byKey: make(map[string]*Lease)}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	return t
}

// With calls do with the lease that has the given key, for its exclusive use. With itself makes no request, and fails
// only if ctx is done first.
func (t *Table) With(ctx context.Context, key string, do func(*Lease) error) error {
	l := t.ref(key)
	defer t.unref(l)
	select {
	case l.turn <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-l.turn }()
	return do(l)
}

func (t *Table) ref(key string) *Lease {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.byKey[key]
	if l == nil {
		l = &Lease{table: t, key: key, turn: make(chan struct{}, 1)}
		t.byKey[key] = l
	}
	l.refs++
	return l
}

func (t *Table) unref(l *Lease) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l.refs--
	l.usedAt = time.Now()
}

// Restore takes over a key that the previous process has saved, with the ranges that are still needed. If there are
// none, Run removes the hold. Restore must precede all other calls for the key.
func (t *Table) Restore(key string, ranges []Range, forget func()) {
	l := t.ref(key)
	defer t.unref(l)
	l.held = ranges
	l.forget = forget
	l.isStale = true
}

// Doubts reports whether key is held, and may have passed to another mount. It does not block.
func (t *Table) Doubts(key string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.byKey[key]
	return l != nil && !l.isCertain()
}

// Run renews the holds, and repeats the changes that have failed, until ctx is done.
func (t *Table) Run(ctx context.Context) {
	var renewals errgroup.Group
	renewals.SetLimit(parallelRenewals)
	defer func() { _ = renewals.Wait() }()        // there are no errors
	for backoff.Sleep(ctx, tendInterval) == nil { // a request that is resent after a restart comes first
		for _, l := range t.idle() {
			renewals.Go(func() error {
				l.tend(ctx)
				return nil
			})
		}
	}
}

// idle returns the leases that nobody is using and that the origin may have. It drops the others once they
// have been unused for a while. Until then, a caller that polls a lease reads it before it tries to write it.
func (t *Table) idle() (leases []*Lease) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, l := range t.byKey {
		switch {
		case l.refs > 0:
		case l.forget != nil:
			leases = append(leases, l)
		case l.loss == nil && time.Since(l.usedAt) > tendInterval:
			delete(t.byKey, key)
		}
	}
	return leases
}

// ReleaseAll gives up every hold, for a mount that ends. What it cannot remove before ctx is done expires.
func (t *Table) ReleaseAll(ctx context.Context) {
	stop := context.AfterFunc(ctx, t.cancel)
	defer stop()
	t.releases.Wait()
	var group errgroup.Group
	group.SetLimit(parallelRenewals)
	for _, l := range t.idle() {
		release := func(l *Lease) error { return errors.Join(l.Reduce(ctx, nil), l.Reduce(ctx, nil)) } // free, delete
		group.Go(func() error { return t.With(ctx, l.key, release) })
	}
	_ = group.Wait()
}

// Close ends the releases in the background, and leaves them to the next process.
func (t *Table) Close() {
	t.cancel()
	t.releases.Wait()
}
