package dataset

import (
	"strings"

	"github.com/shardwell/shardwell/cache/evict"
)

// A UsageCounter sums cached data by directory, in bounded memory. It is not safe for concurrent use.
//
// At its limit, it merges subdirectories into their parent, starting at the bottom of the largest tree. A dataset with
// a directory for each of a million samples thus becomes one entry, and its neighbors keep their detail. Merging never
// changes a total, and never combines buckets.
type UsageCounter struct {
	limit int // of size, unless there are more roots than that
	size  int // directories in all trees, including those that hold only other directories
	roots map[evict.Dataset]*dirTree
}

// A dirTree is a directory and its subdirectories.
type dirTree struct {
	usage    DirUsage
	hasFiles bool                // usage counts something
	size     int                 // directories, including this one
	children map[string]*dirTree // by prefix; nil if usage is merged
}

// NewUsageCounter returns a counter that keeps up to limit directories.
func NewUsageCounter(limit int) *UsageCounter {
	return &UsageCounter{limit: limit, roots: make(map[evict.Dataset]*dirTree)}
}

// Add counts u, whose prefix may be an object key. If u is merged, so is its directory from then on.
func (c *UsageCounter) Add(u DirUsage) { c.AddBelow(0, u) }

// AddBelow is like Add, but directories that differ in their first depth path elements are never merged. All calls for
// one bucket must use the same depth.
func (c *UsageCounter) AddBelow(depth int, u DirUsage) {
	dir := truncateDir(u.Dir.Prefix, maxUsageDepth)
	u.Merged = u.Merged || strings.Contains(u.Dir.Prefix[len(dir):], "/")
	u.Dir.Prefix = dir
	top := u.Dir
	top.Prefix = truncateDir(dir, depth)
	if c.roots[top] == nil {
		c.roots[top] = newDirTree(top)
		c.size++
	}
	c.size += c.roots[top].add(u)
	for c.size > max(c.limit, len(c.roots)) {
		c.size += largest(c.roots).shrink()
	}
}

// Usage returns the directories that hold files, in no particular order.
func (c *UsageCounter) Usage() (usage Usage) {
	for _, root := range c.roots {
		root.each(func(u DirUsage) { usage = append(usage, u) })
	}
	return usage
}

func newDirTree(dir evict.Dataset) *dirTree { return &dirTree{usage: DirUsage{Dir: dir}, size: 1} }

// add counts u, which is in t or below it, and returns the change in t.size.
func (t *dirTree) add(u DirUsage) (change int) {
	start := len(t.usage.Dir.Prefix)
	if t.usage.Merged || start == len(u.Dir.Prefix) {
		t.count(u)
		if u.Merged {
			return t.merge()
		}
		return 0
	}
	next := u.Dir
	next.Prefix = next.Prefix[:start+len(truncateDir(next.Prefix[start:], 1))]
	if t.children == nil {
		t.children = make(map[string]*dirTree)
	}
	if t.children[next.Prefix] == nil {
		t.children[next.Prefix] = newDirTree(next)
		change++
	}
	change += t.children[next.Prefix].add(u)
	t.size += change
	return change
}

// count adds the figures of u to those of t itself.
func (t *dirTree) count(u DirUsage) {
	t.hasFiles = true
	t.usage.LocalBytes += u.LocalBytes
	t.usage.OwnedBytes += u.OwnedBytes
	t.usage.PinnedBytes += u.PinnedBytes
	t.usage.ProtectedBytes += u.ProtectedBytes
	t.usage.LastRead = max(t.usage.LastRead, u.LastRead)
}

// merge replaces the subdirectories of t with their sum, and returns the change in t.size.
func (t *dirTree) merge() (change int) {
	for _, child := range t.children {
		child.each(t.count)
	}
	change = 1 - t.size
	t.usage.Merged = true
	t.children = nil
	t.size = 1
	return change
}

// shrink merges one lowest level of the largest branch of t, and returns the change in t.size. t must have children.
func (t *dirTree) shrink() (change int) {
	branch := largest(t.children)
	if branch.size == 1 {
		return t.merge()
	}
	change = branch.shrink()
	t.size += change
	return change
}

func (t *dirTree) each(visit func(DirUsage)) {
	if t.hasFiles {
		visit(t.usage)
	}
	for _, child := range t.children {
		child.each(visit)
	}
}

// largest returns the tree with the most directories. Names break ties, so that nodes tend to merge the same ones.
func largest[K comparable](trees map[K]*dirTree) (best *dirTree) {
	for _, t := range trees {
		if best == nil || t.size > best.size || (t.size == best.size && Compare(t.usage.Dir, best.usage.Dir) < 0) {
			best = t
		}
	}
	return best
}

// truncateDir returns the first depth directories of key, with a trailing slash unless it is empty.
func truncateDir(key string, depth int) string {
	end := 0
	for i := 0; i < len(key) && depth > 0; i++ {
		if key[i] == '/' {
			end = i + 1
			depth--
		}
	}
	return key[:end]
}
