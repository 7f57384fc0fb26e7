package namespace

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// A tree is listed ahead of its readers once they have waited for the origin in several of its
// subdirectories. As for a single directory, the names that they use add tokens and each page takes
// tokens, so a huge tree that is sampled lightly is not listed. Small directories are filled from
// one flat listing; large ones are listed in parallel.
const (
	// pageTokens is the price of one LIST page.
	pageTokens = pageNames / namesPerToken
	// readDirTokens are added when a directory is read. They allow several pages, so that parallel
	// listings get ahead of a program that reads one directory at a time.
	readDirTokens = 8 * pageTokens
	// maxStayTokens limits the tokens that a walk gets until its readers move to another subdirectory, so that
	// a long job in one of them does not have the others listed.
	maxStayTokens = readDirTokens
	// maxWalkTokens limits the unused tokens of a walk, to two rounds of parallel listings.
	maxWalkTokens = 2 * maxBackgroundListings * prefetchPages * pageTokens
	// maxWaitGap is the longest time between waits that add up. Readers who wait less often than this
	// lose little.
	maxWaitGap = time.Second
	// maxWalkWait is the age of a walk after which readers stop waiting for it. It covers about 30 pages, and
	// bounds the time and the pages that a few readers of a much larger tree lose.
	maxWalkWait = 3 * time.Second
	// minDirsPerPage is the yield below which a flat listing gives way to parallel ones.
	minDirsPerPage = 4
	// maxWalks limits concurrent walks.
	maxWalks = 16
	// maxWaitingTrees limits the trees whose waits are remembered.
	maxWaitingTrees = 256
)

// A walker decides which trees to list, and lists them.
type walker struct {
	src    *source
	lister *lister

	mu    sync.Mutex                    // may be taken while a directory.mu is held
	waits *lru.Cache[uint64, treeWaits] // by node ID
	walks map[*dirlog.Dir]*walk         // by root
}

// treeWaits counts the recent waits below a directory.
type treeWaits struct {
	count int
	child uint64 // node ID of the subdirectory with the last wait
	at    time.Time
}

func (t treeWaits) recent(now time.Time) bool { return now.Sub(t.at) <= maxWaitGap }

// A walk lists the tree below root.
type walk struct {
	root       *dirlog.Dir
	started    time.Time
	tokens     atomic.Int64             // negative while the walk is paused; increased under walker.mu
	granted    chan struct{}            // signals an increase
	forReadDir atomic.Bool              // a program reads the directories, so their listings need the normal TTL
	position   atomic.Pointer[position] // nil unless readers may wait for the flat listing

	// Guarded by walker.mu.
	child string // the subdirectory that was used last
	added int64  // since the readers moved there
}

// A position says how far a flat listing has come.
type position struct {
	last string        // the greatest key so far
	left chan struct{} // closed when the listing advances or ends
}

func newPosition(last string) *position { return &position{last, make(chan struct{})} }

// moveTo sets the position and wakes the waiting readers.
func (wk *walk) moveTo(p *position) {
	if old := wk.position.Swap(p); old != nil {
		close(old.left)
	}
}

func newWalker(src *source, l *lister) *walker {
	waits, _ := lru.New[uint64, treeWaits](maxWaitingTrees) // fails only for a size below 1
	return &walker{src: src, lister: l, waits: waits, walks: make(map[*dirlog.Dir]*walk)}
}

// take waits until the walk has the tokens for some pages. It returns false if the readers have stopped.
func (wk *walk) take(ctx context.Context, pages int64) bool {
	wk.tokens.Add(-pages * pageTokens)
	return wk.awaitTokens(ctx)
}

// awaitTokens waits while the walk is paused. It returns false if the readers have stopped.
func (wk *walk) awaitTokens(ctx context.Context) bool {
	for wk.tokens.Load() < 0 {
		select {
		case <-wk.granted:
		case <-time.After(listIdleTimeout):
			return false
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// grant gives tokens for the use of d to the walks that include it.
func (w *walker) grant(d *dirlog.Dir, tokens int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for root, wk := range w.walks {
		if d != root && strings.HasPrefix(d.Prefix, root.Prefix) {
			wk.add(d, tokens)
			wk.forReadDir.CompareAndSwap(false, tokens == readDirTokens)
		}
	}
}

// add adds tokens from a directory in the tree. walker.mu must be held.
func (wk *walk) add(d *dirlog.Dir, tokens int64) {
	child, _, _ := strings.Cut(d.Prefix[len(wk.root.Prefix):], "/")
	if child != wk.child {
		wk.child = child
		wk.added = 0
	}
	tokens = min(tokens, maxStayTokens-wk.added)
	wk.added += tokens
	wk.tokens.Add(min(tokens, maxWalkTokens-wk.tokens.Load()))
	select {
	case wk.granted <- struct{}{}:
	default:
	}
}

// await is called instead of a LIST request for a name in d, or for d itself if name is empty. If a recent flat
// listing is on its way there, await gives it the tokens, and waits until it arrives, pauses or ends.
func (w *walker) await(ctx context.Context, d *dirlog.Dir, name string, tokens int64) {
	wk := w.innermost(d)
	if wk == nil || wk.forReadDir.Load() || !w.src.lookupNeedsList() {
		return
	}
	ctx, cancel := context.WithDeadline(ctx, wk.started.Add(min(maxWalkWait, w.src.Timeout/4)))
	defer cancel()
	isBehind := func(p *position) bool { return p != nil && p.last < d.Prefix+name && ctx.Err() == nil }
	if isBehind(wk.position.Load()) {
		w.mu.Lock()
		wk.add(d, tokens)
		w.mu.Unlock()
	}
	for p := wk.position.Load(); isBehind(p) && wk.tokens.Load() >= 0; p = wk.position.Load() {
		select {
		case <-p.left:
		case <-ctx.Done():
		}
	}
}

// visit records that a reader is starting to read d.
func (w *walker) visit(d *dirlog.Dir) {
	if w.src.maxAge.entry < minRefreshTTL {
		return
	}
	if remaining(d.Listed(), w.src.maxAge.entry) < 0 {
		w.countWait(d, firstListingTokens/2) // two such reads start a walk
	}
	w.grant(d, readDirTokens)
}

// countWait records that a reader is about to wait for the origin in d, and starts the walks that are then
// due. Only a change of subdirectory starts a walk, so the trees above the readers' data are
// left alone.
func (w *walker) countWait(d *dirlog.Dir, weight int) {
	if w.src.originDown() {
		return
	}
	now := time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	for {
		parent, _ := w.src.Store.Owner(d.ID)
		if parent == nil {
			return
		}
		last, _ := w.waits.Get(parent.ID)
		count := weight
		if last.recent(now) {
			count += last.count
		}
		if count >= firstListingTokens && last.child != d.ID && w.start(parent, w.run) {
			count = 0
		}
		w.waits.Add(parent.ID, treeWaits{count: count, child: d.ID, at: now})
		d = parent
	}
}

// descend is called before countWait for a lookup in d. The kernel reveals a path one name at a time, so
// only a flat listing can save the round trips for the rest. It starts a walk of d if the readers have
// just come down to d, have waited often enough on the way, and are not within another walk.
func (w *walker) descend(d *dirlog.Dir) {
	parent, _ := w.src.Store.Owner(d.ID)
	if parent == nil || w.src.originDown() {
		return
	}
	now := time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	waits := 0
	for dir := parent; dir != nil; dir, _ = w.src.Store.Owner(dir.ID) {
		last, _ := w.waits.Peek(dir.ID)
		switch {
		case w.walks[dir] != nil, dir == parent && last.recent(now):
			return
		case last.recent(now):
			waits = max(waits, last.count)
		}
	}
	if waits+1 >= firstListingTokens {
		w.start(d, w.run)
	}
}

// start begins a walk, unless root has one or too many are running. Its first page needs no tokens.
// w.mu must be held.
func (w *walker) start(root *dirlog.Dir, run func(context.Context, *walk) error) bool {
	if w.walks[root] != nil || len(w.walks) >= maxWalks {
		return false
	}
	wk := &walk{root: root, started: time.Now(), granted: make(chan struct{}, 1)}
	wk.moveTo(newPosition(""))
	w.walks[root] = wk
	w.src.tasks.Go(func() {
		if err := catchFault(func() error { return run(w.src.tasks.ctx, wk) }); err != nil {
			w.src.Logger.Debug("listing ahead of readers failed", "prefix", root.Prefix, "error", err)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.walks, root)
	})
	return true
}

// covers reports whether a running walk includes d.
func (w *walker) covers(d *dirlog.Dir) bool { return w.innermost(d) != nil }

// innermost returns the walk of the smallest tree that includes d, or nil.
func (w *walker) innermost(d *dirlog.Dir) (found *walk) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for root, wk := range w.walks {
		if strings.HasPrefix(d.Prefix, root.Prefix) && (found == nil || len(root.Prefix) > len(found.root.Prefix)) {
			found = wk
		}
	}
	return found
}

// revalidate starts a walk that lists t at full speed, with pages no older than maxAge. It returns false if the
// walk cannot start now.
func (w *walker) revalidate(t *bulkTree, maxAge time.Duration) bool {
	pagesLeft := 2 + 2*t.names/pageNames // the tree may have grown
	w.mu.Lock()
	defer w.mu.Unlock()
	return !w.src.originDown() && w.start(t.root, func(ctx context.Context, wk *walk) error {
		wk.moveTo(nil) // the names are known, so a lookup has nothing to wait for
		usable := w.listFlat(ctx, t.root, maxAge, func(*splitter) bool {
			pagesLeft--
			return pagesLeft > 0
		})
		t.tooLarge.Store(pagesLeft == 0)
		if usable {
			return nil
		}
		return w.listEach(ctx, t.root)
	})
}

// listEach lists d and the directories below it that lead to bulk files, one at a time. It stops at the first
// listing that fails.
func (w *walker) listEach(ctx context.Context, d *dirlog.Dir) error {
	if err := w.lister.prefetch(stateOf(d)); err != nil {
		return err
	}
	for i := range d.Indexes {
		sub := w.src.Store.Known(d.NodeID(i))
		if sub == nil || d.Current(i) != i || !stateOf(sub).hasBulk.Load() {
			continue
		}
		if err := w.listEach(ctx, sub); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// run lists a tree at the pace of its readers.
func (w *walker) run(ctx context.Context, wk *walk) error {
	hasLargeDirs := false
	usable := w.listFlat(ctx, wk.root, w.src.maxAge.page/2, func(split *splitter) bool {
		hasLargeDirs = split.closed < minDirsPerPage
		if hasLargeDirs {
			return false
		}
		wk.tokens.Add(-pageTokens) // first, so that the waiting readers see a pause
		wk.moveTo(newPosition(split.last))
		return wk.awaitTokens(ctx)
	})
	wk.moveTo(nil)
	if usable && !hasLargeDirs {
		return nil
	}
	if remaining(wk.root.Listed(), w.src.maxAge.entry) < 0 {
		if !wk.take(ctx, prefetchPages) {
			return nil
		}
		_ = w.lister.prefetch(stateOf(wk.root)) // the known subdirectories are listed anyway
	}
	return w.listSubdirs(ctx, wk)
}

// listSubdirs lists the known subdirectories of the root in parallel.
func (w *walker) listSubdirs(ctx context.Context, wk *walk) error {
	var running sync.WaitGroup
	defer running.Wait()
	for i := range wk.root.Indexes {
		if wk.root.View(i, false).Kind != tree.Dir || wk.root.Current(i) != i {
			continue
		}
		if w.src.Store.ShouldShrink() {
			break
		}
		log, err := w.src.subdir(ref{wk.root, i})
		if err != nil {
			return err
		}
		if remaining(log.Listed(), w.src.maxAge.entry) >= 0 || w.src.hasFreshBulk(log) && !wk.forReadDir.Load() {
			continue
		}
		if !wk.take(ctx, prefetchPages) || !w.lister.acquire(ctx) {
			break
		}
		running.Go(func() {
			defer w.lister.release()
			_ = w.lister.prefetch(stateOf(log)) // a reader gets its own error
		})
	}
	return nil
}

// listFlat fills the directories below root from a recursive listing with pages no older than maxAge. Before each
// further page, it asks proceed. It returns false if the listing is unusable.
func (w *walker) listFlat(
	ctx context.Context, root *dirlog.Dir, maxAge time.Duration, proceed func(*splitter) bool,
) bool {
	split := splitter{lister: w.lister, previous: pageStamp{time.Now(), w.lister.invalidations.Load()}}
	defer split.release()
	if w.src.Bucket.Name == "" || !split.push(root) { // it would omit the empty directories of a file system
		return false
	}
	for req := (objstore.ListRequest{Prefix: root.Prefix}); ; {
		invalidations := w.lister.invalidations.Load()
		page, at, err := w.src.list(ctx, req, maxAge, false)
		if err != nil {
			return false
		}
		ok := split.add(page, pageStamp{at, invalidations})
		if !ok || page.Next == "" || !proceed(&split) {
			return ok
		}
		req.Token = page.Next
	}
}
