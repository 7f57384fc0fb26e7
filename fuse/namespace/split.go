package namespace

import (
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// A splitter divides a sorted flat listing into directory listings.
type splitter struct {
	lister *lister
	seen   int64        // lister.invalidations at the start
	last   string       // greatest key so far
	open   []partialDir // the path from the root to last; each is charged listingBytes
	prevAt time.Time    // time of the last page
	at     time.Time    // time for newly opened directories
	closed int          // directories completed by the current page
}

// A partialDir collects the entries of a directory. One with more than a page of them is left to a
// listing of its own.
type partialDir struct {
	log     *dirlog.Dir
	page    objstore.Page
	entries int       // including those that page omits
	at      time.Time // time of its oldest page
}

func (p *partialDir) addFile(o objstore.Info) {
	p.entries++
	if p.entries <= pageNames {
		p.page.Objects = append(p.page.Objects, o)
	}
}

func (p *partialDir) addPrefix(prefix string) {
	if n := len(p.page.Prefixes); n > 0 && p.page.Prefixes[n-1] == prefix {
		return
	}
	p.entries++
	if p.entries <= pageNames {
		p.page.Prefixes = append(p.page.Prefixes, prefix)
	}
}

// push opens a directory. It returns false if the tenant is short of memory.
func (s *splitter) push(log *dirlog.Dir, at time.Time) bool {
	src := s.lister.src
	if src.Store.ShouldShrink() || !src.Listings.Charge(listingBytes) {
		return false
	}
	s.open = append(s.open, partialDir{log: log, at: at})
	return true
}

// pop records the innermost open directory, which is complete.
func (s *splitter) pop() bool {
	src := s.lister.src
	top := s.open[len(s.open)-1]
	s.open = s.open[:len(s.open)-1]
	s.closed++
	defer src.Listings.Release(listingBytes)
	return top.entries > pageNames || s.lister.install(top.log, top.page, top.at, s.seen)
}

// release discards the open directories.
func (s *splitter) release() { s.lister.src.Listings.Release(int64(len(s.open)) * listingBytes) }

// add processes a page and returns the number of directories that it completed.
// It returns false if the listing is unusable.
func (s *splitter) add(page objstore.Page, at time.Time) (dirs int, ok bool) {
	// Only in a sorted listing does a key show that earlier directories are complete.
	for _, o := range page.Objects {
		if o.Key <= s.last || o.ETag == "" || !strings.HasPrefix(o.Key, s.open[0].log.Prefix) {
			return 0, false
		}
		s.last = o.Key
	}
	// A new directory may have had keys in the range of the previous page.
	s.at = earlier(s.prevAt, at)
	s.prevAt = at
	for i := range s.open {
		s.open[i].at = earlier(s.open[i].at, at)
	}
	s.closed = 0
	for _, o := range page.Objects {
		if !s.closeUntil(o.Key) || !s.insert(o) {
			return 0, false
		}
	}
	for page.Next == "" && len(s.open) > 0 {
		if !s.pop() {
			return 0, false
		}
	}
	return s.closed, true
}

// closeUntil records the open directories that do not contain key.
func (s *splitter) closeUntil(key string) bool {
	for !strings.HasPrefix(key, s.open[len(s.open)-1].log.Prefix) {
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
		name, _, nested := strings.Cut(o.Key[len(top.log.Prefix):], "/")
		if !nested {
			top.addFile(o)
			return true
		}
		top.addPrefix(tree.Join(top.log.Prefix, name, tree.Dir))
		if src.Rules.Check(top.log.Prefix, name) != tree.OK {
			return true
		}
		gen := top.log.Generation()
		if s.lister.invalidations.Load() != s.seen {
			return false
		}
		index, _, err := top.log.Put(tree.Entry{Name: name, Kind: tree.Dir}, s.at, gen)
		if err != nil {
			return false
		}
		sub, err := src.subdir(ref{top.log, index})
		if err != nil || !s.push(sub, s.at) {
			return false
		}
		src.observeTime(s.lister.dir(sub), objstore.Page{Objects: []objstore.Info{o}}, s.at)
	}
}
