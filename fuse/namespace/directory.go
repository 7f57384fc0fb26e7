package namespace

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
)

const (
	// pageNames is the page size of S3.
	pageNames = 1000
	// maxListAhead is how many names a listing may run ahead of its readers, so
	// that peeking at a huge directory does not list all of it.
	maxListAhead = 32 << 10
	// listIdleTimeout ends a listing that has been paused for this long.
	listIdleTimeout = 10 * time.Second
)

var errListingIdle = errors.New("listing has no readers")

// A directory holds the listing state that all readers of a directory share.
type directory struct {
	log    *dirlog.Dir
	time   atomic.Pointer[dirTime] // nil if unknown
	readAt atomic.Int64            // when a program last began to read the directory, in Unix nanoseconds

	received atomic.Int64           // names that the listings for readers have brought
	spans    atomic.Pointer[[]span] // nil if no listing has brought a file

	mu      sync.Mutex // also held to add a record
	listed  time.Time  // time of the last complete listing, or zero
	listing *listing   // that readers use; in progress, or nil
	history history
	demand  [scopeKinds]*demand // nil if there is none
	batch   timeBatch
	times   timeSource
	fetched bitset // see Namespace.SetFetched
}

func newDirectory(log *dirlog.Dir) *directory {
	d := &directory{log: log, listed: log.Listed()}
	d.history.allKnown = !d.listed.IsZero()
	return d
}

// A listing is one pass over the pages of a directory. It is guarded by directory.mu.
type listing struct {
	pages   *tree.Lister
	gen     dirlog.Generation // at the start
	known   uint32            // the directory's Len at the start
	oldest  time.Time         // time of the oldest page
	heldAt  time.Time         // of the oldest page that one of pages.Held came from
	heldGen dirlog.Generation // of that page
	seen    bitset            // records that a page confirmed
	count   int               // names so far
	spans   []span            // so far
	// overDirs holds files that have the name of a known directory, by the
	// directory's index. An unsorted origin may still list the directory, so
	// they are recorded only after the last page.
	overDirs map[uint32]tree.Entry

	cancel     context.CancelFunc
	received   bool          // a page has arrived
	superseded bool          // ended early because its pages predate an invalidation or the watermark
	readPos    uint32        // furthest position read
	waiters    int           // readers blocked on the next page
	bypassed   bool          // readers use the previous listing instead of waiting
	progress   chan struct{} // closed and replaced after each page; closed at the end
	demand     chan struct{} // signals an increase of readPos or waiters
	err        error
}

func newListing(d *dirlog.Dir, rules tree.Rules) *listing {
	return &listing{
		pages:    tree.NewLister(d.Prefix, rules),
		gen:      d.Generation(),
		known:    d.Len(),
		oldest:   time.Now(),
		cancel:   func() {},
		overDirs: make(map[uint32]tree.Entry),
		progress: make(chan struct{}),
		demand:   make(chan struct{}, 1),
	}
}

// blocking reports whether readers must wait for l, which may be nil.
func (l *listing) blocking() bool { return l != nil && !l.bypassed }

func (l *listing) paused() bool { return l.waiters == 0 && l.count > int(l.readPos)+maxListAhead }

// finish ends l unless it has already ended. d.mu must be held.
func (d *directory) finish(l *listing, err error) {
	if d.listing != l {
		return
	}
	l.err, d.listing = err, nil
	l.cancel()
	close(l.progress)
}

func (l *listing) broadcast() {
	close(l.progress)
	l.progress = make(chan struct{})
}

func (l *listing) advance(pos uint32) {
	l.readPos = max(l.readPos, pos)
	select {
	case l.demand <- struct{}{}:
	default:
	}
}

func (d *directory) listedAt() time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.listed
}

// isUnlisted reports whether d has neither a complete listing nor one in progress.
func (d *directory) isUnlisted() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.listed.IsZero() && d.listing == nil
}

func (d *directory) invalidate(namePrefix string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.listed = time.Time{}
	d.time.Store(nil)
	if d.listing != nil {
		d.listing.bypassed = false
	}
	return d.log.Invalidate(namePrefix)
}

type visibility int

const (
	visible   visibility = iota
	hidden               // deleted, internal, or shown at another position
	undecided            // the listing has not reached the name
)

// classify returns the newest record of the name at pos and whether to show it there to a reader of l,
// which may be nil. d.mu must be held.
func (d *directory) classify(l *listing, pos uint32) (uint32, visibility) {
	if d.log.View(pos, false).Replaces {
		return pos, hidden
	}
	current := d.log.Current(pos)
	v := d.log.View(current, false)
	switch {
	case tree.IsInternal(string(v.Name)):
		return current, hidden
	case !l.blocking():
		if v.Deleted {
			return current, hidden
		}
		return current, visible
	case l.seen.has(current) && !v.Deleted:
		return current, visible
	case l.overDirs[current].Kind == tree.File:
	case l.pages.Passed(string(v.Name), tree.File) && l.pages.Passed(string(v.Name), tree.Dir):
		if d.isNewerThan(l, current) && !v.Deleted {
			return current, visible
		}
		return current, hidden
	}
	return current, undecided
}

// isNewerThan reports whether a record was added during l, from a response that may be newer than its pages. d.mu must
// be held.
func (d *directory) isNewerThan(l *listing, index uint32) bool {
	if index < l.known || !d.history.late.has(index) {
		return index >= l.known
	}
	verified := d.log.Verified(index)
	return verified.IsZero() || l.oldest.Sub(verified) < dirlog.TimeResolution
}

// subscribe skips hidden entries at *pos. It returns nil if the reader can
// proceed. Otherwise the reader must wait on the channel and call unsubscribe.
func (d *directory) subscribe(l *listing, pos *uint32) <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	v := hidden
	for *pos = d.log.Seek(*pos); *pos < d.log.Len(); *pos = d.log.Seek(*pos + 1) {
		_, v = d.classify(d.listing, *pos)
		if v != hidden {
			break
		}
	}
	l.advance(*pos)
	if (v == visible && l.err == nil) || l.bypassed {
		return nil
	}
	l.waiters++
	return l.progress
}

func (d *directory) unsubscribe(l *listing) (done bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	l.waiters--
	return d.listing != l, l.err
}

// throttle blocks while l is too far ahead of its readers.
func (d *directory) throttle(ctx context.Context, l *listing) error {
	for {
		d.mu.Lock()
		ahead := l.paused()
		d.mu.Unlock()
		if !ahead {
			return ctx.Err()
		}
		select {
		case <-l.demand:
		case <-time.After(listIdleTimeout):
			return errListingIdle
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// keepETag handles a file listed without an ETag, which a later HEAD supplies. It
// reports whether the current record has the same size and stays, until it expires as usual. Times are
// not compared, because some servers list another one than HEAD returns. d.mu must be held.
func (d *directory) keepETag(l *listing, e tree.Entry) bool {
	index, ok := d.log.Find(e.Name)
	if !ok {
		return false
	}
	v := d.log.View(index, false)
	if v.Kind != tree.File || v.NoETag || v.Size != e.Size {
		return false
	}
	l.seen.set(index)
	return true
}

// complete finishes a listing by deleting the names that it did not contain,
// unless they were verified more recently. d.mu must be held.
func (s *source) complete(d *directory, l *listing) error {
	for i, e := range l.overDirs {
		if l.seen.has(i) {
			continue
		}
		index, err := s.put(d, e, l.oldest, l.gen)
		if err != nil {
			return err
		}
		l.seen.set(index)
	}
	for i := range d.log.Indexes {
		if l.seen.has(i) || d.isNewerThan(l, i) || d.log.Current(i) != i || !d.log.Verified(i).Before(l.oldest) {
			continue
		}
		if err := s.remove(d, string(d.log.View(i, false).Name), l.oldest, l.gen); err != nil {
			return err
		}
	}
	d.history.allKnown = true
	d.demand[oneDir] = nil
	if l.gen != d.log.Generation() || l.oldest.Before(d.listed) { // another listing may have overtaken l
		return nil
	}
	d.listed = l.oldest
	return d.log.SetListed(l.oldest)
}

// A bitset is a set of record indexes, which are sparse in a directory that changes.
type bitset map[uint32]uint64

func (b *bitset) has(i uint32) bool { return (*b)[i/64]&(1<<(i%64)) != 0 }

func (b *bitset) set(i uint32) {
	if *b == nil {
		*b = make(bitset)
	}
	(*b)[i/64] |= 1 << (i % 64)
}
