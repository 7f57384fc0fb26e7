package namespace

import (
	"context"
	"errors"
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
// therefore never cost more than they have saved.
const (
	// maxSavedRenewals limits the credit that lookups earn. It lets a page outlast a pause of twelve default TTLs.
	maxSavedRenewals = 16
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
	file  ref  // if set, the request is a HEAD for this file
	price int  // in HEAD requests
	whole bool // the page is a complete listing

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
	paid      map[*renewal]struct{} // the pages that can pay for a renewal
	files     map[ref]*renewal
	lastLarge *renewal // the page of the large file that was opened last
	watch     outageWatch
	isRunning bool // the goroutine of run
}

func newRenewer(src *source) *renewer {
	return &renewer{
		src: src, slots: make(chan struct{}, maxParallelListings),
		paid: make(map[*renewal]struct{}), files: make(map[ref]*renewal),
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
	page := stateOf(r.dir).pageOf(r.view().Name)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.watch.add(r.ref)
	isPolled := page != nil && page.lastUse == r.ref // a HEAD is cheaper for that
	if page == nil || isPolled {
		w.earn(w.renewalOf(r.ref), 1, maxSavedRenewals)
		return
	}
	page.lastUse = r.ref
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
	page := stateOf(file.dir).pageOf(v.Name)
	w.mu.Lock()
	defer w.mu.Unlock()
	credit := int(min(v.Size/requestBytes, maxOpenCredit))
	if page == nil {
		w.earn(w.renewalOf(file), 1+credit, maxOpenCredit/pagePrice)
		return
	}
	w.lastLarge = page
	w.earn(page, credit, maxOpenCredit)
}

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
	if r.file.dir == nil && r.credit >= r.price {
		w.paid[r] = struct{}{}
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
	page := stateOf(file.dir).pageOf(v.Name)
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

// run starts the renewals that are due, for as long as the mount is in use.
func (w *renewer) run() {
	for backoff.Sleep(w.src.tasks.ctx, w.src.maxAge.file/renewalChecks) == nil {
		isInUse := time.Since(time.Unix(0, w.usedAt.Load())) < w.period() || w.src.HasOpenFiles()
		isDown := w.src.originDown()
		w.mu.Lock()
		renews := isInUse && (len(w.paid)+len(w.files) > 0 || w.lastLarge != nil)
		if renews && !isDown {
			w.startDue()
		}
		needsProbe := w.watch.needsProbe(w.src.maxAge.file)
		w.isRunning = renews || w.watch.first.dir != nil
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

// startDue starts the renewals that are due, and forgets those that have expired. The
// next miss finds the credit of an expired page. w.mu must be held.
func (w *renewer) startDue() {
	ttl := w.src.maxAge.file
	isDue := func(r *renewal, at time.Time) bool {
		age := time.Since(at)
		return age >= w.period() && age < ttl && !r.isRunning && !r.isBroken
	}
	for page := range w.paid {
		if page.credit < page.price || time.Since(page.at) >= ttl {
			delete(w.paid, page)
		} else if isDue(page, page.at) {
			w.start(page)
		}
	}
	// One page is renewed even without credit, so that a slow job on a few shards survives an outage.
	if page := w.lastLarge; page != nil && isDue(page, page.at) {
		w.start(page)
	}
	for file, r := range w.files {
		verified := file.dir.Verified(file.index)
		if r.credit < r.price || time.Since(verified) >= ttl {
			delete(w.files, file)
		} else if isDue(r, verified) {
			w.start(r)
		}
	}
}

// start sends r in the background. w.mu must be held.
func (w *renewer) start(r *renewal) {
	r.isRunning = true
	r.credit = max(0, r.credit-r.price)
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
