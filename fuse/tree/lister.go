package tree

import (
	"slices"
	"strings"

	"github.com/shardwell/shardwell/objstore"
)

// A Lister converts consecutive pages of a "/"-delimited listing to entries.
//
// A directory "a/" hides a file "a", but can appear on a later page, because keys such as "a-1" sort between them. The
// Lister therefore holds back a file until no such directory can follow. If the origin does not sort its keys, the
// Lister may return both entries, and the caller must prefer the directory.
type Lister struct {
	prefix   string
	rules    Rules
	last     string // greatest key seen
	unsorted bool
	held     []Entry // files that a later directory could hide
}

// NewLister returns a Lister for prefix, which is empty or ends in "/".
func NewLister(prefix string, rules Rules) *Lister { return &Lister{prefix: prefix, rules: rules} }

// Sorted reports whether the pages so far were in key order.
func (l *Lister) Sorted() bool { return !l.unsorted }

// Passed reports whether the listing has moved past the given entry: if the entry exists, Add has already returned it.
// The result is always false for an unsorted origin.
func (l *Lister) Passed(name string, kind Kind) bool {
	if kind == Dir {
		name = l.rules.KeyPart(name)
	}
	if l.unsorted || Join(l.prefix, name, kind) > l.last {
		return false
	}
	return kind == Dir || !slices.ContainsFunc(l.held, func(e Entry) bool { return e.Name == name })
}

// Held returns the files that Add has received but not returned yet. The next call of Add does not modify the result.
func (l *Lister) Held() []Entry { return l.held }

// lacksName reports whether a directory has an entry that it cannot list under any name.
func (s Skip) lacksName() bool {
	return slices.Contains([]Reason{EmptyPart, DotPart, NulByte, LongPart, LongKey, NotUTF8}, s.Reason)
}

// Add converts the next page to entries, and also returns the keys that it skipped. The results share memory with page.
func (l *Lister) Add(page objstore.Page) (entries []Entry, skipped []Skip) {
	c := conversion{
		lister:   l,
		greatest: l.last,
		dirNames: make(map[string]struct{}, len(page.Prefixes)),
		dirs:     make([]Entry, 0, len(page.Objects)+len(page.Prefixes)), // with room for the files
		files:    make([]Entry, 0, len(page.Objects)+len(l.held)),
	}
	c.files = append(c.files, l.held...)
	for _, key := range page.Prefixes {
		c.addPrefix(key)
	}
	for _, o := range page.Objects {
		c.addObject(o)
	}
	for _, key := range page.Skipped {
		c.addNonFile(key)
	}
	if l.hasStandIns() && c.omitsData() {
		c.files = append(c.files, Entry{Name: SkippedName, Kind: File})
	}

	l.last = c.greatest
	l.held = nil
	entries = c.dirs
	dirsMayFollow := page.Next != "" && !l.unsorted
	for _, f := range c.files {
		switch {
		case c.hasDir(f.Name):
			c.skip(l.prefix+f.Name, Shadowed)
		case dirsMayFollow && Join(l.prefix, f.Name, Dir) > l.last:
			l.held = append(l.held, f)
		default:
			entries = append(entries, f)
		}
	}
	return entries, c.skipped
}

func (l *Lister) hasStandIns() bool { return l.rules.StandIns || l.rules.ShowsAll }

// A conversion divides the keys of one page into directories, files and skipped keys.
type conversion struct {
	lister   *Lister
	greatest string // greatest key seen, including this page
	dirNames map[string]struct{}
	dirs     []Entry
	files    []Entry // includes those that a directory hides
	skipped  []Skip
}

// see notes the place of key in the order of the listing.
func (c *conversion) see(key string) {
	if key < c.lister.last {
		c.lister.unsorted = true
	}
	c.greatest = max(c.greatest, key)
}

func (c *conversion) skip(key string, why Reason) { c.skipped = append(c.skipped, Skip{key, why}) }

func (c *conversion) hasDir(name string) bool {
	_, ok := c.dirNames[name]
	return ok
}

// addDir adds the directory for one part of a key, unless the page has it already.
func (c *conversion) addDir(part string) {
	l := c.lister
	name := l.rules.DirName(part)
	if why := l.rules.Check(l.prefix, name); why != OK {
		c.skip(l.prefix+part+"/", why)
	} else if !c.hasDir(name) {
		c.dirNames[name] = struct{}{}
		c.dirs = append(c.dirs, Entry{Name: name, Kind: Dir})
	}
}

func (c *conversion) addPrefix(key string) {
	c.see(key)
	rest, ok := strings.CutPrefix(key, c.lister.prefix)
	name, slashed := strings.CutSuffix(rest, "/")
	if !ok || !slashed || strings.Contains(name, "/") {
		c.skip(key, OutsidePrefix)
		return
	}
	c.addDir(name)
}

func (c *conversion) addObject(o objstore.Info) {
	l := c.lister
	c.see(o.Key)
	rest, ok := strings.CutPrefix(o.Key, l.prefix)
	name, _, below := strings.Cut(rest, "/")
	switch why := l.rules.Check(l.prefix, name); {
	case !ok:
		c.skip(o.Key, OutsidePrefix)
	case rest == "": // directory marker
	case below: // the origin ignored the delimiter
		c.addDir(name)
	case why != OK:
		c.skip(o.Key, why)
	default:
		c.files = append(c.files, FileEntry(name, o))
	}
}

// addNonFile records a key that the origin has skipped, and adds a stand-in for it if the rules ask for one.
func (c *conversion) addNonFile(key string) {
	l := c.lister
	c.skip(key, NotAFile)
	name, ok := strings.CutPrefix(key, l.prefix)
	if ok && l.hasStandIns() && l.rules.Check(l.prefix, name) == OK {
		c.see(key)
		c.files = append(c.files, Entry{Name: name, Kind: File}) // without an ETag, so that an open asks the origin
	}
}

// omitsData reports whether the page has data that no entry leads to.
func (c *conversion) omitsData() bool {
	hasHiddenData := func(f Entry) bool { // some tools mark a directory with an empty object
		return c.hasDir(f.Name) && f.Size > 0
	}
	return slices.ContainsFunc(c.skipped, Skip.lacksName) || slices.ContainsFunc(c.files, hasHiddenData)
}
