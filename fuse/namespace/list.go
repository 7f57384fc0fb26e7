package namespace

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// A lister runs directory listings and streams them to concurrent readers.
type lister struct {
	src *source

	mu   sync.Mutex
	dirs map[*dirlog.Dir]*directory
}

func newLister(src *source) *lister {
	return &lister{src: src, dirs: make(map[*dirlog.Dir]*directory)}
}

func (ls *lister) dir(log *dirlog.Dir) *directory {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	d := ls.dirs[log]
	if d == nil {
		d = &directory{log: log, listed: log.Listed()}
		ls.dirs[log] = d
	}
	return d
}

// scan emits the visible entries from pos on until emit returns false. It returns
// the position reached and whether it stopped for lack of further pages.
func (ls *lister) scan(log *dirlog.Dir, pos uint32, emit func(result, uint32) bool) (_ uint32, pending bool) {
	d := ls.dir(log)
	d.mu.Lock()
	defer d.mu.Unlock()
	for ; pos < log.Len(); pos++ {
		current, v := d.classify(pos)
		if v == undecided || v == visible && !emit(ls.src.result(ref{log, current}), pos) {
			return pos, v == undecided
		}
	}
	return pos, d.listing != nil && !d.listing.bypassed
}

// wait implements Namespace.WaitDir for a key prefix.
func (ls *lister) wait(ctx context.Context, log *dirlog.Dir, pos uint32) error {
	d := ls.dir(log)
	l := ls.ensureListing(d, pos)
	if l == nil {
		return nil
	}
	for {
		progress := d.subscribe(l, &pos)
		if progress == nil {
			return nil
		}
		var down <-chan struct{}
		if ls.src.maxAge.serveStale && !d.listedAt().IsZero() {
			down = ls.src.outage.started()
		}
		select {
		case <-progress:
		case <-time.After(outageThreshold):
			ls.bypass(d, l, errSlowOrigin)
		case <-down:
			ls.bypass(d, l, errSlowOrigin)
		case <-ctx.Done():
		}
		done, err := d.unsubscribe(l)
		if IsTransient(err) && !errors.Is(err, errListingIdle) && ls.bypass(d, l, err) {
			return nil
		}
		if err = errors.Join(ctx.Err(), err); err != nil || done {
			return err
		}
	}
}

// bypass declares an outage and switches the readers of l to the previous
// listing. It returns false if there is none that they may use.
func (ls *lister) bypass(d *directory, l *listing, cause error) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !ls.src.maxAge.serveStale || d.listed.IsZero() {
		return false
	}
	ls.src.outage.begin(cause)
	if d.listing == l && !l.bypassed {
		l.bypassed = true
		l.broadcast()
	}
	return true
}

// ensureListing returns the listing in progress, starting one if a reader at pos
// needs it. It returns nil if the recorded entries suffice.
func (ls *lister) ensureListing(d *directory, pos uint32) *listing {
	d.mu.Lock()
	defer d.mu.Unlock()
	expired := d.listed.IsZero() || pos == 0 && remaining(d.listed, ls.src.maxAge.entry) < 0
	switch {
	case d.listing != nil || !expired:
	case ls.src.maxAge.serveStale && !d.listed.IsZero() && ls.src.outage.active():
		ls.src.Stats.StaleResponses.Add(1)
	default:
		ls.start(d, ls.src.maxAge.page)
	}
	return d.listing
}

// start begins a listing with pages no older than maxAge. d.mu must be held.
func (ls *lister) start(d *directory, maxAge time.Duration) *listing {
	l := newListing(d.log, ls.src.Rules)
	d.listing = l
	ls.src.tasks.Go(func() {
		err := catchFault(func() error { return ls.run(ls.src.tasks.ctx, d, l, maxAge) })
		d.mu.Lock()
		defer d.mu.Unlock()
		l.err, d.listing = err, nil
		close(l.progress)
	})
	return l
}

func (ls *lister) run(ctx context.Context, d *directory, l *listing, maxAge time.Duration) error {
	req := objstore.ListRequest{Prefix: d.log.Prefix, Delimiter: "/"}
	for {
		gen := d.log.Generation()
		page, at, err := ls.src.list(ctx, req, maxAge)
		if err != nil {
			return fmt.Errorf("list %q: %w", req.Prefix, err)
		}
		if l.etags == etagsUnknown {
			l.etags = ls.probeETags(ctx, page)
		}
		if err := ls.addPage(d, l, page, at, gen); err != nil || page.Next == "" {
			return err
		}
		req.Token = page.Next
		if err := d.throttle(ctx, l); err != nil {
			return err
		}
	}
}

// addPage records a page and wakes the readers of l.
func (ls *lister) addPage(d *directory, l *listing, page objstore.Page, at time.Time, gen dirlog.Generation) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	l.oldest = earlier(l.oldest, at)
	entries, skipped := l.pages.Add(page)
	l.count += len(entries)
	for _, k := range skipped {
		ls.src.skip(k.Key, k.Reason)
	}
	for _, e := range entries {
		if e.Kind == tree.File && (e.ETag == "" && ls.skipUnversioned(d, l, e) || ls.deferToDir(d, l, e)) {
			continue
		}
		index, _, err := d.log.Put(e, at, gen)
		if err != nil {
			return err
		}
		l.seen.set(index)
	}
	l.bypassed = false
	l.broadcast()
	if page.Next == "" {
		return d.complete(l)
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
