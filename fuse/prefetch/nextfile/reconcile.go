package nextfile

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/objstore"
)

// reconcile starts the prefetches that are wanted and cancels the others.
func (x *Prefetcher) reconcile(ctx context.Context, now time.Time) {
	defer maps.DeleteFunc(x.overruns, func(_ string, o overrun) bool { return o.closed })
	wanted := x.wanted(now)
	x.releaseExcept(wanted)
	room := x.cfg.Bytes
	for _, h := range x.held {
		room -= h.bytes
	}
	if room > 0 {
		x.resolveAll(ctx, wanted, now)
	}
	misses := 0 // bounds the work per call
	for i := 0; i < len(wanted); i++ {
		if misses >= maxNextFiles || room <= 0 || ctx.Err() != nil {
			break
		}
		w := wanted[i]
		h, err := x.hold(ctx, w, now)
		if err != nil {
			x.miss(w, err, now)
			misses++
			if w.predicted {
				wanted = x.wanted(now) // a miss ends its sequence
				i = -1
			}
			continue
		}
		room -= x.fetch(h, w.reach.take(h.size), room)
	}
}

// A reach holds, for each reader of one list of files, how many bytes its lookahead extends past its current file.
type reach []int64

// take returns how many bytes to fetch of the next file in the list.
func (r *reach) take(size int64) (n int64) {
	if len(*r) > 0 {
		n = min(size, (*r)[0])
		(*r)[0] -= n
		if (*r)[0] == 0 {
			*r = (*r)[1:]
		}
	}
	if size <= smallBytes {
		return size
	}
	return n
}

// reachOf returns the overruns of a plan's readers. A plan that nobody reads yet gets the start of its first file.
func (x *Prefetcher) reachOf(p *activePlan) *reach {
	if !p.started {
		return &reach{smallBytes}
	}
	var r reach
	for name, o := range x.overruns {
		if p.Contains(name) {
			r = append(r, o.bytes)
		}
	}
	slices.Sort(r)
	slices.Reverse(r) // the reader that is furthest ahead opens the first file
	return &r
}

// releaseExcept cancels the prefetches that are not wanted.
func (x *Prefetcher) releaseExcept(wanted []candidate) {
	unwanted := maps.Clone(x.held)
	for _, w := range wanted {
		delete(unwanted, w.path)
	}
	for name := range unwanted {
		x.release(name)
	}
}

// miss records that a candidate could not be fetched.
func (x *Prefetcher) miss(w candidate, err error, now time.Time) {
	if len(x.missing) >= maxMissing {
		clear(x.missing)
	}
	until := now.Add(max(minMissingTTL, min(x.cfg.MissingTTL, idleTimeout)))
	x.missing[xxhash.Sum64String(w.path)] = until
	if !w.predicted || !errors.Is(err, objstore.ErrNotExist) {
		return
	}
	pattern := prefetch.Pattern(w.path)
	m := x.misses[pattern]
	if !now.Before(m.until) {
		m = misses{until: until}
	}
	m.count++
	if len(x.misses) < maxMissing {
		x.misses[pattern] = m
	}
}

// wanted interleaves the upcoming files of all readers, omitting missing files. It ends a sequence at its
// first missing file, so that only another read of that sequence looks beyond it again.
func (x *Prefetcher) wanted(now time.Time) (all []candidate) {
	type list struct {
		paths     []string
		predicted bool
		reach     *reach
	}
	var lists []list
	isMissing := func(name string) bool { return now.Before(x.missing[xxhash.Sum64String(name)]) }
	x.mu.Lock()
	for _, key := range slices.SortedFunc(maps.Keys(x.plans), planKey.compare) {
		if p := x.plans[key]; now.Sub(p.used) <= idleTimeout {
			paths := slices.DeleteFunc(p.Next(max(x.cfg.Files, p.files())), isMissing)
			lists = append(lists, list{paths, false, x.reachOf(p)})
		}
	}
	x.mu.Unlock()
	for _, w := range x.sequences {
		if now.Sub(w.used) <= idleTimeout {
			if i := slices.IndexFunc(w.next, isMissing); i >= 0 {
				w.next = slices.Delete(w.next, i, len(w.next))
			}
			lists = append(lists, list{w.next, true, &reach{x.overruns[w.current].bytes}})
		}
	}
	seen := make(map[string]bool)
	longest := 0
	for _, l := range lists {
		longest = max(longest, len(l.paths))
	}
	for i := 0; i < longest && len(all) < maxNextFiles; i++ {
		for _, l := range lists {
			if i < len(l.paths) && !seen[l.paths[i]] && len(all) < maxNextFiles {
				seen[l.paths[i]] = true
				all = append(all, candidate{l.paths[i], l.predicted, i >= x.cfg.Files, l.reach})
			}
		}
	}
	return all
}

// effort returns how hard to look for a candidate.
func (x *Prefetcher) effort(w candidate, now time.Time) namespace.Effort {
	switch m := x.misses[prefetch.Pattern(w.path)]; {
	case !w.predicted:
		return namespace.QueryAlways
	case m.count >= maxMisses && now.Before(m.until):
		return namespace.QueryNever
	}
	return namespace.QueryIfUnlisted
}

// resolveAll looks up new candidates in parallel, so that hold finds their names cached. It leaves out the
// first predictions, of which one miss cancels the others.
func (x *Prefetcher) resolveAll(ctx context.Context, wanted []candidate, now time.Time) {
	var lookups sync.WaitGroup
	defer lookups.Wait()
	for _, w := range wanted {
		if (w.deep || !w.predicted) && x.held[w.path] == nil {
			effort := x.effort(w, now)
			lookups.Go(func() { _, _ = x.cfg.Resolve(ctx, w.path, effort) }) // hold handles the error
		}
	}
}

// hold opens a candidate unless it is held already.
func (x *Prefetcher) hold(ctx context.Context, w candidate, now time.Time) (*heldFile, error) {
	if h := x.held[w.path]; h != nil {
		return h, nil
	}
	obj, err := x.cfg.Resolve(ctx, w.path, x.effort(w, now))
	if err != nil {
		return nil, err
	}
	file, err := x.cfg.Open(obj)
	if err != nil {
		return nil, err
	}
	h := &heldFile{size: obj.Size}
	x.held[w.path] = h
	if file.CachedBytes() >= obj.Size {
		file.Close()
		return h, nil
	}
	h.file = file
	x.fetching.Add(1)
	return h, nil
}

// fetch prefetches the first n bytes of a file, in whole requests. It adds at most room bytes to those
// requested before, and returns how many.
func (x *Prefetcher) fetch(h *heldFile, n, room int64) int64 {
	if h.file == nil || n <= h.bytes {
		return 0
	}
	if file, ok := h.file.(prefetch.Speculator); ok && n < h.size {
		n = min(h.size, file.Conditions().RequestEnd(n))
	}
	if h.bytes == 0 {
		x.cfg.Started.Add(1)
	}
	added := min(n-h.bytes, room)
	h.file.Prefetch(h.bytes, added)
	h.bytes += added
	return added
}

func (x *Prefetcher) release(name string) {
	if h := x.held[name]; h != nil && h.file != nil {
		h.file.Close()
		x.fetching.Add(-1)
	}
	delete(x.held, name)
}
