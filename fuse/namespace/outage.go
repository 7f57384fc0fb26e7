package namespace

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// staleTTL is how long callers may cache an expired entry during an outage. It is also the pause
	// before a caller that is waiting for one checks again.
	staleTTL = time.Second
	// fallbackGrace is ample for Metadata to find a stale response.
	fallbackGrace = 20 * time.Millisecond
)

// IsTransient reports whether err means that the origin gave no definite response.
func IsTransient(err error) bool {
	endedByNode := errors.Is(err, context.Canceled) || errors.Is(err, budget.ErrExhausted)
	if err == nil || endedByNode {
		return false
	}
	return errors.Is(err, context.DeadlineExceeded) || !objstore.IsPermanent(err)
}

func (s *source) originDown() bool { return objstore.IsDown(s.Origin) }

// wasValidAtOutage reports whether metadata that was verified at the given time is valid on a clock that stands still
// during outages, or is pinned. It describes a name in the directory dir, or the listing of dir if name is empty.
func (s *source) wasValidAtOutage(verified time.Time, dir, name string) bool {
	if !s.expires() {
		return true
	}
	changed := s.Notices.Changed(dir, name)
	wasChanged := verified.Before(changed) && s.Origin.Uptime(changed) > 0 // a later change has probably failed
	return (!wasChanged && s.Origin.Uptime(verified) <= s.maxAge.file) || s.Pinned(dir+name)
}

// usableInOutage reports whether the mount may serve what it has recorded about a name or listing while the origin is
// down. See wasValidAtOutage for the arguments.
func (s *source) usableInOutage(verified time.Time, dir, name string) bool {
	return s.maxAge.serveStale && remaining(verified, s.MaxStale) >= 0 && s.wasValidAtOutage(verified, dir, name)
}

// listingUsableInOutage is like usableInOutage for a listing of d with the given time.
func (s *source) listingUsableInOutage(d *directory, listed time.Time) bool {
	return s.usableInOutage(listed, d.log.Prefix, "")
}

// resultUsableInOutage is like usableInOutage for an expired result. A name that was missing may have
// been created since, so that result is never used.
func (s *source) resultUsableInOutage(r result) bool {
	if r.missing() {
		return false
	}
	verified := r.dir.VerifiedNoEarlierThan(r.index)
	v := r.view()
	if v.Kind == tree.Dir { // it stays visible until the origin confirms its deletion
		return s.maxAge.serveStale && remaining(verified, s.MaxStale) >= 0
	}
	return s.usableInOutage(verified, r.dir.Prefix, string(v.Name))
}

// An outageWatch asks for a probe of the origin just before used metadata expires without a renewal. A node that sends
// no request would otherwise notice an outage too late to keep that metadata. It watches only two records.
type outageWatch struct {
	first, last ref // of the uses since the last probe
	probedAt    time.Time
}

func (w *outageWatch) add(r ref) {
	w.first = cmp.Or(w.first, r)
	w.last = r
}

// needsProbe reports whether to probe the origin now.
func (w *outageWatch) needsProbe(ttl time.Duration) bool {
	isDue := func(r ref) bool { return time.Since(r.dir.Verified(r.index)) >= ttl*7/8 }
	if w.first.dir == nil || !isDue(w.first) || time.Since(w.probedAt) < ttl/4 {
		return false
	}
	w.probedAt = time.Now()
	w.first = w.last
	if isDue(w.last) {
		w.first = ref{}
	}
	return true
}

// withFallback returns the result of revalidate, or false if the origin is down and usable then
// returns true. The caller must then serve its expired entry.
func (s *source) withFallback(ctx context.Context, usable func(context.Context) bool,
	revalidate func(context.Context) (result, error)) (fresh result, ok bool, err error) {
	if s.originDown() && usable(ctx) {
		s.Origin.CountStale()
		return result{}, false, nil
	}
	fellBack := objstore.UntilOutage(ctx, s.Origin, usable, func(ctx context.Context) {
		fresh, err = revalidate(ctx)
		for awaitsVerdict(ctx, err) {
			fresh, err = revalidate(ctx)
		}
	})
	if fellBack && err != nil {
		s.Origin.CountStale()
		return result{}, false, nil
	}
	return fresh, true, err
}

// awaitsVerdict reports whether to retry after err, and if so pauses first. Metadata returns some errors, such as those
// of a credential helper, before it knows whether they are an outage.
func awaitsVerdict(ctx context.Context, err error) bool {
	return errors.Is(err, objstore.ErrNoVerdict) && backoff.Sleep(ctx, staleTTL) == nil
}

// cancelIfDown cancels an optional request if the origin is, or turns out to be, down and the mount
// accepts stale metadata.
func (s *source) cancelIfDown(ctx context.Context, cancel context.CancelCauseFunc) {
	if !s.acceptsStale() {
		return
	}
	s.tasks.Go(func() {
		if s.Origin.AwaitOutage(ctx) && backoff.Sleep(ctx, fallbackGrace) == nil {
			cancel(errOriginDown)
		}
	})
}

var errOriginDown = objstore.Unavailable(errors.New("it is down"))
