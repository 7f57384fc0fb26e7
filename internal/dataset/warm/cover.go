package warm

import (
	"math"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
)

const (
	maxCover      = 64   // prefixes per warm-up, unless it has more buckets than that
	maxCandidates = 1024 // prefixes kept in memory while computing a cover
)

// cover returns at most maxCover prefixes that include all objects and directories, and as few
// other keys as possible. It merges complete numeric ranges (train-{000..199} becomes train-0 and
// train-1), and similar names if there are too many. The result is sorted and independent of the
// order of the objects.
func cover(m *objectList, dirs []evict.Dataset) []evict.Dataset {
	dirs = outermost(slices.Clone(dirs))
	var all prefixSet
	byDir := make(map[evict.Dataset]*prefixSet) // nil once there are too many directories
	add := func(d evict.Dataset) {
		all.add(d)
		if byDir == nil {
			return
		}
		at := evict.Dataset{
			Origin: d.Origin,
			Bucket: d.Bucket,
			Prefix: d.Prefix[:strings.LastIndexByte(d.Prefix, '/')+1],
		}
		if byDir[at] == nil {
			byDir[at] = &prefixSet{}
		}
		byDir[at].add(d)
		if len(byDir) > maxCover {
			byDir = nil
		}
	}
	for _, d := range dirs {
		add(d)
	}
	for _, o := range m.all() {
		d := evict.Dataset{Origin: o.Origin, Bucket: o.Bucket, Prefix: o.Key}
		i, found := slices.BinarySearchFunc(dirs, d, dataset.Compare)
		if !found && (i == 0 || !dirs[i-1].Contains(d)) {
			add(d)
		}
	}
	if byDir == nil {
		return narrow(outermost(all.list()))
	}
	var list []evict.Dataset
	for _, c := range byDir {
		list = append(list, c.list()...)
	}
	return narrow(outermost(list))
}

// stems returns, for each dataset, the longest common prefix of the objects in it. A stem equal to
// the dataset's prefix indicates that [cover] could have produced the dataset for these objects.
func stems(m *objectList, of []evict.Dataset) []string {
	stems := make([]string, len(of))
	seen := make([]bool, len(of))
	for _, o := range m.all() {
		for i, d := range of {
			if !d.Covers(o) {
				continue
			}
			if !seen[i] {
				stems[i], seen[i] = o.Key, true
			}
			stems[i] = commonPrefix(stems[i], o.Key)
		}
	}
	return stems
}

// outermost sorts datasets and removes those that another one contains.
func outermost(list []evict.Dataset) []evict.Dataset {
	slices.SortFunc(list, dataset.Compare)
	out := list[:0]
	for _, d := range list {
		if len(out) == 0 || !out[len(out)-1].Contains(d) {
			out = append(out, d)
		}
	}
	return out
}

// A prefixSet approximates any number of prefixes with about maxCandidates, by merging those whose
// leading bytes are equal. The zero value is empty.
type prefixSet struct {
	found map[evict.Dataset]string // leading bytes to common prefix
	bytes int                      // number of leading bytes compared
}

func (c *prefixSet) add(d evict.Dataset) {
	if c.found == nil {
		c.found = make(map[evict.Dataset]string)
		c.bytes = math.MaxInt
	}
	c.put(d)
	if len(c.found) <= maxCandidates || c.bytes == 0 {
		return
	}
	all := c.list()
	slices.SortFunc(all, dataset.Compare)
	c.bytes = 0 // becomes the longest prefix that two entries share
	for i, d := range all[1:] {
		if have := all[i]; have.Origin == d.Origin && have.Bucket == d.Bucket {
			c.bytes = max(c.bytes, len(commonPrefix(have.Prefix, d.Prefix)))
		}
	}
	clear(c.found)
	for _, d := range all {
		c.put(d)
	}
}

func (c *prefixSet) put(d evict.Dataset) {
	at := d
	at.Prefix = d.Prefix[:min(len(d.Prefix), c.bytes)]
	if have, ok := c.found[at]; ok {
		d.Prefix = commonPrefix(have, d.Prefix)
	}
	c.found[at] = d.Prefix
}

func (c *prefixSet) list() (all []evict.Dataset) {
	for at, prefix := range c.found {
		all = append(all, evict.Dataset{Origin: at.Origin, Bucket: at.Bucket, Prefix: prefix})
	}
	return all
}

// narrow covers a sorted list of disjoint prefixes with at most maxCover. It starts with one per
// bucket and repeatedly splits the one with the fewest branches.
func narrow(list []evict.Dataset) (out []evict.Dataset) {
	type group struct {
		list     []evict.Dataset
		branches [][]evict.Dataset // nil if the group needs no split
	}
	grow := func(lists [][]evict.Dataset) (groups []group) {
		for _, l := range lists {
			g := group{list: l}
			if !isFullRange(l) {
				g.branches = branches(l)
			}
			groups = append(groups, g)
		}
		return groups
	}
	groups := grow(split(list, func(d evict.Dataset) evict.Dataset {
		return evict.Dataset{Origin: d.Origin, Bucket: d.Bucket, Prefix: ""}
	}))
	for {
		at := -1
		for i, g := range groups {
			if g.branches != nil && (at < 0 || len(g.branches) < len(groups[at].branches)) {
				at = i
			}
		}
		if at < 0 || len(groups)+len(groups[at].branches)-1 > maxCover {
			break
		}
		groups = slices.Replace(groups, at, at+1, grow(groups[at].branches)...)
	}
	for _, g := range groups {
		out = append(out, evict.Dataset{Origin: g.list[0].Origin, Bucket: g.list[0].Bucket, Prefix: stem(g.list)})
	}
	return out
}

// stem returns the common prefix of a sorted group.
func stem(group []evict.Dataset) string {
	return commonPrefix(group[0].Prefix, group[len(group)-1].Prefix)
}

// branches splits a sorted group at the first byte that differs.
func branches(group []evict.Dataset) [][]evict.Dataset {
	n := len(stem(group)) + 1
	return split(group, func(d evict.Dataset) evict.Dataset { return evict.Dataset{Prefix: d.Prefix[:n]} })
}

// isFullRange reports whether a group has a single entry or is a complete decimal range, such as x10 to x19.
func isFullRange(group []evict.Dataset) bool {
	if len(group) == 1 {
		return true
	}
	n := len(stem(group))
	parts := branches(group)
	digit := func(d evict.Dataset, i int) bool { return i >= 0 && d.Prefix[i] >= '0' && d.Prefix[i] <= '9' }
	hasEveryDigit := len(parts) == 10 && digit(group[0], n-1) && digit(group[0], n) && digit(group[len(group)-1], n)
	return hasEveryDigit && !slices.ContainsFunc(parts, func(p []evict.Dataset) bool { return !isFullRange(p) })
}

// split cuts a sorted list wherever key changes.
func split(list []evict.Dataset, key func(evict.Dataset) evict.Dataset) (parts [][]evict.Dataset) {
	from := 0
	for i := range list {
		if i+1 == len(list) || key(list[i+1]) != key(list[i]) {
			parts = append(parts, list[from:i+1])
			from = i + 1
		}
	}
	return parts
}

func commonPrefix(a, b string) string {
	n := 0
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return a[:n]
}
