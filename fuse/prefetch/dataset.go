package prefetch

import "slices"

// A download pays only if it stays cached until it is read. That depends on everything that the job reads, which
// this file estimates. A directory in which readers use minEntries different entries belongs to the dataset in full.
// Of any other directory only the used entries do, so a small dataset in a large bucket still fits.

// usedEntries describes the files and subdirectories of a tree in which readers have waited.
type usedEntries struct {
	count     int // up to minEntries
	names     [minEntries]uint64
	bytes     [minEntries]int64
	fileBytes int64 // size of all files in which they have waited, at any depth
}

// set records how many bytes of the dataset lie in the entry whose name has the given hash.
func (u *usedEntries) set(name uint64, bytes int64) {
	i := slices.Index(u.names[:u.count], name)
	switch {
	case i >= 0:
		u.bytes[i] = bytes
	case !u.isWide():
		u.names[u.count] = name
		u.bytes[u.count] = bytes
		u.count++
	}
}

// isWide reports whether the whole tree belongs to the dataset.
func (u *usedEntries) isWide() bool { return u.count == minEntries }

// datasetBytes returns how much of the dataset is known to lie in the tree.
func (h *treeHistory) datasetBytes() (bytes int64) {
	switch {
	case h.used.isWide() && h.listed:
		return h.bytes
	case h.used.isWide():
		return max(h.bytes, h.used.fileBytes)
	}
	for _, n := range h.used.bytes {
		bytes += n
	}
	return bytes
}

// admits reports whether the part of the dataset that lies in a tree is known to fit. A mount that cannot list
// goes by the files that it has seen.
func (g *Group) admits(h *treeHistory) bool {
	canList := g.Bucket != nil && (h.pages > 0 || h.retryAt.IsZero())
	if h.used.isWide() && canList && !h.listed {
		return false
	}
	return g.fits(h.datasetBytes())
}
