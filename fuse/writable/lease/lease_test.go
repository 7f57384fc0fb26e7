package lease_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/lease"
	"github.com/shardwell/shardwell/objstore"
)

const (
	key       = "lease"
	roundTrip = 30 * time.Millisecond
)

// A bucket has one object, whose version is its content. Like MinIO, it checks the version of a deletion separately,
// and ignores that of a write if the object is missing.
type bucket struct {
	mu           sync.Mutex
	rng          *rand.Rand
	content      string
	requests     int
	lostReplies  int // in a hundred
	deniesDelete bool
	writes       int
	// isLimited allows one change a second, as GCS and R2 do.
	isLimited bool
	changedAt time.Time
}

func (b *bucket) request(serve func()) {
	b.mu.Lock()
	delay := time.Duration(b.rng.Int64N(int64(roundTrip)))
	b.mu.Unlock()
	time.Sleep(delay)
	b.mu.Lock()
	b.requests++
	serve()
	b.mu.Unlock()
	time.Sleep(roundTrip - delay)
}

func (b *bucket) LoadLease(context.Context, string) (data []byte, version string, err error) {
	b.request(func() { version = b.content })
	if version == "" {
		err = objstore.ErrNotExist
	}
	return []byte(version), version, err
}

func (b *bucket) SwapLease(ctx context.Context, _ string, data []byte, previous string) (version string, err error) {
	err = objstore.Repeat(ctx, time.Minute, func() (err error) {
		version, err = b.swap(data, previous)
		return err
	})
	return version, err
}

func (b *bucket) swap(data []byte, previous string) (_ string, err error) {
	if len(data) == 0 && b.deniesDelete {
		return "", objstore.ErrPermission
	}
	b.request(func() {
		b.writes++
		switch {
		case b.isLimited && time.Since(b.changedAt) < time.Second:
			err = objstore.ErrThrottled
			return
		case b.content != previous && b.content != "":
			err = objstore.ErrChanged
			return
		}
		b.changedAt = time.Now()
		if len(data) > 0 {
			b.content = string(data)
			if b.rng.IntN(100) < b.lostReplies {
				err = objstore.ErrChanged
			}
		}
	})
	if err == nil && len(data) == 0 {
		b.request(func() { b.content = "" })
	}
	return string(data), err
}

// A mount uses one lease. saved counts the keys that its next process would take over.
type mount struct {
	*lease.Table
	saved atomic.Int64
	stop  func() // ends the renewals
}

func (b *bucket) mount(t *testing.T, holder string) *mount {
	m := new(mount)
	m.Table = lease.NewTable(lease.Config{
		Holder: holder,
		Store:  func() (objstore.Leases, error) { return b, nil },
		Now:    func(context.Context) (time.Time, error) { return time.Now(), nil },
		Remember: func(string) (func(), error) {
			m.saved.Add(1)
			return func() { m.saved.Add(-1) }, nil
		},
	})
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { m.Run(ctx) })
	m.stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(func() {
		m.stop()
		m.Close()
	})
	return m
}

func (m *mount) hold(r lease.Range) error {
	ctx := context.Background()
	return m.With(ctx, key, func(l *lease.Lease) error {
		l.NoteUse()
		return l.Hold(ctx, []lease.Range{r})
	})
}

func (m *mount) await(r lease.Range) error {
	for attempts := 0; ; attempts++ {
		err := m.hold(r)
		if !isConflict(err) {
			return err
		}
		time.Sleep(lease.Pause(attempts))
	}
}

func (m *mount) release() error {
	ctx := context.Background()
	return m.With(ctx, key, func(l *lease.Lease) error {
		l.NoteUse()
		return l.Reduce(ctx, nil)
	})
}

func isConflict(err error) bool {
	_, ok := errors.AsType[*lease.Conflict](err)
	return ok
}

// The rule: no two mounts hold conflicting ranges at once, and the last one leaves nothing behind.
func TestRandomHoldsNeverConflict(t *testing.T) {
	for seed := range uint64(30) {
		synctest.Test(t, func(t *testing.T) {
			b := &bucket{rng: rand.New(rand.NewPCG(seed, 0)), lostReplies: 10}
			var mu sync.Mutex
			held := make(map[int]lease.Range)
			var all sync.WaitGroup
			var mounts []*mount
			for i := range 6 {
				m := b.mount(t, fmt.Sprint(i))
				mounts = append(mounts, m)
				rng := rand.New(rand.NewPCG(seed, uint64(i+1)))
				all.Go(func() {
					for range 20 {
						start := rng.Uint64N(4)
						choices := []lease.Range{lease.Whole, {End: lease.Whole.End}, {start, start + 1, true}}
						want := choices[rng.IntN(len(choices))]
						err := m.await(want)
						mu.Lock()
						for other, r := range held {
							if r.Conflicts(want) {
								t.Errorf("seed %d: mount %d got %v while %d holds %v", seed, i, want, other, r)
							}
						}
						held[i] = want
						mu.Unlock()
						time.Sleep([]time.Duration{0, roundTrip, 2 * lease.Lifetime}[rng.IntN(3)])
						mu.Lock()
						delete(held, i)
						mu.Unlock()
						if err := errors.Join(err, m.release()); err != nil {
							t.Errorf("seed %d: mount %d: %v", seed, i, err)
						}
					}
				})
			}
			all.Wait()
			time.Sleep(lease.Lifetime / 4)
			b.mu.Lock()
			defer b.mu.Unlock()
			for i, m := range mounts {
				if m.saved.Load() != 0 || b.content != "" {
					t.Errorf("seed %d: mount %d remembers %d keys, and the bucket has %q", seed, i, m.saved.Load(), b.content)
				}
			}
		})
	}
}

func TestExpiredHoldIsLostOnlyToARival(t *testing.T) {
	for _, hasRival := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			b := &bucket{rng: rand.New(rand.NewPCG(1, 0))}
			frozen := b.mount(t, "frozen")
			frozen.stop()
			start := time.Now()
			err := frozen.hold(lease.Whole)
			if hasRival {
				rival := b.mount(t, "rival")
				err = errors.Join(err, rival.await(lease.Whole), rival.release())
				if took := time.Since(start); took < lease.Lifetime || took > time.Minute {
					t.Errorf("the rival has waited for %v", took)
				}
			}
			time.Sleep(2 * lease.Lifetime)
			if err != nil || !frozen.Doubts(key) {
				t.Fatalf("error %v; in doubt: %t", err, frozen.Doubts(key))
			}
			err = frozen.With(t.Context(), key, func(l *lease.Lease) error { return l.Verify(t.Context()) })
			if errors.Is(err, lease.ErrLost) != hasRival || errors.Is(frozen.release(), lease.ErrLost) != hasRival {
				t.Errorf("with a rival: %t; Verify returns %v", hasRival, err)
			}
		})
	}
}

func TestNextProcessKeepsOrRemovesAHold(t *testing.T) {
	for _, needed := range [][]lease.Range{{lease.Whole}, nil} {
		synctest.Test(t, func(t *testing.T) {
			b := &bucket{rng: rand.New(rand.NewPCG(1, 0))}
			first := b.mount(t, "mount")
			if err := first.hold(lease.Whole); err != nil {
				t.Fatal(err)
			}
			first.stop()
			b.mount(t, "mount").Restore(key, needed, func() {})
			time.Sleep(lease.Lifetime / 4 * time.Duration(1+7*len(needed)))
			if err := b.mount(t, "rival").hold(lease.Whole); isConflict(err) != (needed != nil) {
				t.Errorf("after a restart that needs %v, a rival gets %v", needed, err)
			}
		})
	}
}

func TestReleaseNeedsNoPermissionToDelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &bucket{rng: rand.New(rand.NewPCG(1, 0)), deniesDelete: true}
		first := b.mount(t, "first")
		if err := errors.Join(first.hold(lease.Whole), first.release(), b.mount(t, "second").hold(lease.Whole)); err != nil {
			t.Error(err)
		}
	})
}

// HDF5 takes a shared lock without waiting, on every node of a job at once.
func TestManyReadersAllSucceed(t *testing.T) {
	for _, readers := range []int{64, 256} {
		synctest.Test(t, func(t *testing.T) {
			b := &bucket{rng: rand.New(rand.NewPCG(1, 0))}
			start := time.Now()
			var all sync.WaitGroup
			for i := range readers {
				m := b.mount(t, fmt.Sprint(i))
				all.Go(func() {
					if err := errors.Join(m.hold(lease.Range{End: lease.Whole.End}), m.release()); err != nil {
						t.Error(err)
					}
				})
			}
			all.Wait()
			b.mu.Lock()
			defer b.mu.Unlock()
			t.Logf("%d readers took %v and %d requests", readers, time.Since(start), b.requests)
		})
	}
}

func TestWaitersOutlastARateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &bucket{rng: rand.New(rand.NewPCG(1, 0)), isLimited: true}
		var all sync.WaitGroup
		for i := range 48 {
			m := b.mount(t, fmt.Sprint(i))
			all.Go(func() {
				if err := errors.Join(m.await(lease.Whole), m.release()); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
	})
}

// The rule: a mount that keeps changing its ranges makes few writes. No other mount ever gets a range that it uses, or
// is refused one that it does not.
func TestBurstIsCheapAndInvisible(t *testing.T) {
	for seed := range uint64(30) {
		synctest.Test(t, func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			b := &bucket{rng: rand.New(rand.NewPCG(seed, 0))}
			busy, other := b.mount(t, "busy"), b.mount(t, "other")
			random := func() lease.Range {
				start := rng.Uint64N(3)
				return lease.Range{Start: start, End: start, Exclusive: rng.IntN(2) == 0}
			}
			var used lease.Range
			for range 200 {
				used = random()
				if err := errors.Join(busy.release(), busy.hold(used)); err != nil {
					t.Fatal(err)
				}
				time.Sleep(10 * time.Millisecond)
			}
			b.mu.Lock()
			writes := b.writes
			b.mu.Unlock()
			wanted := random()
			done := make(chan error, 1)
			go func() { done <- other.hold(wanted) }()
			for len(done) == 0 { // the burst goes on
				_ = busy.hold(used) // it has that range already
				time.Sleep(10 * time.Millisecond)
			}
			if err := <-done; isConflict(err) != used.Conflicts(wanted) || writes > 10 {
				t.Errorf("seed %d: after %d writes, %v beside %v gets %v", seed, writes, wanted, used, err)
			}
		})
	}
}
