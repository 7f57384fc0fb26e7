package namespace

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// A writer updates its data and then its index. A program that has seen the new index must not get the old data, so
// a mount keeps a watermark: a time by which all changes that it has shown had happened. Metadata that was verified
// before the watermark has expired.
//
// A change is handled in two steps. When a response arrives, the change is recorded in the history of its directory,
// which costs nothing. Just before the first answer that shows it, the change is revealed, which raises the watermark.
const (
	// maxKernelTTL is how long the kernel may cache an entry. Its entries cannot be expired while it waits for an
	// answer, so the answer that reveals a change waits until they have timed out.
	maxKernelTTL = 250 * time.Millisecond
	// quietRatio limits the kernel's TTL, and hence that wait, to this fraction of the time since the last change.
	quietRatio = 100
	// minKernelTTL is the longest tick of the kernel's clock.
	minKernelTTL = 10 * time.Millisecond
	// maxClockSkew is assumed for an origin that does not report its time, such as a file server.
	maxClockSkew = time.Minute
	// A mount reports that the bucket keeps changing after minRepeats changes that are at most repeatGap apart.
	minRepeats = 3
	repeatGap  = 5 * time.Minute
)

// A watermark is immutable. Its times are on this machine's clock.
type watermark struct {
	// exact is a time by which all changes that were shown had happened. at is that time rounded up to the resolution
	// of verification times, so it can lie in the future. Until then, even a new record has expired.
	exact, at time.Time
	// newest is the record of the latest change. The record already reflects that change, so it is valid if it was
	// verified after the time in the field others, by which all other changes had happened. Without this exception, a
	// polled file would expire itself at every poll.
	newest ref
	others time.Time

	// lastWrite is the value of at when a change last showed that a writer is active. Changes that were written before
	// then do not advance it. One listing would find all of those, so they are no reason to avoid a listing.
	lastWrite time.Time

	raised  time.Time     // when a recent change was last revealed, or else when the mount began
	settles time.Time     // by then, the kernel has no entry from before this watermark
	key     string        // of that change
	repeats int           // see minRepeats
	gap     time.Duration // the usual time between changes; those of one update count as one
}

// floor returns the earliest verification time at which a record is valid.
func (w *watermark) floor(r ref) time.Time {
	if r == w.newest {
		return w.others
	}
	return w.at
}

// oldestResponse returns the earliest time of a response that may be used now. Once a record can be valid, that is only
// a response which makes it so.
func (w *watermark) oldestResponse() time.Time {
	if time.Now().Before(w.at) {
		return w.exact
	}
	return w.at
}

// sharesTick reports whether a response with the given time is new enough, although its record cannot show that.
func (w *watermark) sharesTick(response time.Time) bool {
	return !response.Before(w.exact) && response.Before(w.at)
}

// mayRiseSoon reports whether changes arrive regularly and the next is due: the last one is between half and twice the
// usual interval old.
func (w *watermark) mayRiseSoon() bool {
	elapsed := time.Since(w.raised)
	return w.repeats >= minRepeats && elapsed > w.gap/2 && max(elapsed, time.Since(w.lastWrite)) < 2*w.gap
}

// kernelTTL returns how long the kernel may cache an entry that it gets now.
func (w *watermark) kernelTTL() time.Duration {
	ttl := min(maxKernelTTL, time.Since(w.raised)/quietRatio)
	if ttl < minKernelTTL {
		return 0
	}
	return ttl
}

// A changeTracker holds the watermark of a mount. It is safe for concurrent use.
type changeTracker struct {
	enabled bool
	clock   atomic.Pointer[objstore.Clock] // nil until the origin has reported its time

	mu   sync.Mutex // held to replace mark
	mark atomic.Pointer[watermark]
}

func newChangeTracker(cfg Config) *changeTracker {
	wanted := cfg.Consistency.Mode == ModeAuto || cfg.Consistency.Mode == ModeOpen
	c := &changeTracker{enabled: wanted && !cfg.Snapshot && !cfg.Bucket.Traits().Commits}
	now := time.Now()
	mark := &watermark{raised: now}
	if c.enabled {
		at := now.Add(-cfg.Consistency.policy().entry - dirlog.TimeResolution) // older metadata has expired anyway
		// A previous process may have shown any change that it recorded.
		if cfg.Store.Records() > 0 {
			at = later(at, cfg.Store.LastChange(now))
			mark.settles = now.Add(maxKernelTTL)
		}
		mark.at = cfg.Store.RoundUp(at)
	}
	mark.exact = mark.at
	mark.lastWrite = mark.at
	mark.others = mark.at
	c.mark.Store(mark)
	return c
}

func (c *changeTracker) current() *watermark { return c.mark.Load() }

func (c *changeTracker) setClock(clock objstore.Clock) {
	if !clock.Now().IsZero() {
		c.clock.Store(&clock)
	}
}

// writtenBy converts the modification time of an object to a local time by which the object existed.
func (c *changeTracker) writtenBy(modTime time.Time) time.Time {
	now := time.Now()
	if modTime.IsZero() {
		return now
	}
	originNow := now.Add(-maxClockSkew)
	if clock := c.clock.Load(); clock != nil {
		originNow = clock.Now()
	}
	age := originNow.Sub(modTime.Add(time.Second)) // origins round down to whole seconds
	return now.Add(-max(0, age))
}

// limitTTL returns how long the kernel may cache a record that is valid for ttl.
func (c *changeTracker) limitTTL(r ref, ttl time.Duration) time.Duration {
	if !c.enabled || ttl == 0 {
		return ttl
	}
	mark := c.current()
	if r.dir.Verified(r.index).Before(mark.floor(r)) { // it may have risen since the lookup
		return 0
	}
	return min(ttl, mark.kernelTTL())
}

// raise moves the watermark to cover changes, and returns the watermark. by is their time, rounded up. If there is just
// one change, the argument only is its record. Their key is empty if they are older than all valid metadata.
func (c *changeTracker) raise(changes hiddenChanges, by time.Time, only ref) *watermark {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.current()
	mark := *old
	mark.exact = later(old.exact, changes.by)
	switch {
	case !by.After(old.others), only == old.newest && only.dir != nil:
		c.mark.Store(&mark)
		return &mark
	case !by.After(old.at):
		mark.others = by
	default:
		mark.at = by
		mark.newest = only
		mark.others = old.at
		if only.dir == nil {
			mark.others = by
		}
	}
	if !changes.written.Before(old.lastWrite) {
		mark.lastWrite = mark.at
	}
	if changes.key != "" {
		now := time.Now()
		if ttl := old.kernelTTL(); ttl > 0 {
			mark.settles = later(old.settles, now.Add(ttl+replyGrace))
		}
		mark.gap = max(now.Sub(old.raised), old.gap*3/4)
		if now.Sub(old.raised) > repeatGap {
			mark.repeats = 0
			mark.gap = 0
		}
		mark.repeats++
		mark.raised = now
		mark.key = changes.key
	}
	c.mark.Store(&mark)
	return &mark
}

// changingKey returns the key of the latest change if programs keep seeing changes, or else "".
func (c *changeTracker) changingKey() string {
	mark := c.current()
	if mark.repeats < minRepeats || time.Since(mark.raised) > repeatGap {
		return ""
	}
	return mark.key
}

// A history describes the changes in one directory. It is guarded by directory.mu.
type history struct {
	// allKnown is set if the directory has been listed, so that a new name is a change.
	allKnown bool
	// late holds the records whose responses were older than the watermark when they arrived.
	late bitset
	// hidden describes the changes that no program has seen yet. It is nil if there are none.
	hidden *hiddenChanges
	// samples holds the new files that may be samples, in the order of their records. They are not in hidden.
	samples []*sampleBatch

	changed  time.Time // all recorded changes had happened by then
	revealed time.Time // the watermark that the last revealed changes required
}

// hiddenChanges are recorded but not revealed. Only records from the index first on count.
type hiddenChanges struct {
	records    bitset
	count      int
	first      uint32
	last       uint32    // index of the last of the records
	removalEnd uint32    // index after the last record of a removal, which may have been reclaimed since
	key        string    // of the last record
	by         time.Time // all the changes had happened by then
	written    time.Time // an estimate of the last one's time, which affects only the choice of requests
}

func (h *history) hides(index uint32) bool {
	return h.hidden != nil && index >= h.hidden.first && h.hidden.records.has(index)
}

func (h *history) hidesRemoval() bool { return h.hidden != nil && h.hidden.removalEnd > h.hidden.first }

// hiddenFrom returns h.hidden. If there are no hidden changes, they start at index.
func (h *history) hiddenFrom(index uint32) *hiddenChanges {
	if h.hidden == nil {
		h.hidden = &hiddenChanges{first: index}
	}
	return h.hidden
}

// addChange adds the record at index to changes, as one that had happened by the given time. d.mu must be held.
func (s *source) addChange(d *directory, changes *hiddenChanges, index uint32, name string, by time.Time) {
	s.Store.NoteChange(by)
	d.history.changed = later(d.history.changed, by)
	changes.records.set(index)
	changes.count++
	changes.last = index
	changes.key = d.log.Prefix + name
	changes.by = later(changes.by, by)
	var modTime time.Time
	if v := d.log.View(index, false); v.Kind == tree.File && v.ModTime != 0 {
		modTime = time.Unix(0, v.ModTime)
	}
	changes.written = later(changes.written, s.changes.writtenBy(modTime))
}

// hides reports whether the result of a lookup in d may show a change that is not revealed yet.
func (s *source) hides(d *directory, r result) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r.missing() {
		return d.history.hidesRemoval()
	}
	return s.hidesRecord(d, r.index)
}

// hidesRecord reports whether a record must be revealed before a listing or lookup shows it. d.mu must be held.
func (s *source) hidesRecord(d *directory, index uint32) bool {
	return d.history.hides(index) || (d.history.batchOf(index) != nil && !s.samples.isSample(ref{d.log, index}))
}

// remove is like [dirlog.Dir.Remove], but also records the change. d.mu must be held.
func (s *source) remove(d *directory, name string, at time.Time, gen dirlog.Generation) error {
	index := d.log.Len()
	err := d.log.Remove(name, at, gen)
	if d.log.Len() > index && s.changes.enabled {
		s.addChange(d, d.history.hiddenFrom(index), index, name, time.Now())
		d.history.hidden.removalEnd = index + 1
	}
	return err
}

// reveal must be called before a program gets the result of a lookup in d. It fails only if ctx is done.
func (s *source) reveal(ctx context.Context, d *directory, r result) error {
	switch {
	case !s.hides(d, r):
		return nil
	case !r.missing() && inBatch(r.ref):
		return s.revealBatch(ctx, d, r.index)
	}
	return s.revealAll(ctx, d)
}

// revealAll reveals the changes in d, except for its batches of samples. It fails only if ctx is done.
func (s *source) revealAll(ctx context.Context, d *directory) error {
	d.mu.Lock()
	var changes hiddenChanges
	if d.history.hidden != nil {
		changes = *d.history.hidden
	}
	d.mu.Unlock()
	if changes.count == 0 {
		return nil
	}
	if err := s.raiseAbove(ctx, d, changes); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	switch hidden := d.history.hidden; {
	case hidden == nil:
	case hidden.last == changes.last:
		d.history.hidden = nil
	default:
		hidden.first = max(hidden.first, changes.last+1)
	}
	return nil
}

// raiseAbove raises the watermark above changes in d, and waits until the kernel has no older entry. That takes up to
// about maxKernelTTL. It fails only if ctx is done.
func (s *source) raiseAbove(ctx context.Context, d *directory, changes hiddenChanges) error {
	var only ref
	if changes.count == 1 {
		only = ref{d.log, changes.last}
	}
	if time.Since(changes.by) > s.maxAge.entry {
		changes.key = ""
	}
	by := s.Store.RoundUp(changes.by)
	mark := s.changes.raise(changes, by, only)
	d.mu.Lock()
	d.history.revealed = later(d.history.revealed, by)
	d.mu.Unlock()
	return sleepUntil(ctx, mark.settles)
}

func sleepUntil(ctx context.Context, t time.Time) error {
	if wait := time.Until(t); wait > 0 {
		return backoff.Sleep(ctx, wait)
	}
	return nil
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
