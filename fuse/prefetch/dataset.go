package prefetch

import (
	"math"
	"math/bits"
	"slices"
)

// A download helps only if it stays cached until it is read. That depends on everything that the job reads, which
// this file estimates. A directory in which readers use minEntries different entries belongs to the dataset in full.
// Of any other directory only the used entries do, so a small dataset in a large bucket still fits.

// usedEntries describes the files and subdirectories of a tree in which readers have waited.
type usedEntries struct {
	count int // up to minEntries
	names [minEntries]uint64
	bytes [minEntries]int64

	files, fileBytes float64    // number and size of the different files in which readers have waited, at any depth
	ranks            [128]uint8 // see addFile
	filled           float64    // probability that a new file leaves ranks unchanged
}

// addFile counts the file whose key has the given hash, unless it was counted before. The totals are estimates with
// an error of about 7%, from a HyperLogLog sketch (Ting, "Streamed approximate counting of distinct elements", 2014).
func (u *usedEntries) addFile(hash uint64, size int64) {
	slot := &u.ranks[hash%uint64(len(u.ranks))]
	rank := uint8(bits.LeadingZeros64(hash) + 1)
	if rank > *slot {
		u.files += 1 / (1 - u.filled)
		u.fileBytes += float64(size) / (1 - u.filled)
		u.filled += (math.Exp2(-float64(*slot)) - math.Exp2(-float64(rank))) / float64(len(u.ranks))
		*slot = rank
	}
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
		return max(h.bytes, int64(h.used.fileBytes))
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

// A tree of a snapshot is downloaded only after readers have waited for one in snapshotShare of its files.
const snapshotShare = 32

// isSampled reports whether readers have used too little of a snapshot's tree to download any other file in it.
func (g *Group) isSampled(h *treeHistory) bool {
	return g.Snapshot && h.used.isWide() && !h.started && h.used.files*snapshotShare < float64(h.files)
}
