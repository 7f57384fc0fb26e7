package prefetch

import (
	"math"
	"math/bits"
	"slices"
)

// A download helps only if the data stays cached until it is read, so this file estimates the size of the job's
// dataset. Once readers have used minEntries different entries of a directory, the whole directory counts as part of
// the dataset. Until then only the used entries count, so a small dataset in a large bucket still fits in the cache.

// usedEntries describes the files and subdirectories of a tree in which readers have waited.
type usedEntries struct {
	count int // up to minEntries
	names [minEntries]uint64
	bytes [minEntries]int64

	files, fileBytes float64    // number and size of the different files in which readers have waited, at any depth
	ranks            [128]uint8 // see addFile
	filled           float64    // probability that a new file leaves ranks unchanged
}

// addFile adds a file to u.files and u.fileBytes, unless it was added before. hash is the hash of its key. To use
// constant memory, it detects new files with a HyperLogLog sketch, in which u.ranks holds the registers. The totals are
// therefore estimates, with an error of about 7% (Ting, "Streamed approximate counting of distinct elements", 2014).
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

// admits reports whether the part of the dataset in a tree is known to fit in the cache. A mount that cannot list the
// tree judges by the files that it has seen.
func (g *Group) admits(h *treeHistory) bool {
	canList := g.Bucket != nil && (h.pages > 0 || h.retryAt.IsZero())
	if h.used.isWide() && canList && !h.listed {
		return false
	}
	return g.fits(h.datasetBytes())
}

// A tree of a snapshot is downloaded only after readers have waited for one in snapshotShare of its files.
const snapshotShare = 32

// isSampled reports whether readers have used too few files of a snapshot's tree to justify downloading the others.
func (g *Group) isSampled(h *treeHistory) bool {
	return g.Snapshot && h.used.isWide() && !h.started && h.used.files*snapshotShare < float64(h.files)
}
