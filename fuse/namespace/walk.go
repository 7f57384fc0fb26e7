package namespace

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// walkIdleTimeout ends a paused walk. Near its end, most names are known, so programs pay for pages only rarely.
	walkIdleTimeout = time.Minute
	// maxWalks limits concurrent walks.
	maxWalks = 64
	// maxParallelListings limits the subdirectories that all walks together list in parallel.
	maxParallelListings = 32
	// maxUnusedPages limits the pages that programs pay for in advance, to four rounds of parallel listings.
	maxUnusedPages = 4 * maxParallelListings
	// minDirsPerPage is the number of subdirectories on a page below which they are listed in parallel.
	minDirsPerPage = 4
)

// A walker lists directories and trees in the background. See walk_demand.go for when it does so.
type walker struct {
	src      *source
	lister   *lister
	parallel chan struct{} // semaphore of maxParallelListings

	mu    sync.Mutex // no other lock is taken while it is held
	walks map[scope]*walk
}

// A walk lists one directory or tree in the background. Programs' requests for its names earn it credit, and each LIST
// page costs pagePrice; see walk_demand.go. Without credit the walk pauses, and after a long pause it ends.
type walk struct {
	scope
	started  time.Time
	maxAge   time.Duration // of the pages that other nodes have fetched
	isFlat   bool          // only a recursive listing serves its purpose; see walker.renewed
	permits  chan struct{} // one for each page that may be requested
	idle     *time.Timer   // ends the walk
	awaited  atomic.Bool   // programs wait for names, so speed matters more than full pages
	unsorted atomic.Bool   // the origin's recursive listings are unusable

	// Guarded by walker.mu.
	credit   int           // in HEAD requests; less than a page
	pending  int           // pages that are paid for but not recorded yet; 0 while the walk is paused
	progress chan struct{} // closed and replaced after each page; closed at the end
}

func newWalker(src *source, l *lister) *walker {
	return &walker{
		src: src, lister: l, parallel: make(chan struct{}, maxParallelListings), walks: make(map[scope]*walk),
	}
}

// includes reports whether the walk lists d.
func (wk *walk) includes(d *directory) bool {
	return wk.dir == d || (wk.kind == wholeTree && strings.HasPrefix(d.log.Prefix, wk.dir.log.Prefix))
}

// covers reports whether a walk includes d, even if it is paused.
func (w *walker) covers(d *directory) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, wk := range w.walks {
		if wk.includes(d) {
			return true
		}
	}
	return false
}

// activeWalk returns a walk that includes d and is not paused, or nil. It prefers the walk of d alone. The channel is
// closed when the walk has recorded a page or ended.
func (w *walker) activeWalk(d *directory) (found *walk, progress <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, wk := range w.walks {
		if wk.pending > 0 && wk.includes(d) && (found == nil || wk.kind == oneDir) {
			found, progress = wk, wk.progress
		}
	}
	return found, progress
}

// pay credits a need to the walk of a scope. It returns false if there is none.
func (w *walker) pay(s scope, n need) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	wk := w.walks[s]
	if wk == nil {
		return false
	}
	if n.waits {
		wk.awaited.Store(true)
	}
	wk.credit += n.price()
	wk.permit(min(wk.credit/pagePrice, maxUnusedPages-wk.pending))
	wk.credit %= pagePrice
	return true
}

// permit lets the walk request further pages. walker.mu must be held.
func (wk *walk) permit(pages int) {
	for range pages {
		wk.pending++
		wk.permits <- struct{}{}
	}
}

// start begins a walk with the given pages paid for, if the mount can afford one. n is the need that made it due.
func (w *walker) start(s scope, pages int, n need) {
	if w.src.originDown() || w.src.Store.ShouldShrink() {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.walks[s] != nil || len(w.walks) >= maxWalks {
		return
	}
	// maxAge leaves the names most of their TTL, and is long enough to accept the pages of another node's walk.
	wk := &walk{
		scope: s, started: time.Now(), maxAge: w.src.maxAge.page / 2, isFlat: n.kind == needRenewal,
		permits: make(chan struct{}, max(pages, maxUnusedPages)), progress: make(chan struct{}),
	}
	wk.awaited.Store(n.waits)
	wk.unsorted.Store(w.src.Bucket.Name == "") // it would omit the empty directories of a file system
	wk.permit(pages)
	w.walks[s] = wk
	w.src.tasks.Go(func() { w.run(wk) })
}

// awaitPage pays for one more page of a scope, and waits for it.
func (w *walker) awaitPage(ctx context.Context, s scope) {
	if n := (need{kind: needProbe}); !w.pay(s, n) {
		w.start(s, 1, n)
	}
	if wk, progress := w.activeWalk(s.dir); wk != nil {
		select {
		case <-progress:
		case <-time.After(maxHeadWait):
		case <-ctx.Done():
		}
	}
}

func (w *walker) run(wk *walk) {
	ctx, cancel := context.WithCancel(w.src.tasks.ctx)
	defer cancel()
	wk.idle = time.AfterFunc(walkIdleTimeout, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		if wk.pending == 0 {
			cancel()
		}
	})
	defer wk.idle.Stop()
	list := w.listDir
	if wk.kind == wholeTree {
		list = w.listTree
		<-wk.permits // start has added at least one
	}
	err := dirlog.CatchFault(func() error { return list(ctx, wk, wk.dir) })

	wk.dir.mu.Lock()
	wk.dir.demand[wk.kind] = nil
	if err != nil && ctx.Err() == nil {
		wk.demand().retryAt = time.Now().Add(w.src.maxAge.page)
		w.src.Logger.Debug("listing ahead of readers failed", "prefix", wk.dir.log.Prefix, "error", err)
	}
	wk.dir.mu.Unlock()

	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.walks, wk.scope)
	close(wk.progress)
}

// takePermit waits until a page is paid for.
func (wk *walk) takePermit(ctx context.Context) error {
	select {
	case <-wk.permits:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// usePermit calls fetch, which must request and record one page. The caller must have taken a permit.
func (w *walker) usePermit(wk *walk, fetch func() error) error {
	err := dirlog.CatchFault(fetch)
	wk.idle.Reset(walkIdleTimeout)
	w.mu.Lock()
	defer w.mu.Unlock()
	wk.pending--
	close(wk.progress)
	wk.progress = make(chan struct{})
	return err
}

// listDir lists the names in d. A program that reads d meanwhile gets the same pages from the node's cache.
func (w *walker) listDir(ctx context.Context, wk *walk, d *directory) error {
	if !w.src.Listings.Charge(listingBytes) {
		return dirlog.ErrNoMemory
	}
	defer w.src.Listings.Release(listingBytes)
	l := newListing(d.log, w.src.Rules)
	list := func(ctx context.Context, req objstore.ListRequest) (page objstore.Page, err error) {
		if err := wk.takePermit(ctx); err != nil {
			return page, err
		}
		err = w.usePermit(wk, func() (err error) {
			page, err = w.lister.listPage(ctx, d, l, req, wk.maxAge)
			return err
		})
		return page, err
	}
	for _, err := range d.pages(ctx, list) {
		if err != nil {
			return err
		}
	}
	return nil
}

// listTree lists everything below d. One recursive listing has full pages, however small the directories are, but its
// pages must be requested one by one. If programs are waiting, large subdirectories are therefore listed in parallel.
// The caller must have taken the permit for the first page.
func (w *walker) listTree(ctx context.Context, wk *walk, d *directory) error {
	reached, err := w.listFlat(ctx, wk, d)
	if !errors.Is(err, errListEach) || wk.isFlat {
		return err
	}
	if !w.isCurrent(wk, d) {
		if err := w.listDir(ctx, wk, d); err != nil {
			return err
		}
	}
	var running sync.WaitGroup
	defer running.Wait()
	for i := range d.log.Indexes {
		if d.log.View(i, false).Kind != tree.Dir || d.log.Current(i) != i {
			continue
		}
		if ctx.Err() != nil || w.src.Store.ShouldShrink() {
			break
		}
		log, err := w.src.subdir(ref{d.log, i})
		if err != nil {
			return err
		}
		passed := log.Prefix < reached && !strings.HasPrefix(reached, log.Prefix)
		counts := log.Counts() // both are zero until the first page of a program's own listing has arrived
		if passed || (counts.Files > 0 && counts.Dirs == 0 && w.isCurrent(wk, stateOf(log))) {
			continue
		}
		// If the subdirectories competed for permits, the one that a program reads next could be left without.
		if err := wk.takePermit(ctx); err != nil {
			return err
		}
		listSubtree := func() {
			// A reader gets its own error.
			_ = dirlog.CatchFault(func() error { return w.listTree(ctx, wk, stateOf(log)) })
		}
		select {
		case w.parallel <- struct{}{}:
			running.Go(func() {
				listSubtree()
				<-w.parallel
			})
		default: // waiting could deadlock, because the listings above this one hold slots
			listSubtree()
		}
	}
	return nil
}

// isCurrent reports whether d has a listing that is as new as the walk requires, or is getting one.
func (w *walker) isCurrent(wk *walk, d *directory) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.listing != nil || w.src.validFor(d.listed, wk.maxAge) >= 0
}

// errListEach means that the rest of a tree should be listed by subdirectory.
var errListEach = errors.New("recursive listing abandoned")

// listFlat fills the directories below d from one recursive listing. If it returns errListEach, the subdirectories
// before the key reached are complete. The caller must have taken the permit for the first page.
func (w *walker) listFlat(ctx context.Context, wk *walk, d *directory) (reached string, _ error) {
	split := splitter{lister: w.lister}
	split.previous = pageStamp{at: time.Now(), invalidations: w.src.invalidations.Load()}
	defer split.release()
	if wk.unsorted.Load() || !split.push(d.log) {
		wk.permits <- struct{}{} // unused
		return "", errListEach
	}
	req := objstore.ListRequest{Prefix: d.log.Prefix}
	for {
		err := w.usePermit(wk, func() error {
			invalidations := w.src.invalidations.Load()
			page, at, err := w.src.list(ctx, req, wk.maxAge, false)
			stamp := pageStamp{at, invalidations, w.lister.renewer.newPage(req, page, at)}
			req.Token = page.Next
			if err == nil && !split.add(page, stamp) {
				wk.unsorted.Store(true)
				return errListEach
			}
			return err
		})
		if err != nil || req.Token == "" {
			return "", err
		}
		inSubdir := len(split.open) > 1
		if inSubdir && split.closed < minDirsPerPage && wk.awaited.Load() && !wk.isFlat {
			return split.last, errListEach
		}
		// Each unknown subdirectory would cost its first reader a LIST request, long before this listing gets there.
		if inSubdir && d.isUnlisted() && !w.isListing(d) {
			err = w.listDir(ctx, wk, d)
		}
		if err == nil {
			err = wk.takePermit(ctx)
		}
		if err != nil {
			return "", err
		}
	}
}

// isListing reports whether d has a walk of its own.
func (w *walker) isListing(d *directory) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.walks[scope{d, oneDir}] != nil
}
