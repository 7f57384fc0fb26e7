package namespace

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

const (
	safeKeyBytes = 1024     // every origin accepts keys of this length
	maxMissing   = 32 << 10 // cached negative lookups
	missingBytes = 512      // memory of one, with the longest name
)

// A resolver looks up and revalidates single names.
type resolver struct {
	src     *source
	lister  *lister
	walker  *walker
	renewer *renewer
}

// A missingKey includes the generation so that invalidation makes it unreachable.
type missingKey struct {
	dir  *dirlog.Dir
	gen  dirlog.Generation
	name string
}

// findDir returns the newest record of name if that is a directory.
func findDir(d *dirlog.Dir, name string) (ref, bool) {
	index, ok := d.Find(name)
	return ref{d, index}, ok && d.View(index, false).Kind == tree.Dir
}

// last returns the most recent result for name, which may have expired. It
// returns false if there is none or it has been invalidated.
func (r *resolver) last(d *dirlog.Dir, name string) (result, bool) {
	if r.src.Rules.Check(d.Prefix, name) != tree.OK {
		return result{ttl: Forever}, true
	}
	// Read the listing time first: a listing that completes after Find may add the name.
	verified := stateOf(d).listedAt()
	index, ok := d.Find(name)
	if !ok {
		verified = earlier(verified, stateOf(d).listedAt()) // an eviction may have removed it
		if at, _ := r.src.missing.Get(missingKey{d, d.Generation(), name}); at.After(verified) {
			verified = at
		}
		return r.src.absence(d, name, verified), !verified.IsZero()
	}
	verified = d.Verified(index)
	v := d.View(index, false)
	if v.Deleted {
		return r.src.absence(d, name, verified), !verified.IsZero()
	}
	return r.src.result(ref{d, index}), !v.NoETag && !verified.IsZero()
}

// absence returns the result for a name that was missing at the given time.
func (s *source) absence(d *dirlog.Dir, name string, verified time.Time) result {
	if verified.Before(s.floor(d.Prefix, name)) {
		return result{ttl: -1}
	}
	return result{ttl: s.validFor(verified, s.maxAge.missing)}
}

// result returns an existing record with its remaining lifetime.
func (s *source) result(r ref) result {
	v := r.view()
	maxAge := s.maxAge.entry
	if v.Kind == tree.File {
		maxAge = s.maxAge.file
	}
	verified := r.dir.Verified(r.index)
	if verified.Before(s.changes.current().floor(r)) || verified.Before(s.floor(r.dir.Prefix, string(v.Name))) {
		return result{ref: r, ttl: -1}
	}
	return result{ref: r, ttl: remaining(verified, maxAge)}
}

// cached returns the result for name if no origin request is needed.
func (r *resolver) cached(d *dirlog.Dir, name string) (result, bool) {
	res, ok := r.last(d, name)
	if !ok || res.ttl >= 0 {
		return res, ok
	}
	if !r.src.originDown() || !r.src.resultUsableInOutage(res) {
		return result{}, false
	}
	r.src.Origin.CountStale()
	return result{ref: res.ref, ttl: staleTTL}, true
}

// lookup returns the cached result for name, revalidating it if necessary.
func (r *resolver) lookup(ctx context.Context, d *dirlog.Dir, name string) (result, error) {
	last, ok := r.last(d, name)
	revalidate := func(ctx context.Context) (result, error) { return r.revalidate(ctx, d, name, last) }
	switch {
	case ok && last.ttl >= 0:
		return last, nil
	case !ok || !r.src.resultUsableInOutage(last):
		return revalidate(ctx)
	}
	usable := func(context.Context) bool { return r.src.resultUsableInOutage(last) }
	res, fresh, err := r.src.withFallback(ctx, usable, revalidate)
	if !fresh {
		return result{ref: last.ref, ttl: staleTTL}, nil
	}
	return res, err
}

// revalidate gets a new result for name in the cheapest way. last is the previous result.
func (r *resolver) revalidate(ctx context.Context, d *dirlog.Dir, name string, last result) (res result, _ error) {
	resolved := func() (ok bool) {
		res, ok = r.cached(d, name)
		return ok
	}
	isDir := !last.missing() && last.view().Kind == tree.Dir
	var witness ref // a file that shows that the directory exists
	if isDir && !d.Verified(last.index).IsZero() {
		witness = r.src.firstFile(last.ref)
	}
	isProbe := last.missing() || (isDir && witness.dir == nil)
	// A file system is asked about each name on a page, so listing it again would save nothing.
	mayWalk := last.missing() || (!r.renewer.miss(last.ref) && r.src.Bucket.Name != "")
	if mayWalk && r.walker.miss(ctx, stateOf(d), last, isProbe, resolved) {
		return res, nil
	}
	if witness.dir != nil {
		mark := r.src.changes.current()
		at, ok := r.src.confirmPath(ctx, witness)
		if ok && resolved() {
			return res, nil
		}
		if ok && mark.sharesTick(at) && d.Current(last.index) == last.index {
			return result{ref: last.ref}, nil
		}
	}
	return r.fetch(ctx, d, name, min(r.src.maxAge.file, r.src.maxAge.page))
}

// firstFile returns a known file below a directory, or the zero ref.
func (s *source) firstFile(r ref) ref {
	for r.view().Kind == tree.Dir {
		d := s.Store.Known(r.dir.NodeID(r.index))
		if d == nil {
			return ref{}
		}
		r = ref{d, d.Current(d.Seek(0))}
	}
	if r.view().Kind != tree.File {
		return ref{}
	}
	return r
}

// confirmPath verifies the directories above a file by a HEAD request for it, which costs a twelfth of a LIST request.
// It returns the time of the response, and false if the origin does not show the file.
func (s *source) confirmPath(ctx context.Context, file ref) (time.Time, bool) {
	_, at, err := s.head(ctx, s.object(file).Key, s.maxAge.page, anyStale)
	if err == nil {
		file.dir.ConfirmPath(at)
	}
	return at, err == nil
}

// fetch queries and records name. If a listing without ETags has superseded the response, it asks the
// origin for the new version.
func (r *resolver) fetch(ctx context.Context, d *dirlog.Dir, name string, maxAge time.Duration) (result, error) {
	res, err := r.fetchOnce(ctx, d, name, maxAge)
	if err == nil && !res.missing() && res.view().NoETag {
		return r.fetchOnce(ctx, d, name, 0)
	}
	return res, err
}

// fetchOnce is one attempt of fetch. A file usually needs only a HEAD, if it is known or about to be listed.
func (r *resolver) fetchOnce(ctx context.Context, d *dirlog.Dir, name string, maxAge time.Duration) (result, error) {
	index, known := d.Find(name)
	isFile := known && d.View(index, false).Kind == tree.File
	if isFile || (!known && r.walker.isListingFiles(stateOf(d))) {
		gen := d.Generation()
		start := time.Now()
		stale := validAtOutage
		if isFile && r.src.resultUsableInOutage(result{ref: ref{d, index}}) { // the response can only authorize
			stale = anyStale
		}
		info, at, err := r.src.head(ctx, d.Prefix+name, maxAge, stale)
		_, isDir := findDir(d, name)
		switch {
		case !isFile && (err != nil || isDir || info.Size == 0): // some tools mark a directory with an empty object
		case err == nil:
			return r.record(d, tree.FileEntry(name, info), at, gen, r.isExpired(start, at, maxAge))
		case !errors.Is(err, objstore.ErrNotExist):
			r.src.reportDenial(ctx, ref{d, index}, err)
			return result{}, err
		}
	}
	return r.discover(ctx, d, name, min(maxAge, r.src.maxAge.missing))
}

// discover determines whether name is a file, a directory or missing.
func (r *resolver) discover(ctx context.Context, d *dirlog.Dir, name string, maxAge time.Duration) (result, error) {
	part := r.src.Rules.KeyPart(name)
	key := d.Prefix + part
	gen := d.Generation()
	_, wasDir := findDir(d, name)
	start := time.Now()
	resp, at := r.probe(ctx, key, maxAge, wasDir || part != name)
	if part != name { // only a directory gets another name
		resp.HeadErr = objstore.ErrNotExist
	}
	e, ok, shadowed, err := tree.Resolve(name, resp)
	// A key that the origin rejects for its length does not exist.
	tooLong := errors.Is(err, objstore.ErrInvalid) && len(key) > safeKeyBytes
	if err != nil && !tooLong {
		return result{}, err
	}
	if shadowed {
		r.src.skip(key, tree.Shadowed)
	}
	expired := r.isExpired(start, at, maxAge)
	if ok {
		res, err := r.record(d, e, at, gen, expired)
		if e.Kind == tree.Dir && !res.missing() && gen == d.Generation() {
			r.lister.observeLookup(res.ref, resp.Below, at)
		}
		return res, err
	}
	if expired {
		return r.discover(ctx, d, name, 0) // an expired response cannot show that a name is missing
	}
	if wasDir && r.src.Bucket.Name == "" {
		found, listed, err := r.src.parentLists(ctx, key, maxAge)
		if err != nil {
			return result{}, err
		}
		if found {
			return r.record(d, tree.Entry{Name: name, Kind: tree.Dir}, listed, gen, r.isExpired(start, listed, maxAge))
		}
	}
	return r.recordMissing(d, name, at, gen)
}

// recordMissing stores that name did not exist at the given time, and returns the newest result for it.
func (r *resolver) recordMissing(d *dirlog.Dir, name string, at time.Time, gen dirlog.Generation) (result, error) {
	if r.src.isStandIn(d, name) { // every listing would add it again, and both would count as changes
		return result{}, nil
	}
	state := stateOf(d)
	state.mu.Lock()
	err := r.src.remove(state, name, at, gen)
	state.mu.Unlock()
	if err != nil {
		return result{}, err
	}
	r.src.cacheMissing(missingKey{d, gen, name}, at)
	if index, ok := d.Find(name); ok && !d.View(index, false).Deleted { // another response was requested later
		return r.src.result(ref{d, index}), nil
	}
	return result{ttl: remaining(at, r.src.maxAge.missing)}, nil
}

// cacheMissing caches a negative lookup. It then drops the oldest ones until the rest fit in their memory account.
func (s *source) cacheMissing(key missingKey, at time.Time) {
	s.missing.Add(key, at)
	for {
		n := s.missing.Len()
		fits := s.Missing.Set(int64(n) * missingBytes)
		if fits || n == 0 {
			return
		}
		s.missing.RemoveOldest()
	}
}

// isStandIn reports whether d lists name in place of something that cannot be read; see [tree.Rules]. A directory
// origin lists all other files with an ETag.
func (s *source) isStandIn(d *dirlog.Dir, name string) bool {
	index, ok := d.Find(name)
	return ok && d.View(index, false).NoETag && (s.Bucket.Name == "" || name == tree.SkippedName)
}

// probe sends a HEAD for key and a LIST for the keys below it, in parallel. For an
// expected directory it sends the HEAD only if the LIST finds nothing.
//
// During an outage only one of the two may be cached, so one success then suffices.
func (r *resolver) probe(
	ctx context.Context, key string, maxAge time.Duration, expectDir bool,
) (tree.Responses, time.Time) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var (
		resp           tree.Responses
		headAt, listAt time.Time
		wg             sync.WaitGroup
	)
	head := func() {
		resp.Head, headAt, resp.HeadErr = r.src.head(ctx, key, maxAge, validAtOutage)
		if resp.HeadErr == nil {
			r.src.cancelIfDown(ctx, cancel)
		}
	}
	if !expectDir {
		wg.Go(head)
	}
	resp.Below, listAt, resp.ListErr = r.src.firstPage(ctx, objstore.ListRequest{Prefix: key + "/", Limit: 1}, maxAge)
	isDir := resp.ListErr == nil && len(resp.Below.Objects)+len(resp.Below.Prefixes) > 0
	switch {
	case expectDir && (isDir || resp.ListErr != nil):
		resp.HeadErr = objstore.ErrNotExist
		return resp, listAt
	case expectDir:
		head()
	case isDir:
		r.src.cancelIfDown(ctx, cancel)
	}
	wg.Wait()
	canceled := errors.Is(context.Cause(ctx), errOriginDown)
	noVerdict := errors.Is(resp.ListErr, objstore.ErrNoVerdict) && r.src.acceptsStale() && r.src.originDown()
	if resp.HeadErr == nil && resp.ListErr != nil && (canceled || noVerdict) {
		resp.ListErr = nil
		listAt = earlier(headAt, time.Now().Add(-maxAge)) // expired, so that it is revalidated afterwards
		if r.src.maxAge.entry == Forever {
			listAt = r.src.Store.LongAgo()
		}
	}
	return resp, earlier(headAt, listAt)
}

// isExpired reports whether a request that began at start was answered from expired metadata, which was
// current at the time at. A commit never expires.
func (r *resolver) isExpired(start, at time.Time, maxAge time.Duration) bool {
	return maxAge > 0 && start.Sub(at) > maxAge && !r.src.Bucket.Traits().Commits && r.src.acceptsStale()
}

// record stores e and returns the newest result for its name. expired is set if e comes from expired
// metadata, although the outage may have ended since.
func (r *resolver) record(
	d *dirlog.Dir, e tree.Entry, at time.Time, gen dirlog.Generation, expired bool,
) (result, error) {
	index, err := r.src.putLocking(stateOf(d), e, at, gen)
	switch {
	case err != nil:
		return result{}, err
	case !d.View(index, false).Deleted:
		if gen == d.Generation() {
			d.ConfirmPath(at)
		}
		v := d.View(index, true)
		res := r.src.result(ref{d, index})
		res.confirmed = tree.Entry{Kind: v.Kind, Size: v.Size, ETag: v.ETag}.SameVersion(e)
		res.at = at
		return res, nil
	case d.View(index, false).Dropped:
		return result{}, ErrStale
	case remaining(d.Verified(index), r.src.maxAge.missing) < 0 && (expired || r.src.originDown()):
		return result{}, errOriginDown // the deletion has expired too
	}
	return result{}, nil // a newer response reported a deletion
}
