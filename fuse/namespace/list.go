package namespace

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// A lister runs directory listings and streams them to concurrent readers.
type lister struct {
	src     *source
	renewer *renewer
	limit   listingLimit
}

func newLister(src *source, r *renewer) *lister {
	return &lister{src: src, renewer: r, limit: listingLimit{memory: src.Listings}}
}

// stateOf returns the listing state of a directory.
func stateOf(log *dirlog.Dir) *directory {
	if log.Listing.Load() == nil {
		log.Listing.CompareAndSwap(nil, newDirectory(log))
	}
	return log.Listing.Load().(*directory)
}

// A reader is one pass of a program over a directory, which may take many calls and listings.
type reader struct {
	dir       *directory
	notBefore time.Time // older pages would show a state from before the pass began
}

// hasListing reports whether the last complete listing is new enough. dir.mu must be held.
func (r reader) hasListing() bool { return !r.dir.listed.IsZero() && !r.dir.listed.Before(r.notBefore) }

// A scanEnd is the reason why a scan has stopped.
type scanEnd int

const (
	scanDone      scanEnd = iota // at the end of the directory, or because emit returned false
	needsPage                    // the listing has not decided the next name yet
	needsReveal                  // the next name would show a change; see source.reveal
	needsRemovals                // going on would show that a name is gone
)

// scan emits the visible entries from pos on until emit returns false. It returns the position reached.
func (ls *lister) scan(r reader, pos uint32, emit func(result, uint32) bool) (uint32, scanEnd) {
	d := r.dir
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.history.hidesRemoval() {
		return pos, needsRemovals
	}
	l := d.listing
	if r.hasListing() {
		l = nil // it is for later readers
	}
	for pos = d.log.Seek(pos); pos < d.log.Len(); pos = d.log.Seek(pos + 1) {
		switch current, v := d.classify(l, pos); {
		case v == hidden:
		case v == undecided:
			return pos, needsPage
		case ls.src.hidesRecord(d, current):
			return pos, needsReveal
		case !emit(ls.src.result(ref{d.log, current}), pos):
			return pos, scanDone
		}
	}
	if l.blocking() {
		return pos, needsPage
	}
	return pos, scanDone
}

// waitWhileListing is like wait with a timeout, which restarts as long as names arrive. A reader can have to wait for
// all the pages before its position.
func (ls *lister) waitWhileListing(ctx context.Context, r reader, pos uint32) error {
	for {
		before := r.dir.received.Load()
		limited, cancel := ls.src.withTimeout(ctx)
		err := ls.wait(limited, r, pos)
		timedOut := err != nil && limited.Err() != nil && ctx.Err() == nil
		cancel()
		if !timedOut || r.dir.received.Load() == before {
			return err
		}
	}
}

// wait blocks until scan can proceed at pos.
func (ls *lister) wait(ctx context.Context, r reader, pos uint32) error {
	d := r.dir
	l, retry := ls.ensureListing(r, pos)
	for ; retry != nil; l, retry = ls.ensureListing(r, pos) {
		if ls.limit.exhausted() {
			return dirlog.ErrNoMemory
		}
		select {
		case <-retry:
		case <-time.After(staleTTL): // an outage may have made the previous listing usable
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if l == nil {
		return nil
	}
	for {
		progress := d.subscribe(l, &pos)
		if progress == nil {
			return nil
		}
		ls.awaitProgress(ctx, d, l, progress)
		done, err := d.unsubscribe(l)
		if IsTransient(err) && !errors.Is(err, errListingIdle) && ls.bypass(d, l) {
			return nil
		}
		if ls.src.listingUsableInOutage(d, d.listedAt()) && awaitsVerdict(ctx, err) {
			return ls.wait(ctx, r, pos)
		}
		err = errors.Join(ctx.Err(), err)
		if err != nil || (done && !l.superseded) {
			return err
		}
		if done {
			return ls.wait(ctx, r, pos)
		}
	}
}

// awaitProgress waits for progress. If the origin is down, it bypasses l instead.
func (ls *lister) awaitProgress(ctx context.Context, d *directory, l *listing, progress <-chan struct{}) {
	wait := func(ctx context.Context) {
		select {
		case <-progress:
		case <-ctx.Done():
		}
	}
	if !ls.src.listingUsableInOutage(d, d.listedAt()) {
		wait(ctx)
		return
	}
	objstore.UntilOutage(ctx, ls.src.Origin, func(context.Context) bool { return ls.bypass(d, l) }, wait)
}

// bypass switches the readers of l to the previous listing. It returns false unless the origin is
// down and they may use that listing.
func (ls *lister) bypass(d *directory, l *listing) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !ls.src.listingUsableInOutage(d, d.listed) || !ls.src.originDown() {
		return false
	}
	ls.src.Origin.CountStale()
	if d.listing == l && !l.bypassed {
		l.bypassed = true
		l.broadcast()
	}
	return true
}

// ensureListing returns the listing in progress, starting one if a reader at pos
// needs it. It returns nil if the recorded entries suffice.
// If the listing cannot start yet, the caller must wait for retry and call it again.
func (ls *lister) ensureListing(r reader, pos uint32) (_ *listing, retry <-chan struct{}) {
	d := r.dir
	d.mu.Lock()
	defer d.mu.Unlock()
	down := ls.src.originDown()
	continuesInOutage := pos > 0 && down && d.listing == nil && !d.listed.IsZero()
	if r.hasListing() || continuesInOutage {
		return nil, nil
	}
	if l := d.listing; l != nil && pos == 0 {
		tooOld := l.oldest.Before(r.notBefore) && !down
		switch {
		case l.gen != d.log.Generation(), tooOld && l.paused():
			l.superseded = true
			d.finish(l, nil)
		case tooOld: // if each new reader started over, no listing would end while changes keep coming
			return nil, l.progress
		}
	}
	if l := d.listing; l != nil && pos == 0 && l.bypassed {
		l.bypassed = false // the outage may have ended, or the previous listing become too old
	}
	switch l := d.listing; {
	case l != nil:
		return l, nil
	case ls.src.listingUsableInOutage(d, d.listed) && down:
		ls.src.Origin.CountStale()
		return nil, nil
	}
	retry = ls.limit.tryAcquire()
	if retry != nil {
		return nil, retry
	}
	return ls.start(d), nil
}

// start begins a listing. The caller must hold d.mu and have acquired ls.limit.
func (ls *lister) start(d *directory) *listing {
	ctx, cancel := context.WithCancel(ls.src.tasks.ctx)
	l := newListing(d.log, ls.src.Rules)
	l.cancel = cancel
	d.listing = l
	allowStale := !ls.src.listingUsableInOutage(d, d.listed) // otherwise the previous listing is the fallback
	relist := ls.shouldRelist(d)
	ls.src.tasks.Go(func() {
		err := dirlog.CatchFault(func() error { return ls.run(ctx, d, l, allowStale) })
		ls.limit.release()
		d.mu.Lock()
		d.finish(l, err)
		d.mu.Unlock()
		if relist && err == nil {
			// After an error, the next reader lists the directory itself.
			_ = dirlog.CatchFault(func() error { return ls.relistUntilUnchanged(ls.src.tasks.ctx, d) })
		}
	})
	return l
}

func (ls *lister) run(ctx context.Context, d *directory, l *listing, allowStale bool) error {
	var latest stampedPage
	isLarge := true // until the first page shows otherwise; such a listing may predate a new job
	list := func(ctx context.Context, req objstore.ListRequest) (page objstore.Page, err error) {
		s := ls.src
		gen := d.log.Generation()
		var at time.Time
		if isLarge {
			q := s.query(s.maxAge.page, s.Notices.Changed(req.Prefix, ""), allowStale)
			page, at, err = s.listSince(ctx, req, q)
			isLarge = req.Token != "" || (page.Next != "" && len(page.Objects)+len(page.Prefixes) >= pageNames)
		}
		if !isLarge && err == nil && (at.IsZero() || at.Before(*s.began.Load())) {
			page, at, err = s.list(ctx, req, s.maxAge.page, allowStale)
		}
		if err != nil {
			return page, fmt.Errorf("list %q: %w", req.Prefix, err)
		}
		latest = stampedPage{page, at, gen, ls.renewer.newPage(req, page, at)}
		return page, nil
	}
	for page, err := range d.pages(ctx, list) {
		if err != nil {
			return err
		}
		if err := ls.addPage(d, l, latest); err != nil || page.Next == "" {
			return err
		}
		if err := d.throttle(ctx, l); err != nil {
			return err
		}
	}
	return nil
}

// pages returns the pages that list the names in d.
func (d *directory) pages(ctx context.Context, list objstore.ListFunc) iter.Seq2[objstore.Page, error] {
	return objstore.Pages(ctx, list, objstore.ListRequest{Prefix: d.log.Prefix, Delimiter: "/"})
}

// A stampedPage holds the entries of one directory on a page, and where they came from.
type stampedPage struct {
	objstore.Page
	at      time.Time         // when the page was current
	gen     dirlog.Generation // of the directory before the request
	renewal *renewal          // may be nil
}

func (ls *lister) addPage(d *directory, l *listing, page stampedPage) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.listing != l {
		return context.Canceled
	}
	d.received.Add(int64(len(page.Objects) + len(page.Prefixes)))
	return ls.record(d, l, page)
}

// listPage requests and records one page of a listing that has no readers.
func (ls *lister) listPage(
	ctx context.Context, d *directory, l *listing, req objstore.ListRequest, maxAge time.Duration,
) (objstore.Page, error) {
	gen := d.log.Generation()
	page, at, err := ls.src.list(ctx, req, maxAge, false)
	if err != nil {
		return page, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return page, ls.record(d, l, stampedPage{page, at, gen, ls.renewer.newPage(req, page, at)})
}

// record stores a page and wakes the readers of l. d.mu must be held.
func (ls *lister) record(d *directory, l *listing, stamped stampedPage) error {
	page, at, gen := stamped.Page, stamped.at, stamped.gen
	if len(page.Objects)+len(page.Prefixes) > 0 {
		d.log.ConfirmPath(at)
	}
	if !l.received && gen == d.log.Generation() {
		ls.src.observeTime(d, page, at)
	}
	l.received = true
	l.oldest = earlier(l.oldest, at)
	held := l.pages.Held()
	entries, skipped := l.pages.Add(page)
	l.count += len(entries)
	for _, k := range skipped {
		ls.src.skip(k.Key, k.Reason)
	}
	for _, e := range entries {
		if e.Kind == tree.File && ((e.ETag == "" && d.keepETag(l, e)) || ls.deferToDir(d, l, e)) {
			continue
		}
		entryAt, entryGen := at, gen
		if slices.Contains(held, e) { // it came with an earlier page
			entryAt, entryGen = l.heldAt, l.heldGen
		}
		index, err := ls.src.put(d, e, entryAt, entryGen)
		if err != nil {
			return err
		}
		l.seen.set(index)
	}
	if !slices.ContainsFunc(l.pages.Held(), func(e tree.Entry) bool { return slices.Contains(held, e) }) {
		l.heldAt, l.heldGen = at, gen
	}
	ls.renewer.addSpan(d, l, page, stamped.renewal)
	l.bypassed = false
	l.broadcast()
	if page.Next == "" {
		return ls.src.complete(d, l)
	}
	return nil
}

// deferToDir reports whether file has the name of a known directory, in which
// case it must not be recorded yet. d.mu must be held.
func (ls *lister) deferToDir(d *directory, l *listing, file tree.Entry) bool {
	dir, ok := findDir(d.log, file.Name)
	if ok && l.seen.has(dir.index) {
		ls.src.skip(d.log.Prefix+file.Name, tree.Shadowed)
	} else if ok {
		l.overDirs[dir.index] = file
	}
	return ok
}
