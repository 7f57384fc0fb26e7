package namespace

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
)

// One LIST page describes 1,000 files for the price of twelve HEAD requests. The walker lists a directory, or a whole
// tree, once the requests that programs need there would cost as much as its listing. Further requests pay for further
// pages. The cost of listing is therefore in proportion to the requests that it is meant to save.
//
// A request counts for the directory of its name. It starts or pays for the walk of a tree only if the previous request
// was in another of the tree's subdirectories, so that a job in one subdirectory does not have the others listed.
const (
	// pagePrice is the price of a LIST request, in HEAD requests. On S3 it is 12.5.
	pagePrice = 12
	// readPages is how many LIST pages a walk may request for each directory that a program reads. It lets the walk get
	// ahead of a program such as find.
	readPages = 8
	// minProbes lookups of unknown names start a walk. A program that probes fewer names would gain nothing.
	minProbes = 4
	// A walk of a tree starts once a program has read minReads of its directories.
	minReads = 2
	// maxGap is the longest time between two probes or reads that add up in a tree. Slower programs lose little time.
	maxGap = time.Second
	// minListingTTL disables the walker where a listing would expire before it is useful.
	minListingTTL = time.Second
)

// A lookup waits for a walk, instead of sending its own request, only while the walk is younger than these limits.
const (
	// maxHeadWait applies if the lookup needs only a HEAD request. It also limits the wait for any one page.
	maxHeadWait = time.Second
	// maxTreeWait covers about 30 pages, and bounds the time that the readers of a much larger tree lose.
	maxTreeWait = 3 * time.Second
	// maxDirWait covers 50 slow pages of one directory, whose unknown names would each cost a LIST request.
	maxDirWait = 15 * time.Second
)

// A scopeKind says what a walk lists.
type scopeKind int

const (
	oneDir scopeKind = iota
	wholeTree
	scopeKinds
)

// A scope is a directory or a tree.
type scope struct {
	dir  *directory
	kind scopeKind
}

// pages returns the number of pages that the known names in the scope fill, at least 1.
func (s scope) pages() int {
	counts := s.dir.log.Counts()
	names := counts.Files + counts.Dirs
	if s.kind == wholeTree {
		names = s.dir.log.TreeFiles()
	}
	return int(names/pageNames) + 1
}

// A needKind is a kind of origin request that a listing would save.
type needKind int

const (
	needHead    needKind = iota // a name is unknown or has expired
	needProbe                   // a lookup takes a LIST request
	needRead                    // a program reads a directory
	needRenewal                 // a page of a subdirectory is renewed
	needKinds
)

// A need is one origin request that a listing would save.
type need struct {
	kind  needKind
	waits bool // a program waits for the request, because its metadata has already expired
}

// price returns what the request pays for, in HEAD requests.
func (n need) price() int {
	return [needKinds]int{needHead: 1, needProbe: pagePrice, needRead: readPages * pagePrice}[n.kind]
}

// A demand counts the needs in a scope since its last listing. It is guarded by directory.mu.
type demand struct {
	counts [needKinds]int32
	since  [needKinds]time.Time // of the first HEAD that counts, and of the last probe or read
	pages  int                  // the last result of scope.pages

	names   bitset     // in a directory, the records whose HEAD has been counted
	child   *directory // in a tree, the subdirectory of the last need
	retryAt time.Time  // after a failed walk
}

// demand returns the demand of a scope. s.dir.mu must be held.
func (s scope) demand() *demand {
	if s.dir.demand[s.kind] == nil {
		s.dir.demand[s.kind] = new(demand)
	}
	return s.dir.demand[s.kind]
}

// lapse resets the count of needs of n's kind if they are too old for one listing to have served both them and n. Such
// a listing would have expired if it were older than notBefore. s.dir.mu must be held.
func (s scope) lapse(n need, notBefore time.Time) {
	d := s.demand()
	now := time.Now()
	since := d.since[n.kind]
	if n.kind >= needProbe {
		d.since[n.kind] = now
		if s.kind == wholeTree && now.Sub(since) > maxGap { // a directory's names save probes even after they expire
			d.counts[n.kind] = 0
		}
	} else if since.Before(notBefore) {
		d.since[n.kind] = now
		d.counts[n.kind] = 0
		d.names = nil
	}
}

func (s scope) count(n need, notBefore time.Time) {
	s.dir.mu.Lock()
	defer s.dir.mu.Unlock()
	s.lapse(n, notBefore)
	s.demand().counts[n.kind]++
}

// duePages returns the pages that the needs of n's kind have paid for, or 0 if they do not justify a walk yet.
func (s scope) duePages(n need) int {
	s.dir.mu.Lock()
	defer s.dir.mu.Unlock()
	d := s.demand()
	count := int(d.counts[n.kind])
	isDue := func() bool {
		switch n.kind {
		case needProbe:
			return count >= minProbes+d.pages-1
		case needRenewal:
			return count > d.pages+d.pages/8+1
		}
		return count >= pagePrice*d.pages
	}
	switch {
	case time.Now().Before(d.retryAt), n.kind == needRead && count < minReads:
		return 0
	case n.kind == needRead:
		return readPages
	}
	d.pages = max(d.pages, 1)
	if isDue() {
		d.pages = s.pages() // slow in a large tree
	}
	switch {
	case !isDue():
		return 0
	case n.kind == needProbe: // if the last walk ended early, this one gets twice as far
		return 2*d.pages - 1
	}
	return d.pages
}

// renewed records that the mount has begun to renew a page of the directory log, which may be nil. The last page of a
// directory is rarely full. Once a recursive listing of a tree above it would have clearly fewer pages than are renewed
// there, the walker makes one, and its pages replace the others.
func (w *walker) renewed(log *dirlog.Dir) {
	if log == nil || !w.src.Bucket.IsObjectStore() {
		return
	}
	n := need{kind: needRenewal}
	for d := w.parent(stateOf(log)); d != nil; d = w.parent(d) {
		s := scope{d, wholeTree}
		d.mu.Lock()
		s.demand().counts[n.kind]++
		d.mu.Unlock()
		if pages := s.duePages(n); pages > 0 {
			w.start(s, pages, n)
			return
		}
	}
}

// miss records that a name in d needs an origin request, which is a LIST request if isProbe is set. last is the name's
// previous result. If a walk may bring the name soon, miss waits for it. It returns true as soon as resolved does.
func (w *walker) miss(ctx context.Context, d *directory, last result, isProbe bool, resolved func() bool) bool {
	if w.src.maxAge.file < minListingTTL {
		return false
	}
	n := need{kind: needHead, waits: true}
	if isProbe && w.src.lookupNeedsList() {
		n.kind = needProbe
	}
	w.record(d, last, n)
	for {
		wk, progress := w.activeWalk(d)
		if ok := resolved(); ok || wk == nil {
			return ok
		}
		limit := maxHeadWait
		if n.kind == needProbe {
			limit = [scopeKinds]time.Duration{oneDir: maxDirWait, wholeTree: maxTreeWait}[wk.kind]
		}
		select {
		case <-progress:
		case <-time.After(min(maxHeadWait, remaining(wk.started, min(limit, w.src.Timeout/4)))):
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// read records that a program is starting to read d, which it lists itself if necessary.
func (w *walker) read(d *directory) {
	if w.src.maxAge.entry >= minListingTTL {
		expired := w.src.validFor(d.listedAt(), w.src.maxAge.entry) < 0
		w.record(d, result{}, need{kind: needRead, waits: expired})
	}
}

// record adds the need of a name in d to each scope for which it counts, and starts the largest walk that is then due.
// r is the name's record, if it has one.
func (w *walker) record(d *directory, r result, n need) {
	mark := w.src.changes.current()
	notBefore := later(later(mark.lastWrite, *w.src.began.Load()), time.Now().Add(-w.src.maxAge.page))
	if !r.missing() {
		notBefore = later(notBefore, w.src.Notices.Changed(d.log.Prefix, string(r.view().Name)))
	}
	wouldExpireUnused := n.kind < needProbe && mark.mayRiseSoon()
	if wouldExpireUnused || !d.isNewNeed(r, n, notBefore) {
		return
	}
	var scopes []scope
	if n.kind != needRead {
		scopes = append(scopes, scope{d, oneDir})
		w.pay(scope{d, wholeTree}, n)
	}
	child := d
	for parent := w.parent(d); parent != nil; parent = w.parent(parent) {
		above := scope{parent, wholeTree}
		if parent.moveTo(child) {
			scopes = append(scopes, above)
		} else if n.kind == needProbe {
			above.count(n, notBefore) // a reader in sorted order moves too rarely to start a walk by that alone
		}
		child = parent
	}
	active, _ := w.activeWalk(d)
	var due scope
	var duePages int
	for _, s := range scopes {
		if w.pay(s, n) || active != nil || (n.kind == needRead && !n.waits) {
			continue
		}
		s.count(n, notBefore)
		if pages := s.duePages(n); pages > 0 {
			due, duePages = s, pages
		}
	}
	if duePages == 0 && n.kind == needProbe && w.isOnDeepPath(d) {
		due, duePages = scope{d, wholeTree}, 1
	}
	if duePages > 0 {
		w.start(due, duePages, n)
	}
}

// isNewNeed reports whether n would cost an additional request. Repeated uses of one record count once, because one
// HEAD request verifies it.
func (d *directory) isNewNeed(r result, n need, notBefore time.Time) bool {
	if r.missing() || n.kind >= needProbe {
		return true
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	s := scope{d, oneDir}
	s.lapse(n, notBefore)
	names := &s.demand().names
	isNew := !names.has(r.index)
	names.set(r.index)
	return isNew
}

// moveTo records that a need is below a subdirectory of d, and reports whether the previous one was elsewhere.
func (d *directory) moveTo(child *directory) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	tree := scope{d, wholeTree}.demand()
	moved := tree.child != child
	tree.child = child
	return moved
}

// isOnDeepPath reports whether a program has just needed a probe in each of the directories above d. The kernel
// reveals a path one name at a time, so only a recursive listing can save the round trips for the rest.
func (w *walker) isOnDeepPath(d *directory) bool {
	if d.log.Records() > 0 || w.covers(d) {
		return false
	}
	for range minProbes - 1 {
		d = w.parent(d)
		if d == nil {
			return false
		}
		d.mu.Lock()
		own := d.demand[oneDir]
		probed := own != nil && time.Since(own.since[needProbe]) <= maxGap
		d.mu.Unlock()
		if !probed {
			return false
		}
	}
	return true
}

// parent returns nil for the root.
func (w *walker) parent(d *directory) *directory {
	log, _ := w.src.Store.Owner(d.log.ID)
	if log == nil {
		return nil
	}
	return stateOf(log)
}

// isListingFiles reports whether d seems to hold only files, and a long listing that includes it is in progress.
func (w *walker) isListingFiles(d *directory) bool {
	if !w.src.lookupNeedsList() || w.src.Store.Records() < pageNames || d.log.Counts().Dirs > 0 {
		return false
	}
	return w.src.maxAge.file >= minListingTTL && d.listedAt().IsZero() && (!d.isUnlisted() || w.covers(d))
}
