package nextfile

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/fuse/readonly/namespace"
	"github.com/shardwell/shardwell/objstore"
)

// reconcile starts the prefetches that are wanted and cancels the others.
func (x *Prefetcher) reconcile(ctx context.Context, now time.Time) {
	wanted := x.wanted(now)
	x.releaseExcept(wanted)
	room := x.cfg.Bytes
	for _, h := range x.held {
		room -= h.bytes
	}
	if room > 0 {
		x.resolveDeep(ctx, wanted, now)
	}
	misses := 0 // bounds the work per call
	for i := 0; i < len(wanted); i++ {
		if misses >= maxNextFiles || room <= 0 || len(x.held) >= maxNextFiles || ctx.Err() != nil {
			break
		}
		w := wanted[i]
		if x.held[w.path] != nil {
			continue
		}
		h, err := x.fetch(ctx, w, room, now)
		if err != nil {
			x.miss(w, err, now)
			misses++
			if w.predicted {
				wanted = x.wanted(now) // a miss ends its sequence
				i = -1
			}
			continue
		}
		x.held[w.path] = h
		room -= h.bytes
	}
}

// releaseExcept cancels the prefetches that are not wanted.
func (x *Prefetcher) releaseExcept(wanted []candidate) {
	keep := make(map[string]bool, len(wanted))
	for _, w := range wanted {
		keep[w.path] = true
	}
	for name := range x.held {
		if !keep[name] {
			x.release(name)
		}
	}
}

// miss records that a candidate could not be fetched.
func (x *Prefetcher) miss(w candidate, err error, now time.Time) {
	if len(x.missing) >= maxMissing {
		x.expire(now)
		if len(x.missing) >= maxMissing {
			clear(x.missing)
		}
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
	}
	var lists []list
	isMissing := func(name string) bool { return now.Before(x.missing[xxhash.Sum64String(name)]) }
	x.mu.Lock()
	for _, key := range slices.SortedFunc(maps.Keys(x.plans), planKey.compare) {
		if p := x.plans[key]; now.Sub(p.used) <= idleTimeout {
			lists = append(lists, list{paths: slices.DeleteFunc(p.Next(max(x.cfg.Files, p.files())), isMissing)})
		}
	}
	x.mu.Unlock()
	for _, w := range x.sequences {
		if now.Sub(w.used) <= idleTimeout {
			if i := slices.IndexFunc(w.next, isMissing); i >= 0 {
				w.next = slices.Delete(w.next, i, len(w.next))
			}
			lists = append(lists, list{w.next, true})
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
				all = append(all, candidate{l.paths[i], l.predicted, i >= x.cfg.Files})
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

// resolveDeep looks up the new deep candidates in parallel, so that fetch finds their names cached.
func (x *Prefetcher) resolveDeep(ctx context.Context, wanted []candidate, now time.Time) {
	var lookups sync.WaitGroup
	defer lookups.Wait()
	for _, w := range wanted {
		if w.deep && x.held[w.path] == nil {
			effort := x.effort(w, now)
			lookups.Go(func() { _, _ = x.cfg.Resolve(ctx, w.path, effort) }) // fetch handles the error
		}
	}
}

// fetch starts prefetching at most room bytes of a candidate.
func (x *Prefetcher) fetch(ctx context.Context, w candidate, room int64, now time.Time) (*heldFile, error) {
	obj, err := x.cfg.Resolve(ctx, w.path, x.effort(w, now))
	if err != nil {
		return nil, err
	}
	file, err := x.cfg.Open(obj)
	if err != nil {
		return nil, err
	}
	if file.CachedBytes() >= obj.Size {
		file.Close()
		return &heldFile{}, nil
	}
	h := &heldFile{file: file, bytes: min(obj.Size, room)}
	x.fetching.Add(1)
	x.cfg.Started.Add(1)
	x.hintHeld(ctx, h)
	if later, ok := file.(LaterPrefetcher); ok {
		later.PrefetchLater(0, h.bytes)
	} else {
		file.Prefetch(0, h.bytes)
	}
	return h, nil
}

func (x *Prefetcher) release(name string) {
	if h := x.held[name]; h != nil && h.file != nil {
		h.file.Close()
		x.fetching.Add(-1)
	}
	delete(x.held, name)
}
