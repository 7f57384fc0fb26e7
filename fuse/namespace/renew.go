package namespace

import (
	"context"
	"errors"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// A mount renews the metadata in use before it expires, so that no open waits and an outage finds it valid. It repeats
// the request that brought the names: a LIST page, or the HEAD of one file. These requests do not depend on each other,
// so they run in parallel, and other nodes send the same ones, so the cluster shares them.
//
// Each lookup that needs no request earns its page a credit, and each renewal costs the page its price. Renewals
// therefore never cost more than they have saved. A part of the credit that a page does not need goes to a pool, which
// pays for the pages that a job in sorted order has not reached yet.
const (
	// maxSavedRenewals limits the credit that lookups earn for their own page or file.
	maxSavedRenewals = 4
	// The pool gets one in poolShare credits. That bounds the cost of pages that were listed, but are never used.
	poolShare = 4
	// freeTTLs is how long after the last lookup or open one page is renewed without credit.
	freeTTLs = 10
	// requestBytes is what a client without a cache reads with one GET request. Opening a large file earns a credit for
	// each, up to maxOpenCredit, which renews a page for about a day.
	requestBytes  = 8 << 20
	maxOpenCredit = 2000 * pagePrice
	// maxRenewedFiles limits the files that are renewed one by one.
	maxRenewedFiles = 256
	// renewalChecks is how often in a TTL the mount looks for renewals that are due.
	renewalChecks = 30
)

// A renewal is a request that can be repeated to verify names.
type renewal struct {
	page  objstore.ListRequest
	file  ref        // if set, the request is a HEAD for this file
	dir   *directory // if set, its pages are unknown, and it is listed once to find them
	price int        // in HEAD requests
	whole bool       // the page is a complete listing

	// Guarded by renewer.mu.
	at        time.Time // of the last response for a page
	credit    int
	lastUse   ref
	misses    int // lookups since missesAt that the page would have saved
	missesAt  time.Time
	isRunning bool
	isBroken  bool // the origin has refused it, perhaps because its token has expired
	isCounted bool // see walker.renewed
}

// A renewer sends the renewals of a mount. It is safe for concurrent use.
type renewer struct {
	src    *source
	walker *walker
	slots  chan struct{} // semaphore of maxParallelListings
	usedAt atomic.Int64  // of the last lookup or open, in Unix nanoseconds

	mu        sync.Mutex            // no other lock is taken while it is held, except those of the directory log
	pages     map[*renewal]struct{} // those that may still be valid
	pool      int                   // in units of 1/poolShare credits
	files     map[ref]*renewal
	lastLarge *renewal // the page of the large file that was opened last
	watch     outageWatch
	isRunning bool // the goroutine of run
}

func newRenewer(src *source) *renewer {
	return &renewer{
		src: src, slots: make(chan struct{}, maxParallelListings),
		pages: make(map[*renewal]struct{}), files: make(map[ref]*renewal),
	}
}

// isEnabled reports whether metadata expires, and lasts long enough to be worth renewing.
func (w *renewer) isEnabled() bool {
	return w.src.maxAge.file >= minListingTTL && w.src.expires()
}

// period returns the age at which metadata is renewed. The rest of the TTL covers thousands of pages.
func (w *renewer) period() time.Duration { return w.src.maxAge.file * 3 / 4 }

// hit records that a lookup has used a valid record.
func (w *renewer) hit(r result) {
	if !w.isEnabled() {
		return
	}
	w.usedAt.Store(time.Now().UnixNano())
	if r.missing() || r.ttl < 0 || r.view().Kind != tree.File {
		return
	}
	page := w.pageOf(r.ref)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.watch.add(r.ref)
	isPolled := page != nil && page.lastUse == r.ref // a HEAD is cheaper for that
	if page == nil || isPolled {
		w.earn(w.renewalOf(r.ref), 1, maxSavedRenewals)
		return
	}
	page.lastUse = r.ref
	if page.credit >= maxSavedRenewals*page.price {
		w.addToPool(1)
	}
	w.earn(page, 1, maxSavedRenewals*page.price)
}

// fetched records that a lookup has needed a request for a record.
func (w *renewer) fetched(r result) {
	if r.missing() || !w.isEnabled() {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.watch.add(r.ref)
	w.ensureRunning()
}

// opened records the open of a file. A job that reads shards opens few files, but saves many requests with each.
func (w *renewer) opened(file ref) {
	v := file.view()
	if v.Size <= objstore.SmallObjectBytes || !w.isEnabled() {
		return
	}
	w.usedAt.Store(time.Now().UnixNano())
	page := w.pageOf(file)
	w.mu.Lock()
	defer w.mu.Unlock()
	credit := int(min(v.Size/requestBytes, maxOpenCredit))
	if page == nil {
		w.earn(w.renewalOf(file), 1+credit, maxOpenCredit/pagePrice)
		return
	}
	if page.dir == nil || page.price <= pagePrice+1 {
		w.lastLarge = page
	}
	w.addToPool(credit)
	w.earn(page, credit-credit/poolShare, maxOpenCredit)
}

// addToPool gives the pool its share of some credit. w.mu must be held.
func (w *renewer) addToPool(credit int) { w.pool = min(w.pool+credit, maxOpenCredit*poolShare) }

// renewalOf returns the renewal of one file, or nil if there are too many. w.mu must be held.
func (w *renewer) renewalOf(file ref) *renewal {
	if w.files[file] == nil && len(w.files) < maxRenewedFiles {
		w.files[file] = &renewal{file: file, price: 1}
	}
	return w.files[file]
}

// earn adds credit to r, which may be nil, up to a limit. w.mu must be held.
func (w *renewer) earn(r *renewal, credit, limit int) {
	w.ensureRunning()
	if r == nil {
		return
	}
	r.credit = max(r.credit, min(r.credit+credit, limit))
	if r.file.dir == nil {
		w.pages[r] = struct{}{}
	}
}

// ensureRunning starts run if necessary. w.mu must be held.
func (w *renewer) ensureRunning() {
	if !w.isRunning {
		w.isRunning = true
		w.src.tasks.Go(w.run)
	}
}

// miss records that a lookup has found an expired record. It renews the record's page in the background if that has the
// credit, or if the misses have cost more. It returns false if the walker should count the miss instead.
func (w *renewer) miss(file ref) bool {
	v := file.view()
	if v.Kind != tree.File || !w.isEnabled() {
		return false
	}
	page := w.pageOf(file)
	if page == nil {
		return false
	}
	mark := w.src.changes.current()
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case page.isBroken, w.src.validFor(page.at, w.src.maxAge.file) >= 0: // the page does not help this name
		return false
	case page.isRunning, mark.mayRiseSoon():
		return true
	case page.credit >= page.price:
		w.start(page)
		return true
	case page.whole: // a listing of the tree above has fuller pages
		return false
	}
	// If each open finds another change, one page would expire before it arrives. A walk finds all changes at once.
	isChanging := page.missesAt.Before(mark.exact)
	if isChanging || time.Since(page.missesAt) > w.src.maxAge.file {
		page.misses = 0
		page.missesAt = time.Now()
	}
	page.misses++
	if page.misses > page.price*3/2 { // with fewer, chance would often suggest a rate that does not pay
		page.misses = 0
		w.start(page)
	}
	return !isChanging
}

// run starts the renewals that are due, for as long as the mount is in use or has valid pages.
func (w *renewer) run() {
	ttl := w.src.maxAge.file
	for backoff.Sleep(w.src.tasks.ctx, ttl/renewalChecks) == nil {
		unused := time.Since(time.Unix(0, w.usedAt.Load()))
		isInUse := unused < w.period() || w.src.HasOpenFiles()
		isDown := w.src.originDown()
		w.mu.Lock()
		if unused > freeTTLs*ttl {
			w.lastLarge = nil
		}
		if isInUse && !isDown {
			w.startDue()
		}
		w.forgetExpired()
		needsProbe := w.watch.needsProbe(ttl)
		w.isRunning = len(w.pages)+len(w.files) > 0 || w.watch.first.dir != nil
		goesOn := w.isRunning
		w.mu.Unlock()
		if needsProbe {
			w.src.Origin.Probe()
		}
		if !goesOn {
			return
		}
	}
}

// forgetExpired forgets the renewals that would come too late. The next miss finds the credit of an expired page. w.mu
// must be held.
func (w *renewer) forgetExpired() {
	hasExpired := func(r *renewal) bool { return time.Since(r.verified()) >= w.src.maxAge.file && !r.isRunning }
	maps.DeleteFunc(w.pages, func(page *renewal, _ struct{}) bool { return hasExpired(page) })
	maps.DeleteFunc(w.files, func(_ ref, r *renewal) bool { return hasExpired(r) || r.credit < r.price })
}

// verified returns the time from which the names of r age. renewer.mu must be held.
func (r *renewal) verified() time.Time {
	if r.file.dir != nil {
		return r.file.dir.Verified(r.file.index)
	}
	return r.at
}

// startDue starts the renewals that are due and can be paid. w.mu must be held.
func (w *renewer) startDue() {
	isDue := func(r *renewal) bool {
		age := time.Since(r.verified())
		isTime := r.dir != nil || (age >= w.period() && age < w.src.maxAge.file)
		return isTime && !r.isRunning && !r.isBroken
	}
	// A job survives an outage only with all its pages, so the pool pays for all that lack credit, or for none.
	lacking := 0
	for page := range w.pages {
		if isDue(page) {
			lacking += max(0, page.price-page.credit)
		}
	}
	poolPays := w.pool >= lacking*poolShare
	if poolPays {
		w.pool -= lacking * poolShare
	}
	for page := range w.pages {
		// One page is renewed even without credit, so that a slow job on a few shards survives an outage.
		if isDue(page) && (poolPays || page.credit >= page.price || page == w.lastLarge) {
			w.start(page)
		}
	}
	for _, r := range w.files {
		if isDue(r) && r.credit >= r.price {
			w.start(r)
		}
	}
}

// start sends r in the background. w.mu must be held.
func (w *renewer) start(r *renewal) {
	r.credit = max(0, r.credit-r.price)
	if r.dir != nil {
		r.isBroken = true
		s := scope{r.dir, oneDir}
		w.src.tasks.Go(func() { w.walker.start(s, s.pages(), need{}) })
		return
	}
	r.isRunning = true
	w.src.tasks.Go(func() {
		at, err := w.send(r)
		w.mu.Lock()
		r.isRunning = false
		r.isBroken = err != nil && !IsTransient(err) && !errors.Is(err, context.Canceled)
		if err == nil {
			r.at = later(r.at, at)
		}
		isNew := err == nil && r.file.dir == nil && !r.isCounted
		r.isCounted = r.isCounted || isNew
		w.mu.Unlock()
		if isNew {
			w.walker.renewed(w.src.knownDir(r.page.Prefix))
		}
	})
}

// send waits for a slot, repeats the request of r, and returns the time of the response.
func (w *renewer) send(r *renewal) (at time.Time, err error) {
	select {
	case w.slots <- struct{}{}:
		defer func() { <-w.slots }()
	case <-w.src.tasks.ctx.Done():
		return at, w.src.tasks.ctx.Err()
	}
	ctx, cancel := w.src.withTimeout(w.src.tasks.ctx)
	defer cancel()
	// With half of the TTL, one of any two nodes adopts the other's response, and from then on they are due together.
	maxAge := w.src.maxAge.file / 2
	// Waiting in this way makes the node notice an outage while the metadata is still valid.
	objstore.UntilOutage(ctx, w.src.Origin, nil, func(ctx context.Context) {
		err = dirlog.CatchFault(func() (err error) {
			if r.file.dir != nil {
				at, err = w.src.renewFile(ctx, r.file, maxAge)
			} else {
				at, err = w.src.renewPage(ctx, r.page, maxAge)
			}
			return err
		})
	})
	return at, err
}
