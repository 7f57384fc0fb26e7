package namespace

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// A dirTime is the cached time of a directory, as defined by [objstore.DirTime].
//
// The kernel asks for the attributes of a directory not only for stat, but also to check the permissions
// along a path. To keep that cheap, the time is taken from the responses that lookups and listings receive
// anyway, and an expired one is requested again only after a program has read the parent directory.
type dirTime struct {
	modTime time.Time // zero if the directory has none
	expires time.Time
}

// A timeBatch describes the last requests for the times of a directory's subdirectories.
type timeBatch struct {
	size int
	next uint32 // the first subdirectory after them that needed its time
}

// A timeSource says how to get the times of many subdirectories.
type timeSource uint8

const (
	timesUntried  timeSource = iota
	timesFromTree            // one recursive page brings more of them than a batch of requests does
	timesFromEach
)

// firstFileTime returns the time of the first key in the first page of a directory. It returns false if that may not be
// the directory's time: listings do not show the time of a directory marker, or of a directory in a file system.
func (s *source) firstFileTime(page objstore.Page) (time.Time, bool) {
	if len(page.Objects) == 0 || !s.Bucket.IsObjectStore() {
		return time.Time{}, false
	}
	first := page.Objects[0]
	precedes := func(prefix string) bool { return prefix < first.Key }
	return first.ModTime, !strings.HasSuffix(first.Key, "/") && !slices.ContainsFunc(page.Prefixes, precedes)
}

// observeTime caches the time of d if its first page, which was current at the given time, shows it.
func (s *source) observeTime(d *directory, page objstore.Page, at time.Time) bool {
	modTime, ok := s.firstFileTime(page)
	if ok {
		d.time.Store(&dirTime{modTime, at.Add(s.maxAge.entry)})
	}
	return ok
}

// observeLookup updates the time of the directory r from the page that its lookup received.
func (ls *lister) observeLookup(r ref, page objstore.Page, at time.Time) {
	log, err := ls.src.subdir(r)
	if err == nil && !ls.src.observeTime(stateOf(log), page, at) {
		stateOf(log).time.Store(nil)
	}
}

// cachedTime returns the time of the directory r, which may be zero, and whether it needs a request.
func (ls *lister) cachedTime(r ref) (modTime time.Time, needed bool) {
	var t *dirTime
	if log := ls.src.Store.Known(r.dir.NodeID(r.index)); log != nil {
		t = stateOf(log).time.Load()
	}
	if t == nil {
		return time.Time{}, !ls.src.Bucket.Traits().Commits
	}
	return t.modTime, stateOf(r.dir).readAt.Load() > t.expires.UnixNano()
}

// StatWithTime returns the attributes of a node. Unlike Stat, it first fetches a directory's modification time if
// [Node.NeedsTime] is set. The directory keeps its previous time if the request fails or the origin is down. isOpening
// reports whether the caller is opening a file, which cannot show it the time. StatWithTime returns [ErrStale] for an
// unknown or deleted node.
func (ns *Namespace) StatWithTime(ctx context.Context, id uint64, isOpening func() bool) (Node, error) {
	n, err := ns.Stat(id)
	if err != nil || !n.NeedsTime || ns.src.originDown() {
		return n, err
	}
	r, err := ns.ref(id)
	if err != nil {
		return n, err
	}
	// Programs that open files from a list pass through thousands of directories before the walk brings their times.
	if ns.src.Store.Records() >= pageNames && ns.walker.covers(stateOf(r.dir)) && isOpening() {
		return n, nil
	}
	onPath := stateOf(r.dir).readAt.Load() == 0
	ctx, cancel := ns.src.withTimeout(ctx)
	defer cancel()
	objstore.UntilOutage(ctx, ns.src.Origin, nil, func(ctx context.Context) {
		if !onPath && ns.listTimes(ctx, r) {
			return
		}
		var requests sync.WaitGroup
		defer requests.Wait()
		for _, sibling := range ns.lister.nextTimeBatch(r) {
			if log, err := ns.src.subdir(sibling); err == nil {
				d := stateOf(log)
				requests.Go(func() { ns.fetchTime(ctx, d, onPath) })
			}
		}
	})
	return ns.Stat(id)
}

// listTimes lists one more page of the tree above the directory r, if a program is asking for the times of many
// subdirectories and they may be small. It returns true if the page has brought the time of r.
func (ns *Namespace) listTimes(ctx context.Context, r ref) bool {
	parent := stateOf(r.dir)
	parent.mu.Lock()
	isSequence := parent.batch.size > 1 && parent.batch.next == r.index
	tries := parent.times == timesFromTree || (parent.times == timesUntried && isSequence)
	parent.mu.Unlock()
	before := 0
	if tries && ns.src.Bucket.IsObjectStore() {
		before = ns.lister.neededTimes(r)
	}
	if before < minDirsPerPage {
		return false
	}
	ns.walker.awaitPage(ctx, scope{parent, wholeTree})
	after := ns.lister.neededTimes(r)
	_, isNeeded := ns.lister.cachedTime(r)
	parent.mu.Lock()
	defer parent.mu.Unlock()
	parent.times = timesFromEach
	if !isNeeded && before-after >= maxParallelListings {
		parent.times = timesFromTree
	}
	return !isNeeded
}

// neededTimes counts the subdirectories from r on that need their time, as far as one page could reach.
func (ls *lister) neededTimes(r ref) (count int) {
	for i := r.index; i < min(r.dir.Len(), r.index+pageNames); i = r.dir.Seek(i + 1) {
		sibling := ref{r.dir, i}
		if _, needed := ls.cachedTime(sibling); needed && sibling.view().Kind == tree.Dir {
			count++
		}
	}
	return count
}

// nextTimeBatch returns r and the directories whose times to request with it. The batches double while a
// program such as `ls -l` asks in the order of the listing.
func (ls *lister) nextTimeBatch(r ref) []ref {
	parent := stateOf(r.dir)
	parent.mu.Lock()
	defer parent.mu.Unlock()
	size := 1
	if last := parent.batch; last.size > 0 && last.next == r.index {
		size = min(2*last.size, maxParallelListings)
	}
	batch := []ref{r}
	i := r.dir.Seek(r.index + 1)
	for ; i < min(r.dir.Len(), r.index+pageNames); i = r.dir.Seek(i + 1) {
		sibling := ref{r.dir, i}
		if sibling.view().Kind != tree.Dir {
			continue
		}
		if _, needed := ls.cachedTime(sibling); !needed {
			continue
		}
		if len(batch) == size {
			break
		}
		batch = append(batch, sibling)
	}
	parent.batch = timeBatch{size, i}
	return batch
}

// fetchTime requests and caches the time of d. onPath is set if a program is probably on its way to a name in d.
func (ns *Namespace) fetchTime(ctx context.Context, d *directory, onPath bool) {
	old := d.time.Load()
	if onPath && d.isUnlisted() {
		ns.walker.miss(ctx, d, result{}, true, func() bool { return d.time.Load() != old })
	}
	d.awaitFirstPage(ctx)
	if d.time.Load() != old {
		return
	}
	var t dirTime
	var err error
	t.modTime, err = ns.src.requestTime(ctx, d.log.Prefix)
	t.expires = time.Now().Add(ns.src.maxAge.entry)
	if errors.Is(ctx.Err(), context.Canceled) {
		return // after a signal or an outage, the next caller asks again
	}
	if err != nil {
		t.expires = time.Now()
		if old != nil {
			t.modTime = old.modTime
		}
	}
	d.time.Store(&t)
}

// requestTime is like [objstore.DirTime], but takes only one request for a directory without a marker.
func (s *source) requestTime(ctx context.Context, prefix string) (time.Time, error) {
	if s.Bucket.IsObjectStore() {
		page, _, err := s.firstPage(ctx, objstore.ListRequest{Prefix: prefix, Limit: 1}, s.maxAge.page)
		if modTime, ok := s.firstFileTime(page); ok || err != nil {
			return modTime, err
		}
	}
	s.Stats.Heads.Add(1)
	return objstore.DirTime(ctx, s.Metadata, s.query(s.maxAge.entry, s.floor(prefix, ""), true), prefix)
}

// awaitFirstPage waits if a listing of d has just started.
func (d *directory) awaitFirstPage(ctx context.Context) {
	d.mu.Lock()
	l := d.listing
	if l == nil || l.received {
		d.mu.Unlock()
		return
	}
	progress := l.progress
	d.mu.Unlock()
	select {
	case <-progress:
	case <-ctx.Done():
	}
}
