package namespace

import (
	"context"
	"time"
)

// Metadata is valid until the first of these events. None of them depends on a file's name or size, or on the caller.
//
//   - Its TTL ends.
//   - A new mount or Pod starts; see [Namespace.BeginJob].
//   - A writable mount of the cluster changes the name; see [Notices].
//   - The mount shows a later change of any name; see changes.go.

// Notices reports the changes that the writable mounts of a cluster have made in a bucket. It is safe for concurrent
// use.
type Notices interface {
	// IsCurrent reports whether Changed is up to date, or as up to date as it can get. It does not block.
	IsCurrent() bool
	// Update waits briefly for the latest changes.
	Update(context.Context)
	// Changed returns when a name in the directory dir last changed, or the zero time. dir is empty or ends in a slash.
	// The empty name stands for the directory's listing.
	Changed(dir, name string) time.Time
}

// noNotices is for mounts that rely on their TTL alone.
type noNotices struct{}

func (noNotices) IsCurrent() bool                  { return true }
func (noNotices) Update(context.Context)           {}
func (noNotices) Changed(string, string) time.Time { return time.Time{} }

// BeginJob tells the namespace that a new mount or Pod starts to use it. In [ModeAuto], all earlier metadata expires,
// so that a Pod finds the model that was saved before its start. Only a listing of more than one page stays valid.
// BeginJob sends no request, takes up to [dirlog.TimeResolution], and fails only if ctx is done.
func (ns *Namespace) BeginJob(ctx context.Context) error {
	s := ns.src
	if !s.changes.enabled || s.Consistency.Mode != ModeAuto {
		return nil
	}
	began := s.Store.RoundUp(time.Now())
	for last := s.began.Load(); last.Before(began) && !s.began.CompareAndSwap(last, &began); {
		last = s.began.Load()
	}
	return sleepUntil(ctx, began) // until then, even a new response would be too old
}

// floor returns the earliest verification time that the last call of BeginJob and the notices allow for a name in the
// directory dir, or for its listing if name is empty.
func (s *source) floor(dir, name string) time.Time {
	return later(*s.began.Load(), s.Notices.Changed(dir, name))
}

// expires reports whether the mount's metadata can become outdated and has a TTL.
func (s *source) expires() bool {
	return s.maxAge.file != Forever && !s.Snapshot && !s.Bucket.Traits().Commits
}

// validFor returns how long metadata that was verified at the given time stays valid, unless a notice concerns it. The
// result is negative if it has expired.
func (s *source) validFor(verified time.Time, maxAge time.Duration) time.Duration {
	if verified.Before(s.changes.current().at) || verified.Before(*s.began.Load()) {
		return -1
	}
	return remaining(verified, maxAge)
}

// listingFloor returns the earliest time of a listing of d that a new pass may use, apart from the watermark.
func (s *source) listingFloor(d *directory) time.Time {
	floor := s.Notices.Changed(d.log.Prefix, "")
	if counts := d.log.Counts(); counts.Files+counts.Dirs <= pageNames {
		floor = later(floor, *s.began.Load())
	}
	if listed := d.listedAt(); !listed.IsZero() && remaining(listed, s.maxAge.entry) < 0 {
		floor = later(floor, listed.Add(1))
	}
	return floor
}
