package lease

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
)

// The pause of a mount that keeps losing a race or finding a lease taken grows from minPause, which is less than a
// round trip, to maxPause. A thousand waiting mounts then send a fifth of the reads that S3 allows a prefix.
const (
	minPause = 20 * time.Millisecond
	maxPause = time.Second
)

// trustedAge is how long a mount writes on the basis of a record without reading it again. MinIO ignores the condition
// of a write if the object has been deleted, so an older record could bring back holds that have ended.
const trustedAge = time.Second

// ErrLost reports that another mount has taken over a hold that was not renewed in time.
var ErrLost = errors.New("another node has taken over the lock")

// ErrRemoved is an [ErrLost] for a hold that has vanished before it expired. No mount can have taken it over, so the
// lease has been deleted with its directory.
var ErrRemoved = fmt.Errorf("%w, or removed its directory", ErrLost)

// A Conflict is the error for ranges that another mount holds.
type Conflict struct {
	Range
	Holder string

	closing bool
}

func (c *Conflict) Error() string { return "another node holds the lock" }

// Pause returns how long to wait for another mount after the given number of attempts.
func Pause(attempts int) time.Duration {
	return backoff.Jitter(backoff.Exponential(minPause, maxPause, attempts))
}

// A Lease is one mount's view of a lease. Its methods may be called only within [Table.With].
type Lease struct {
	table *Table
	key   string

	// Guarded by table.mu.
	refs   int
	usedAt time.Time

	writtenAt atomic.Pointer[time.Time] // the start of the last write, if the origin is known to have held

	turn    chan struct{} // semaphore of one; guards the fields below
	held    []Range
	loss    error  // ErrLost or ErrRemoved, until the mount has given up all ranges
	forget  func() // set while the origin may have a hold
	changes uint64 // counts the calls that set held
	ending  bool   // ReleaseAfter was the last of them
	burst   burst

	record  record // as last seen
	version string // of record; "" if there is no object
	epoch   uint64 // 0 until Epoch needs one
	seenAt  time.Time
	isStale bool // record must be loaded before the next write
}

func (l *Lease) isCertain() bool {
	at := l.writtenAt.Load()
	return at != nil && time.Since(*at) < Lifetime-clockMargin
}

// Hold replaces the mount's ranges, which must be sorted. The error is a [*Conflict] if another mount is in the way,
// [ErrLost] if the earlier ranges were lost, or that of the origin. After an error, the mount has its earlier ranges.
func (l *Lease) Hold(ctx context.Context, ranges []Range) error {
	if l.ending { // the caller does not rely on what was about to be released
		l.set(nil)
	}
	if l.loss != nil {
		return l.loss
	}
	if slices.Equal(ranges, l.held) {
		return l.Verify(ctx)
	}
	var err error
	if !l.hasSpareFor(ranges) {
		err = l.despiteSpare(ctx, func() error { return l.write(ctx, ranges) })
	}
	if err == nil {
		l.set(ranges)
	}
	return err
}

// Reduce is like Hold for ranges that are part of the current ones. It takes effect even after an error, because
// [Table.Run] repeats it. A loss is over once the mount has given up all ranges.
func (l *Lease) Reduce(ctx context.Context, ranges []Range) error {
	isUnchanged := len(ranges) > 0 && slices.Equal(ranges, l.held)
	var err error
	switch {
	case l.loss != nil:
		err = l.loss
	case l.forget != nil && !isUnchanged && !l.hasSpareFor(ranges):
		err = l.write(ctx, ranges)
	}
	if l.forget != nil || len(ranges) == 0 {
		l.set(ranges)
	}
	return err
}

func (l *Lease) set(ranges []Range) {
	l.held = ranges
	if len(ranges) == 0 {
		l.loss = nil
	}
	l.ending = false
	l.changes++
}

// ReleaseAfter gives up all ranges in the background, unless the mount takes the lease again first.
func (l *Lease) ReleaseAfter(delay time.Duration) {
	t := l.table
	l.changes++
	l.ending = true
	changes := l.changes
	t.releases.Go(func() {
		if backoff.Sleep(t.ctx, delay) != nil {
			return
		}
		_ = t.With(t.ctx, l.key, func(current *Lease) error { // Run repeats it
			if current != l || l.changes != changes {
				return nil
			}
			return l.Reduce(t.ctx, nil)
		})
	})
}

// Verify returns nil if no other mount can have taken over the mount's ranges. It renews an old hold to find out.
func (l *Lease) Verify(ctx context.Context) error {
	switch {
	case l.loss != nil:
		return l.loss
	case len(l.held) == 0 || l.isCertain():
		return nil
	}
	return l.write(ctx, l.held)
}

// Epoch returns a number that stays the same only while the mount holds the lease and no other changes it. It is 0 if
// the mount holds nothing.
func (l *Lease) Epoch() uint64 {
	if l.epoch == 0 && len(l.held) > 0 {
		l.epoch = l.table.epochs.Add(1)
	}
	return l.epoch
}

// Check returns a [*Conflict] if another mount is in the way of r.
func (l *Lease) Check(ctx context.Context, r Range) error {
	return l.despiteSpare(ctx, func() error { return l.check(ctx, r) })
}

func (l *Lease) check(ctx context.Context, r Range) error {
	err := l.load(ctx)
	if err != nil || len(l.record) == 0 {
		return err
	}
	now, err := l.table.cfg.Now(ctx)
	if err != nil {
		return err
	}
	_, conflict := l.record.others(l.table.cfg.Holder, []Range{r}, now)
	if conflict != nil && !conflict.closing {
		return conflict
	}
	return nil
}

// tend renews a hold that is due, or removes one that is no longer needed.
func (l *Lease) tend(ctx context.Context) {
	at := l.writtenAt.Load()
	if at != nil && time.Since(*at) < renewal {
		return
	}
	_ = l.table.With(ctx, l.key, func(l *Lease) error { // the next pass repeats it
		isJustFreed := len(l.held) == 0 && time.Since(l.seenAt) < 2*trustedAge
		if l.forget == nil || isJustFreed {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, renewal) // other calls are waiting for their turn
		defer cancel()
		return l.write(ctx, l.held)
	})
}

func (l *Lease) load(ctx context.Context) error {
	store, err := l.table.cfg.Store()
	if err != nil {
		return err
	}
	data, version, err := store.LoadLease(ctx, l.key)
	if errors.Is(err, objstore.ErrNotExist) {
		version = ""
	} else if err != nil {
		return err
	}
	if version != l.version {
		l.epoch = 0
	}
	l.see(decode(data), version)
	return nil
}

func (l *Lease) see(r record, version string) {
	l.record = r
	l.version = version
	l.seenAt = time.Now()
	l.isStale = false
	l.noteOthers()
}

// write makes the origin have ranges as the mount's hold. It relies on the record that it saw last, so a lease that
// nobody else uses takes one request.
func (l *Lease) write(ctx context.Context, ranges []Range) error {
	refusals := 0
	slowdowns := 0
	for attempts := 0; ; attempts++ {
		isFresh := l.needsLoad(ranges)
		if isFresh {
			if err := l.load(ctx); err != nil {
				return err
			}
		}
		before := l.version
		err := l.attempt(ctx, ranges)
		mayHaveExpired := err == nil && len(ranges) > 0 && !l.isCertain() // the write has taken that long
		isSlow := mayHaveExpired || objstore.IsSlowdown(err)
		if isSlow && slowdowns < maxSlowdowns {
			slowdowns++
		} else if !isRace(err, isFresh) {
			return err
		}
		l.isStale = true
		if isFresh && before == "" {
			refusals++
		}
		if refusals == maxRefusals {
			return fmt.Errorf("the origin refuses to create %q: %w", l.key, objstore.ErrInvalid)
		}
		if attempts > 0 {
			if err := backoff.Sleep(ctx, Pause(attempts-1)); err != nil {
				return err
			}
		}
	}
}

// needsLoad reports whether the record must be read again before a change to ranges.
func (l *Lease) needsLoad(ranges []Range) bool {
	isOld := l.version != "" && time.Since(l.seenAt) > trustedAge
	return l.isStale || (isOld && !l.mayDelete(ranges))
}

// isRace reports whether a failed attempt may succeed with a newer record. isFresh is set if the record was loaded for
// that attempt.
func isRace(err error, isFresh bool) bool {
	conflict, isConflict := errors.AsType[*Conflict](err)
	mayBeOver := isConflict && (conflict.closing || !isFresh)
	return errors.Is(err, objstore.ErrChanged) || mayBeOver
}

// maxRefusals ends the attempts to create a lease that the origin reports as both missing and present. Even in a race,
// each refusal means that another mount has taken the lease within one round trip.
const maxRefusals = 64

// maxSlowdowns bounds the writes that the origin has asked to slow down for their whole timeout. GCS and R2 take one
// change a second for a name, for which all waiting mounts compete.
const maxSlowdowns = 10

// mayDelete reports whether a change to ranges can simply delete the record, because no other mount may replace it.
func (l *Lease) mayDelete(ranges []Range) bool {
	own := l.record[l.table.cfg.Holder]
	return len(ranges) == 0 && l.isCertain() && slices.Contains(own.Ranges, Whole) && !own.Spare
}

// attempt tries once to replace the mount's hold in l.record.
func (l *Lease) attempt(ctx context.Context, ranges []Range) error {
	_, isListed := l.record[l.table.cfg.Holder]
	isOwnRelease := len(ranges) == 0 && l.isCertain() // whose response was lost
	isEmptyObject := len(l.record) == 0 && l.version != ""
	switch {
	case !isListed && len(l.held) > 0 && !isOwnRelease:
		l.loss = ErrLost
		if l.isCertain() {
			l.loss = ErrRemoved
		}
		l.drop()
		return l.loss
	case l.mayDelete(ranges):
		return l.delete(ctx)
	case len(ranges) == 0 && !isListed && !isEmptyObject:
		l.drop()
		return nil
	}
	return l.rewrite(ctx, ranges)
}

// rewrite stores a record in which ranges are the mount's hold, unless another mount is in the way.
func (l *Lease) rewrite(ctx context.Context, ranges []Range) error {
	holder := l.table.cfg.Holder
	own, isListed := l.record[holder]
	start := time.Now()
	now, err := l.table.cfg.Now(ctx)
	if err != nil {
		return err
	}
	next, conflict := l.record.others(holder, ranges, now)
	if conflict != nil {
		return conflict
	}
	expires := now.Add(Lifetime).UnixNano()
	switch {
	case len(ranges) > 0:
		next[holder] = l.holdFor(ranges, next, expires)
		if err := l.swap(ctx, next); err != nil {
			return err
		}
		l.writtenAt.Store(&start)
		return nil
	case isListed && !own.Closing:
		return l.leave(ctx, next)
	}
	// Many servers cannot make a deletion conditional, so first keep other mounts from joining.
	closing := record{holder: {Ranges: []Range{Whole}, Expires: expires, Closing: true}}
	if err := l.swap(ctx, closing); err != nil {
		return err
	}
	return l.delete(ctx)
}

// leave stores a record with only the holds of other mounts. If that frees the lease, [Table.Run] deletes it once no
// write based on the mount's hold can come.
func (l *Lease) leave(ctx context.Context, others record) error {
	if err := l.swap(ctx, others); err != nil {
		return err
	}
	if len(others) > 0 {
		l.drop()
		return nil
	}
	l.writtenAt.Store(nil)
	l.epoch = 0
	return nil
}

func (l *Lease) delete(ctx context.Context) error {
	err := l.swap(ctx, nil)
	if errors.Is(err, objstore.ErrPermission) { // the credentials may only write
		err = l.swap(ctx, record{})
	}
	if err == nil {
		l.drop()
	}
	return err
}

// swap replaces l.record, or deletes it if next is nil.
func (l *Lease) swap(ctx context.Context, next record) error {
	store, err := l.table.cfg.Store()
	if err == nil && l.forget == nil {
		l.forget, err = l.table.cfg.Remember(l.key)
	}
	if err != nil {
		return err
	}
	var data []byte
	if next != nil {
		data = next.encode()
	}
	version, err := store.SwapLease(ctx, l.key, data, l.version)
	switch {
	case err == nil:
		l.see(next, version)
		l.burst.isSpare = next[l.table.cfg.Holder].Spare
	case !errors.Is(err, objstore.ErrChanged): // it may have succeeded, so Run must write again
		l.isStale = true
		l.writtenAt.Store(nil)
	}
	return err
}

// drop notes that the origin has no hold of the mount.
func (l *Lease) drop() {
	l.burst.isSpare = false
	l.writtenAt.Store(nil)
	l.epoch = 0
	if l.forget != nil {
		l.forget()
		l.forget = nil
	}
}
