package lease

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

// SQLite changes its locks four times for each query. A mount that is alone and keeps changing a lease therefore takes
// a spare hold of the whole file, within which the changes need no request. A mount that finds a spare hold in its way
// marks it as wanted, and waits until the holder has reduced it to the ranges in use.
const (
	// A burst is a series of burstLength changes, each within burstGap of the one before.
	burstLength = 6
	burstGap    = 500 * time.Millisecond
	// spareCheck is how often the holder of a spare hold looks whether that is wanted.
	spareCheck = burstGap / 2
	// maxSpareWait bounds the wait for a holder that may have been lost.
	maxSpareWait = 5 * time.Second
	// sharedTime is how long a mount takes no spare hold after another has wanted one.
	sharedTime = renewal
)

// A burst tracks the changes of a lease. It is guarded by Lease.turn.
type burst struct {
	length    int
	last      time.Time
	wantedAt  time.Time // when another mount last wanted the spare hold
	isSpare   bool      // the mount's last write was a spare hold
	isWatched bool
}

func (b *burst) isUnderWay() bool {
	return b.length >= burstLength && time.Since(b.last) < burstGap && time.Since(b.wantedAt) > sharedTime
}

// NoteUse counts a change that the caller is about to make. Only a lease whose changes are counted gets a spare hold.
func (l *Lease) NoteUse() {
	if time.Since(l.burst.last) >= burstGap {
		l.burst.length = 0
	}
	l.burst.length++
	l.burst.last = time.Now()
}

// EndBurst reduces a spare hold to the ranges in use.
func (l *Lease) EndBurst(ctx context.Context) error {
	l.burst.length = 0
	if !l.burst.isSpare {
		return nil
	}
	return l.write(ctx, l.held)
}

func isExclusive(r Range) bool { return r.Exclusive }

// hasSpareFor reports whether the origin certainly has a spare hold that includes ranges.
func (l *Lease) hasSpareFor(ranges []Range) bool {
	own := l.record[l.table.cfg.Holder]
	isValid := l.burst.isSpare && own.Spare && !own.Wanted && l.isCertain()
	return isValid && (slices.Contains(own.Ranges, Whole) || !slices.ContainsFunc(ranges, isExclusive))
}

// holdFor returns the hold to write for ranges, beside the holds of others.
func (l *Lease) holdFor(ranges []Range, others record, expires int64) hold {
	if len(others) > 0 || !l.burst.isUnderWay() {
		return hold{Ranges: ranges, Expires: expires}
	}
	if !l.burst.isWatched {
		l.burst.isWatched = true
		l.table.releases.Go(l.watchSpare)
	}
	all := Range{End: Whole.End, Exclusive: slices.ContainsFunc(ranges, isExclusive)}
	return hold{Ranges: []Range{all}, Expires: expires, Spare: true}
}

// noteOthers ends the burst if l.record shows that another mount has or wants the lease.
func (l *Lease) noteOthers() {
	for holder, h := range l.record {
		if holder != l.table.cfg.Holder {
			l.burst.length = 0
		} else if h.Wanted {
			l.burst.wantedAt = time.Now()
		}
	}
}

// watchSpare reduces the spare hold once the burst has ended.
func (l *Lease) watchSpare() {
	t := l.table
	for isWatched := true; isWatched && backoff.Sleep(t.ctx, spareCheck) == nil; {
		ctx, cancel := context.WithTimeout(t.ctx, renewal)        // other calls are waiting for their turn
		_ = t.With(ctx, l.key, func(current *Lease) (err error) { // the next pass repeats it
			if current.burst.isUnderWay() {
				err = current.load(ctx)
			}
			if !current.burst.isUnderWay() || !current.hasSpareFor(nil) {
				err = current.EndBurst(ctx)
			}
			isWatched = current.burst.isSpare
			current.burst.isWatched = isWatched
			return err
		})
		cancel()
	}
}

// despiteSpare calls try until its result is not a conflict with a spare hold. try must leave a fresh l.record.
func (l *Lease) despiteSpare(ctx context.Context, try func() error) error {
	for start := time.Now(); ; {
		err := try()
		conflict, isConflict := errors.AsType[*Conflict](err)
		if !isConflict || !l.record[conflict.Holder].Spare || time.Since(start) > maxSpareWait {
			return err
		}
		if h := l.record[conflict.Holder]; !h.Wanted {
			h.Wanted = true
			next := maps.Clone(l.record)
			next[conflict.Holder] = h
			_ = l.swap(ctx, next) // otherwise the next pass repeats it, or the burst ends by itself
		}
		if err := backoff.Sleep(ctx, spareCheck/2); err != nil {
			return err
		}
		l.isStale = true
	}
}
