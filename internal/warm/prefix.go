package warm

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Bounds of what a warm-up pins or says that it uses.
const (
	MaxDatasets = 64   // but for those of more buckets
	maxApart    = 1024 // told apart on the way there
)

// Dataset is the objects of a bucket whose keys begin with a prefix.
type Dataset struct{ Origin, Bucket, Prefix string }

// Covers reports whether an object is one of them.
func (d Dataset) Covers(o chunk.Object) bool {
	return o.Origin == d.Origin && o.Bucket == d.Bucket && strings.HasPrefix(o.Key, d.Prefix)
}

// contains reports whether all of another dataset is in this one.
func (d Dataset) contains(o Dataset) bool {
	return o.Origin == d.Origin && o.Bucket == d.Bucket && strings.HasPrefix(o.Prefix, d.Prefix)
}

func (d Dataset) compare(o Dataset) int {
	return cmp.Or(cmp.Compare(d.Origin, o.Origin), cmp.Compare(d.Bucket, o.Bucket), cmp.Compare(d.Prefix, o.Prefix))
}

// Datasets returns what covers all objects of a manifest and, beside them, as little as MaxDatasets prefixes can: each
// object, and each of dirs, is one by itself. Numbers without a gap (train-{000..199}) are covered by what they begin with (train-0,
// train-1), and so are names that have most in common when there are too many. The order of the manifest does not matter.
func Datasets(m *Manifest, dirs []Dataset) []Dataset {
	dirs = outermost(slices.Clone(dirs))
	var all crowd
	byDir := make(map[Dataset]*crowd) // nil when there are many
	add := func(d Dataset) {
		all.add(d)
		if byDir == nil {
			return
		}
		at := Dataset{d.Origin, d.Bucket, d.Prefix[:strings.LastIndexByte(d.Prefix, '/')+1]}
		if byDir[at] == nil {
			byDir[at] = &crowd{}
		}
		if byDir[at].add(d); len(byDir) > MaxDatasets {
			byDir = nil
		}
	}
	for _, d := range dirs {
		add(d)
	}
	for _, o := range m.All() {
		d := Dataset{o.Origin, o.Bucket, o.Key}
		i, found := slices.BinarySearchFunc(dirs, d, Dataset.compare)
		if !found && (i == 0 || !dirs[i-1].contains(d)) {
			add(d)
		}
	}
	if byDir == nil {
		return narrow(outermost(all.list()))
	}
	var list []Dataset
	for _, c := range byDir {
		list = append(list, c.list()...)
	}
	return narrow(outermost(list))
}

// Stems returns, for each of some datasets, what the keys of those objects that lie in it have in common: all of its
// prefix and no more where it stands for these objects and may have been found for them by [Datasets].
func Stems(m *Manifest, of []Dataset) []string {
	stems, seen := make([]string, len(of)), make([]bool, len(of))
	for _, o := range m.All() {
		for i, d := range of {
			if !d.Covers(o) {
				continue
			}
			if !seen[i] {
				stems[i], seen[i] = o.Key, true
			}
			stems[i] = common(stems[i], o.Key)
		}
	}
	return stems
}

// outermost sorts datasets and leaves out what lies in another.
func outermost(list []Dataset) []Dataset {
	slices.SortFunc(list, Dataset.compare)
	out := list[:0]
	for _, d := range list {
		if len(out) == 0 || !out[len(out)-1].contains(d) {
			out = append(out, d)
		}
	}
	return out
}

// crowd is what any number of datasets have in common, in at most maxApart prefixes of each bucket: those that
// are equal in their first bytes are one. The zero value has none.
type crowd struct {
	found map[Dataset]string // by the first bytes: the prefix
	bytes int                // how many these are
}

func (c *crowd) add(d Dataset) {
	if c.found == nil {
		c.found, c.bytes = make(map[Dataset]string), math.MaxInt
	}
	c.put(d)
	if len(c.found) <= maxApart || c.bytes == 0 {
		return
	}
	all := c.list()
	slices.SortFunc(all, Dataset.compare)
	c.bytes = 0 // or the most that two have in common
	for i, d := range all[1:] {
		if have := all[i]; have.Origin == d.Origin && have.Bucket == d.Bucket {
			c.bytes = max(c.bytes, len(common(have.Prefix, d.Prefix)))
		}
	}
	clear(c.found)
	for _, d := range all {
		c.put(d)
	}
}

func (c *crowd) put(d Dataset) {
	at := d
	at.Prefix = d.Prefix[:min(len(d.Prefix), c.bytes)]
	if have, ok := c.found[at]; ok {
		d.Prefix = common(have, d.Prefix)
	}
	c.found[at] = d.Prefix
}

func (c *crowd) list() (all []Dataset) {
	for at, prefix := range c.found {
		all = append(all, Dataset{at.Origin, at.Bucket, prefix})
	}
	return all
}

// narrow returns at most MaxDatasets that cover a sorted list, none of which lies in another. It begins with one
// of each bucket and replaces one after the other by its branches, those first that have fewest.
func narrow(list []Dataset) (out []Dataset) {
	type group struct {
		list     []Dataset
		branches [][]Dataset // nil: it stays as it is
	}
	grow := func(lists [][]Dataset) (groups []group) {
		for _, l := range lists {
			g := group{list: l}
			if !isSeries(l) {
				g.branches = branches(l)
			}
			groups = append(groups, g)
		}
		return groups
	}
	groups := grow(split(list, func(d Dataset) Dataset { return Dataset{d.Origin, d.Bucket, ""} }))
	for {
		at := -1
		for i, g := range groups {
			if g.branches != nil && (at < 0 || len(g.branches) < len(groups[at].branches)) {
				at = i
			}
		}
		if at < 0 || len(groups)+len(groups[at].branches)-1 > MaxDatasets {
			break
		}
		groups = slices.Replace(groups, at, at+1, grow(groups[at].branches)...)
	}
	for _, g := range groups {
		out = append(out, Dataset{g.list[0].Origin, g.list[0].Bucket, stem(g.list)})
	}
	return out
}

// stem returns what the prefixes of a sorted group have in common.
func stem(group []Dataset) string { return common(group[0].Prefix, group[len(group)-1].Prefix) }

// branches divides a sorted group by the first byte in which its prefixes differ.
func branches(group []Dataset) [][]Dataset {
	n := len(stem(group)) + 1
	return split(group, func(d Dataset) Dataset { return Dataset{Prefix: d.Prefix[:n]} })
}

// isSeries reports whether a group is all numbers that begin with some digits: what these cover is as good as named.
// One alone is one.
func isSeries(group []Dataset) bool {
	if len(group) == 1 {
		return true
	}
	n, parts := len(stem(group)), branches(group)
	digit := func(d Dataset, i int) bool { return i >= 0 && d.Prefix[i] >= '0' && d.Prefix[i] <= '9' }
	return len(parts) == 10 && digit(group[0], n-1) && digit(group[0], n) && digit(group[len(group)-1], n) &&
		!slices.ContainsFunc(parts, func(p []Dataset) bool { return !isSeries(p) })
}

// split divides a sorted list where a key changes.
func split(list []Dataset, key func(Dataset) Dataset) (parts [][]Dataset) {
	from := 0
	for i := range list {
		if i+1 == len(list) || key(list[i+1]) != key(list[i]) {
			parts = append(parts, list[from:i+1])
			from = i + 1
		}
	}
	return parts
}

func common(a, b string) string {
	n := 0
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return a[:n]
}

func sortShort(list []Short) {
	slices.SortFunc(list, func(a, b Short) int {
		return cmp.Or(cmp.Compare(b.NeedBytes-b.RoomBytes, a.NeedBytes-a.RoomBytes), cmp.Compare(a.Node, b.Node))
	})
}
