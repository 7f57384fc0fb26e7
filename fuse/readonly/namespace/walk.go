package namespace

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/fuse/readonly/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// A program that reads two sibling directories in quick succession is assumed to
// be walking the tree, and the remaining siblings are listed ahead of it. Small
// directories are filled from one flat listing; large ones are listed in parallel.
const (
	// walkInterval is the longest gap between the reads that start a walk.
	walkInterval = time.Second
	// minDirsPerPage is the yield below which a flat listing gives way to parallel ones.
	minDirsPerPage = 8
	// requestsPerVisit is how many requests a walk may make for each directory
	// that is actually read. It bounds the cost of a wrong guess.
	requestsPerVisit = 8
	// maxWalkCredit limits how many of those a walk can save up.
	maxWalkCredit = 256
	// maxWalks limits concurrent walks.
	maxWalks = 16
)

// A walker detects tree walks and lists ahead of them.
type walker struct {
	src    *source
	lister *lister

	mu     sync.Mutex
	recent *lru.Cache[*dirlog.Dir, visit] // the last uncached read below each parent
	walks  map[*dirlog.Dir]*walk          // by parent
}

type visit struct {
	dir *dirlog.Dir
	at  time.Time
}

// A walk lists the subdirectories of root.
type walk struct {
	root   *dirlog.Dir
	credit chan struct{} // one element per permitted request
	flat   atomic.Bool   // covers all descendants
}

func newWalker(src *source, l *lister) *walker {
	recent, _ := lru.New[*dirlog.Dir, visit](maxWalkCredit) // fails only for a size below 1
	return &walker{src: src, lister: l, recent: recent, walks: make(map[*dirlog.Dir]*walk)}
}

func (wk *walk) grant() {
	for range requestsPerVisit {
		select {
		case wk.credit <- struct{}{}:
		default:
		}
	}
}

// spend waits for credit. It returns false if the reader has stopped.
func (wk *walk) spend(ctx context.Context) bool {
	select {
	case <-wk.credit:
		return true
	case <-time.After(listIdleTimeout):
	case <-ctx.Done():
	}
	return false
}

// visit records that a reader is starting to read d.
func (w *walker) visit(d *dirlog.Dir) {
	parent, _ := w.src.Store.Owner(d.ID)
	if parent == nil || w.src.maxAge.entry < minRefreshTTL {
		return
	}
	uncached := remaining(d.Listed(), w.src.maxAge.entry) < 0
	w.mu.Lock()
	defer w.mu.Unlock()
	covered := false
	for root, wk := range w.walks {
		if strings.HasPrefix(parent.Prefix, root.Prefix) {
			wk.grant()
			covered = covered || root == parent || wk.flat.Load()
		}
	}
	if covered || !uncached || len(w.walks) >= maxWalks || w.src.originDown() {
		return
	}
	prev, ok := w.recent.Get(parent)
	w.recent.Add(parent, visit{d, time.Now()})
	if !ok || prev.dir == d || time.Since(prev.at) > walkInterval || parent.Listed().IsZero() {
		return
	}
	wk := &walk{root: parent, credit: make(chan struct{}, maxWalkCredit)}
	// A flat listing omits the empty directories of a file system origin.
	wk.flat.Store(w.src.Bucket.Name != "" && prev.dir.Records() < pageNames/minDirsPerPage)
	wk.grant()
	w.walks[parent] = wk
	w.src.tasks.Go(func() {
		if err := catchFault(func() error { return w.run(w.src.tasks.ctx, wk) }); err != nil {
			w.src.Logger.Debug("listing ahead of a walk failed", "prefix", parent.Prefix, "error", err)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.walks, parent)
	})
}

func (w *walker) run(ctx context.Context, wk *walk) error {
	if wk.flat.Load() && w.listFlat(ctx, wk) {
		return nil
	}
	wk.flat.Store(false)
	var running sync.WaitGroup
	defer running.Wait()
	for i := range wk.root.Indexes {
		if wk.root.View(i, false).Kind != tree.Dir || wk.root.Current(i) != i {
			continue
		}
		log, err := w.src.subdir(ref{wk.root, i})
		if err != nil {
			return err
		}
		if remaining(log.Listed(), w.src.maxAge.entry) >= 0 {
			continue
		}
		if !wk.spend(ctx) || !w.lister.acquire(ctx) {
			break
		}
		running.Go(func() {
			defer w.lister.release()
			w.lister.prefetch(w.lister.dir(log))
		})
	}
	return nil
}

// listFlat fills directories from a listing without a delimiter. It returns false
// if the rest should be listed one directory at a time.
func (w *walker) listFlat(ctx context.Context, wk *walk) bool {
	if !w.src.Listings.Charge(listingBytes) {
		return false
	}
	defer w.src.Listings.Release(listingBytes)
	split := splitter{
		lister: w.lister, epoch: w.lister.invalidations.Load(),
		prevAt: time.Now(), open: []partialDir{{log: wk.root}},
	}
	for req := (objstore.ListRequest{Prefix: wk.root.Prefix}); wk.spend(ctx); {
		page, at, err := w.src.list(ctx, req, w.src.maxAge.page/2, false)
		if err != nil {
			return false
		}
		dirs, ok := split.add(page, at)
		if !ok || page.Next == "" || dirs < minDirsPerPage {
			return ok && page.Next == ""
		}
		req.Token = page.Next
	}
	return true
}

// A splitter divides a sorted flat listing into directory listings.
type splitter struct {
	lister *lister
	epoch  int64        // lister.invalidations at the start
	last   string       // greatest key so far
	open   []partialDir // the path from the root to last
	prevAt time.Time    // time of the last page
	at     time.Time    // time for newly opened directories
	closed int          // directories completed by the current page
}

type partialDir struct {
	log  *dirlog.Dir
	page objstore.Page
	at   time.Time // time of its oldest page
}

// add processes a page and returns the number of directories that it completed.
// It returns false if the listing is unusable.
func (s *splitter) add(page objstore.Page, at time.Time) (dirs int, ok bool) {
	// Only in a sorted listing does a key show that earlier directories are complete.
	for _, o := range page.Objects {
		if o.Key <= s.last || o.ETag == "" || !strings.HasPrefix(o.Key, s.open[0].log.Prefix) {
			return 0, false
		}
		s.last = o.Key
	}
	// A new directory may have had keys in the range of the previous page.
	s.at, s.prevAt = earlier(s.prevAt, at), at
	for i := range s.open {
		s.open[i].at = earlier(s.open[i].at, at)
	}
	s.closed = 0
	for _, o := range page.Objects {
		if !s.closeUntil(o.Key) || !s.insert(o) {
			return 0, false
		}
	}
	ok = page.Next != "" || s.closeUntil(s.open[0].log.Prefix)
	return s.closed, ok
}

// closeUntil records the open directories that do not contain key.
func (s *splitter) closeUntil(key string) bool {
	for {
		top := s.open[len(s.open)-1]
		if strings.HasPrefix(key, top.log.Prefix) {
			return true
		}
		if !s.lister.install(top.log, top.page, top.at, s.epoch) {
			return false
		}
		s.open = s.open[:len(s.open)-1]
		s.closed++
	}
}

// insert adds an object to its directory, opening directories on the way.
func (s *splitter) insert(o objstore.Info) bool {
	src := s.lister.src
	for {
		top := &s.open[len(s.open)-1]
		name, _, nested := strings.Cut(o.Key[len(top.log.Prefix):], "/")
		if len(s.open) > 1 { // the root is already listed
			top.page.Objects = append(top.page.Objects, o) // tree.Lister derives subdirectories
		}
		if !nested || src.Rules.Check(top.log.Prefix, name) != tree.OK {
			return true
		}
		gen := top.log.Generation()
		if s.lister.invalidations.Load() != s.epoch {
			return false
		}
		index, _, err := top.log.Put(tree.Entry{Name: name, Kind: tree.Dir}, s.at, gen)
		if err != nil {
			return false
		}
		sub, err := src.subdir(ref{top.log, index})
		if err != nil {
			return false
		}
		s.open = append(s.open, partialDir{log: sub, at: s.at})
	}
}
