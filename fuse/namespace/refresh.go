package namespace

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/dirlog"
)

// A directory in use is revalidated by listing it, ahead of expiry, instead of with one HEAD per file. To keep
// this cheaper than the HEADs, requests are counted in tokens, where a token is the cost of one HEAD. A directory
// is listed once the names that were used since its last listing would cost as many tokens as its pages.
const (
	// namesPerToken prices a page of 1,000 names at eight HEADs, about as S3 does.
	namesPerToken = 125
	// firstListingTokens is the cost of the first page of a directory or tree of unknown size. It
	// takes about as long as one lookup, but a program that only probes a few names gains nothing.
	firstListingTokens = 4
	// minRefreshTTL disables refreshing where a listing would expire before it is useful.
	minRefreshTTL = time.Second
	// maxListingWait is the age of a listing after which lookups stop waiting for it.
	maxListingWait = time.Second
	// maxDiscoveryWait replaces maxListingWait in a directory's first listing while its pages keep arriving,
	// because each lookup would cost another LIST. It covers 50 slow pages, and bounds the time that
	// parallel readers lose in a larger directory.
	maxDiscoveryWait = 15 * time.Second
	// maxScheduled limits the directories that have a refresh scheduled.
	maxScheduled = 8 << 10
	// maxBackgroundListings limits concurrent listings that no reader waits for.
	maxBackgroundListings = 32
)

// usage describes the use of a directory since its last listing began. It is guarded by directory.mu.
type usage struct {
	tokens    int
	names     bitset // records used since the last listing began
	scheduled bool
	duration  time.Duration // of the last listing
	retryAt   time.Time     // set after a failed listing
}

func (u *usage) reset() {
	u.tokens = 0
	u.names = nil
}

// cost returns the price of listing d in tokens. d.mu must be held.
func (d *directory) cost() int {
	cost := 1 + d.log.Records()/namesPerToken
	if d.listed.IsZero() {
		cost += firstListingTokens
	}
	return cost
}

// A refresher decides when to list the directories that are in use.
type refresher struct {
	src       *source
	lister    *lister
	walker    *walker
	census    *census
	scheduled atomic.Int64
}

func (r *refresher) enabled() bool {
	return r.src.maxAge.file >= minRefreshTTL && r.src.maxAge.page >= minRefreshTTL
}

// use records a lookup or open of name and schedules a refresh if that has become worthwhile.
func (r *refresher) use(log *dirlog.Dir, name string) {
	if !r.enabled() {
		return
	}
	r.census.wake()
	d := stateOf(log)
	index, known := log.Find(name)
	d.mu.Lock()
	defer d.mu.Unlock()
	if !known || d.usage.names.has(index) {
		return
	}
	d.usage.names.set(index)
	if !r.src.isBulk(ref{log, index}) {
		d.usage.tokens++
		r.schedule(d)
	} else if t := d.tree.Load(); t != nil {
		t.used.Add(1)
	}
	if d.listing != nil || !r.src.hasFreshBulk(log) || remaining(d.listed, r.src.maxAge.entry) >= 0 {
		r.extendListings(d, 1)
	}
}

// extendListings lets the running listings that include d proceed after the use of a name. d.mu must be held.
func (r *refresher) extendListings(d *directory, tokens int) {
	r.walker.grant(d.log, 1)
	if l := d.listing; l != nil {
		l.window += tokens * namesPerToken
		l.advance(0)
	}
}

// isListingFiles reports whether a long listing is on its way to a directory that seems to hold only files.
func (r *refresher) isListingFiles(log *dirlog.Dir) bool {
	if !r.src.lookupNeedsList() || r.src.Store.Records() < pageNames || log.Counts().Dirs > 0 {
		return false
	}
	d := stateOf(log)
	d.mu.Lock()
	defer d.mu.Unlock()
	return r.enabled() && d.listed.IsZero() && (d.listing != nil || r.walker.covers(log))
}

// refreshAge returns the age at which to refresh a listing so that the new one
// completes in time. d.mu must be held.
func (r *refresher) refreshAge(d *directory) time.Duration {
	ttl := r.src.maxAge.page
	return max(ttl/2, ttl*7/8-2*d.usage.duration)
}

// startIfUsed starts a listing if d has at least the given tokens. It returns the listing in progress, if any.
// d.mu must be held.
func (r *refresher) startIfUsed(d *directory, tokens int) *listing {
	if d.listing != nil || d.usage.tokens < tokens || time.Now().Before(d.usage.retryAt) || r.src.originDown() {
		return d.listing
	}
	if r.lister.limit.tryAcquire() != nil {
		return nil
	}
	window := 2 * d.log.Records() // the directory may have grown, or its last listing may have been abandoned
	// This maximum age excludes the pages being replaced, but admits those that
	// another node's refresh has just fetched.
	return r.lister.startBackground(d, r.refreshAge(d)/2, window)
}

// schedule arranges for d to be listed before it expires. d.mu must be held.
func (r *refresher) schedule(d *directory) {
	if d.usage.scheduled || d.listed.IsZero() || d.usage.tokens < 2*d.cost() ||
		r.src.maxAge.entry == Forever || r.scheduled.Load() >= maxScheduled || !r.src.Hints.Charge(refreshBytes) {
		return
	}
	d.usage.scheduled = true
	r.scheduled.Add(1)
	r.src.tasks.Go(func() {
		defer r.scheduled.Add(-1)
		defer r.src.Hints.Release(refreshBytes)
		r.refresh(r.src.tasks.ctx, d)
	})
}

// refresh waits until d is due, and lists it unless another listing has come first.
func (r *refresher) refresh(ctx context.Context, d *directory) {
	d.mu.Lock()
	listed := d.listed
	age := r.refreshAge(d)
	d.mu.Unlock()
	if backoff.Sleep(ctx, remaining(listed, age)) != nil {
		return
	}
	if d.log.Records() < pageNames/minDirsPerPage && !d.hasBulk.Load() && d.listedAt().Equal(listed) {
		// Its small siblings are due too, and a page of a recursive listing revalidates many of them.
		r.walker.countWait(d.log, 1)
		r.walker.grant(d.log, pageTokens)
		if r.walker.covers(d.log) && backoff.Sleep(ctx, remaining(listed, r.src.maxAge.page)/2) != nil {
			return
		}
	}
	if !r.lister.acquire(ctx) {
		return
	}
	defer r.lister.release()
	var l *listing
	d.mu.Lock()
	if d.listed.Equal(listed) {
		l = r.startIfUsed(d, 2*d.cost())
	}
	d.mu.Unlock()
	if l != nil {
		<-l.done
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.usage.scheduled = false
	if d.listed.After(listed) {
		r.schedule(d)
	}
}

// await is called instead of a HEAD. If a listing is running or worthwhile, await
// waits briefly for it and reports whether resolved became true.
func (r *refresher) await(ctx context.Context, log *dirlog.Dir, name string, resolved func() bool) bool {
	if !r.enabled() {
		return false
	}
	d := stateOf(log)
	index, known := log.Find(name)
	if !known && d.isUnlisted() {
		r.walker.await(ctx, log, name, pageTokens)
		if resolved() {
			return true
		}
	}
	if !r.src.hasFreshBulk(log) { // otherwise a few large or missing files would have the whole dataset listed
		r.walker.descend(log)
		r.walker.countWait(log, 1)
	}
	d.mu.Lock()
	l := d.listing
	maxAge := maxListingWait
	firstFew := l == nil && log.Records() < namesPerToken // see firstListingTokens
	switch {
	case !known && !firstFew && r.src.lookupNeedsList() && !r.src.Store.ShouldShrink():
		d.usage.tokens += pageTokens
		r.extendListings(d, pageTokens)
		if d.listed.IsZero() {
			maxAge = maxDiscoveryWait
		}
	case !known || r.src.isBulk(ref{log, index}): // use counts the other names
		d.usage.tokens++
		r.extendListings(d, 1)
	}
	if remaining(d.listed, r.src.maxAge.page) < 0 {
		cost := d.cost()
		if d.hasBulk.Load() || r.walker.covers(log) { // a page for a few names would be wasted
			cost = max(cost, 1+firstListingTokens)
		}
		l = r.startIfUsed(d, cost)
	}
	d.mu.Unlock()
	if l == nil {
		return false
	}
	for {
		d.mu.Lock()
		progress := l.progress
		running := d.listing == l && !l.paused()
		d.mu.Unlock()
		if ok := resolved(); ok || !running {
			return ok
		}
		select {
		case <-progress:
		case <-time.After(min(maxListingWait, remaining(l.started, maxAge))):
			return false
		case <-ctx.Done():
			return false
		}
	}
}
