package namespace

import (
	"context"
	"sort"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// A span holds the files of a directory that came with one page. It begins after the previous span. Spans only assign
// credit, so it does no harm if they are outdated, or if an origin does not sort its listings.
type span struct {
	last string // name; empty if the span reaches to the end of the directory
	page *renewal
}

func findPage(spans []span, name []byte) *renewal {
	i := sort.Search(len(spans), func(i int) bool { return spans[i].last == "" || spans[i].last >= string(name) })
	if i == len(spans) {
		return nil
	}
	return spans[i].page
}

// pageOf returns the page that would list a file, or nil if that is unknown. A restart keeps listings but not their
// pages, so one renewal then stands for the whole directory.
func (w *renewer) pageOf(file ref) *renewal {
	d := stateOf(file.dir)
	if d.spans.Load() == nil {
		if d.listedAt().IsZero() || !w.src.Bucket.IsObjectStore() {
			return nil
		}
		price := scope{d, oneDir}.pages() * (pagePrice + 1)
		d.spans.CompareAndSwap(nil, &[]span{{page: &renewal{dir: d, price: price, at: time.Now()}}})
	}
	return findPage(*d.spans.Load(), file.view().Name)
}

// newPage returns the renewal for a page that was current at the given time, or nil if it cannot verify any file.
func (w *renewer) newPage(req objstore.ListRequest, page objstore.Page, at time.Time) *renewal {
	if !w.isEnabled() || len(page.Objects) == 0 || page.Objects[0].ETag == "" {
		return nil
	}
	r := &renewal{page: req, at: at, price: pagePrice + 1, whole: req.Token == "" && page.Next == ""}
	if !w.src.Bucket.IsObjectStore() { // a file system is asked about each name
		r.price = len(page.Objects)
	}
	return r
}

// addSpan records that the files of d on a page of the listing l came with r, which may be nil. Once l has got as far
// as the previous listing, its spans replace those and inherit their credit. d.mu must be held.
func (w *renewer) addSpan(d *directory, l *listing, page objstore.Page, r *renewal) {
	if r != nil && len(page.Objects) > 0 {
		var last string
		if page.Next != "" {
			last = strings.Clone(page.Objects[len(page.Objects)-1].Key[len(d.log.Prefix):])
		}
		l.spans = append(l.spans, span{last, r})
	}
	spans := l.spans
	var old []span
	if previous := d.spans.Load(); previous != nil {
		old = *previous
	}
	switch {
	case len(spans) == 0, len(spans) < len(old) && page.Next != "":
		return
	case isListedWithTree(old) && spans[0].page.page.Delimiter != "" && spans[0].page.whole:
		return // the page of the tree renews other directories too
	}
	d.spans.Store(&spans)
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(old) > 0 && old[0].page == spans[0].page {
		w.earn(r, 0, 0)
		return
	}
	for _, s := range spans {
		w.earn(s.page, 0, 0)
	}
	for i, s := range old {
		delete(w.pages, s.page)
		heir := spans[min(i, len(spans)-1)].page
		credit := s.page.credit
		s.page.credit = 0
		if w.lastLarge == s.page {
			w.lastLarge = heir
		}
		if credit > 0 {
			w.earn(heir, credit, max(credit, maxSavedRenewals*heir.price))
		}
	}
}

// isListedWithTree reports whether a recursive listing has brought the spans, and has reached their directory's end.
func isListedWithTree(spans []span) bool {
	if len(spans) == 0 || spans[0].page.dir != nil {
		return false
	}
	return spans[0].page.page.Delimiter == "" && spans[len(spans)-1].last == ""
}

// renewPage verifies the known files on a page, and returns the page's time. A file that the page lacks just expires.
func (s *source) renewPage(ctx context.Context, req objstore.ListRequest, maxAge time.Duration) (time.Time, error) {
	if !s.Listings.Charge(listingBytes) {
		return time.Time{}, context.Canceled // the names expire, and a miss tries again
	}
	defer s.Listings.Release(listingBytes)
	invalidations := s.invalidations.Load()
	page, at, err := s.list(ctx, req, maxAge, false)
	for objects := page.Objects; err == nil && len(objects) > 0; {
		prefix, _ := splitKey(objects[0].Key)
		n := 1
		for n < len(objects) && isDirectlyIn(prefix, objects[n].Key) {
			n++
		}
		if log := s.knownDir(prefix); log != nil {
			err = s.verifyFiles(stateOf(log), objects[:n], pageStamp{at: at, invalidations: invalidations})
		}
		objects = objects[n:]
	}
	return at, err
}

// renewFile is like renewPage for one file.
func (s *source) renewFile(ctx context.Context, file ref, maxAge time.Duration) (time.Time, error) {
	invalidations := s.invalidations.Load()
	info, at, err := s.head(ctx, s.object(file).Key, maxAge, refuseStale)
	if err != nil {
		return at, err
	}
	return at, s.verifyFiles(stateOf(file.dir), []objstore.Info{info}, pageStamp{at: at, invalidations: invalidations})
}

// verifyFiles records those of the objects in d that are known as files.
func (s *source) verifyFiles(d *directory, objects []objstore.Info, response pageStamp) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	gen := s.generation(d.log, response)
	for _, o := range objects {
		name := o.Key[len(d.log.Prefix):]
		index, ok := d.log.Find(name)
		if !ok || o.ETag == "" || d.log.View(index, false).Kind != tree.File {
			continue
		}
		// A polled file may have changed again. If that were found at once, it would expire this page, and so on.
		if s.changes.current().newest == (ref{d.log, index}) && time.Since(d.log.Verified(index)) < s.maxAge.file/2 {
			continue
		}
		if _, err := s.put(d, tree.FileEntry(name, o), response.at, gen); err != nil {
			return err
		}
	}
	d.log.ConfirmPath(response.at)
	return nil
}

// generation returns the generation in which to record the entries of a response in d. After an invalidation it is an
// outdated one, so that the entries count as unverified.
func (s *source) generation(d *dirlog.Dir, response pageStamp) dirlog.Generation {
	gen := d.Generation()
	if s.invalidations.Load() != response.invalidations {
		gen--
	}
	return gen
}

// splitKey returns the prefix of a key's directory, and the name in it.
func splitKey(key string) (dir, name string) {
	end := strings.LastIndexByte(key, '/') + 1
	return key[:end], key[end:]
}

func isDirectlyIn(dir, key string) bool {
	name, ok := strings.CutPrefix(key, dir)
	return ok && !strings.Contains(name, "/")
}
