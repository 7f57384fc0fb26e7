package namespace

import (
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// A splitter divides a sorted recursive listing into directory listings.
type splitter struct {
	lister *lister
	last   string       // greatest key so far
	open   []partialDir // the path from the root to last; each is charged listingBytes
	closed int          // subdirectories of the root that the current page has completed

	// A directory that begins on the current page may have had keys in the range of the previous one.
	current, previous pageStamp
	times             int32 // of subdirectories of the root, on the current page
}

// A pageStamp says how recent a page is.
type pageStamp struct {
	at            time.Time
	invalidations int64    // source.invalidations before the request
	renewal       *renewal // may be nil
}

// A partialDir is a directory that the listing has entered.
type partialDir struct {
	dir        *directory
	listing    *listing      // not shared with readers
	page       objstore.Page // the entries on the current page
	lastPrefix string
}

// push opens a directory. It returns false if the tenant is short of memory.
func (s *splitter) push(log *dirlog.Dir) bool {
	src := s.lister.src
	if src.Store.ShouldShrink() || !src.Listings.Charge(listingBytes) {
		return false
	}
	l := newListing(log, src.Rules)
	l.gen = src.generation(log, s.previous)
	l.oldest = s.previous.at
	s.open = append(s.open, partialDir{dir: stateOf(log), listing: l})
	return true
}

// flush records the entries of p on the current page. next is empty if they are its last.
func (s *splitter) flush(p *partialDir, next string) bool {
	page := p.page
	page.Next = next
	p.page = objstore.Page{}
	p.dir.mu.Lock()
	defer p.dir.mu.Unlock()
	gen := s.lister.src.generation(p.dir.log, s.current)
	if gen != p.dir.log.Generation() {
		p.listing.gen = gen
	}
	if next == "" {
		p.dir.demand[wholeTree] = nil
	}
	return s.lister.record(p.dir, p.listing, stampedPage{page, s.current.at, gen, s.current.renewal}) == nil
}

// pop completes the innermost open directory.
func (s *splitter) pop() bool {
	top := s.open[len(s.open)-1]
	s.open = s.open[:len(s.open)-1]
	if len(s.open) == 1 {
		s.closed++
	}
	defer s.lister.src.Listings.Release(listingBytes)
	return s.flush(&top, "")
}

// release discards the open directories.
func (s *splitter) release() { s.lister.src.Listings.Release(int64(len(s.open)) * listingBytes) }

// add processes a page. It returns false if the listing is unusable.
func (s *splitter) add(page objstore.Page, stamp pageStamp) bool {
	// Only in a sorted listing does a key show that earlier directories are complete.
	for _, o := range page.Objects {
		if o.Key <= s.last || o.ETag == "" || !strings.HasPrefix(o.Key, s.open[0].dir.log.Prefix) {
			return false
		}
		s.last = o.Key
	}
	s.current = stamp
	s.closed = 0
	s.times = 0
	for _, o := range page.Objects {
		if !s.closeUntil(o.Key) || !s.insert(o) {
			return false
		}
	}
	for page.Next == "" && len(s.open) > 0 {
		if !s.pop() {
			return false
		}
	}
	for i := range s.open {
		if !s.flush(&s.open[i], page.Next) {
			return false
		}
	}
	s.previous = stamp
	return true
}

// closeUntil completes the open directories that do not contain key.
func (s *splitter) closeUntil(key string) bool {
	for !strings.HasPrefix(key, s.open[len(s.open)-1].dir.log.Prefix) {
		if !s.pop() {
			return false
		}
	}
	return true
}

// insert adds an object to its directory, opening directories on the way.
func (s *splitter) insert(o objstore.Info) bool {
	src := s.lister.src
	for {
		top := &s.open[len(s.open)-1]
		log := top.dir.log
		name, _, nested := strings.Cut(o.Key[len(log.Prefix):], "/")
		if !nested {
			top.page.Objects = append(top.page.Objects, o)
			return true
		}
		if prefix := tree.Join(log.Prefix, name, tree.Dir); prefix != top.lastPrefix {
			top.lastPrefix = prefix
			top.page.Prefixes = append(top.page.Prefixes, prefix)
		}
		name = src.Rules.DirName(name)
		if src.Rules.Check(log.Prefix, name) != tree.OK {
			return true
		}
		entry := tree.Entry{Name: name, Kind: tree.Dir}
		index, err := src.putLocking(top.dir, entry, s.current.at, src.generation(log, s.current))
		if err != nil {
			return false
		}
		sub, err := src.subdir(ref{log, index})
		if err != nil || !s.push(sub) {
			return false
		}
		if src.generation(sub, s.previous) == sub.Generation() {
			first := objstore.Page{Objects: []objstore.Info{o}}
			if src.observeTime(stateOf(sub), first, earlier(s.previous.at, s.current.at)) && len(s.open) == 2 {
				s.times++
			}
		}
	}
}
