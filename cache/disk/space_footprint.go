package disk

import "github.com/shardwell/shardwell/objstore/chunk"

// An Amount is a quantity of file system space.
type Amount struct {
	Bytes  int64 // as allocated
	Inodes int64
}

// Plus returns a+b.
func (a Amount) Plus(b Amount) Amount { return Amount{a.Bytes + b.Bytes, a.Inodes + b.Inodes} }

// Minus returns a-b.
func (a Amount) Minus(b Amount) Amount { return Amount{a.Bytes - b.Bytes, a.Inodes - b.Inodes} }

// Covers reports whether a has at least the bytes and the inodes of b.
func (a Amount) Covers(b Amount) bool { return a.Bytes >= b.Bytes && a.Inodes >= b.Inodes }

// fits is like Covers, but a lack of inodes does not matter if b needs none.
func (a Amount) fits(b Amount) bool {
	return a.Bytes >= b.Bytes && (b.Inodes == 0 || a.Inodes >= b.Inodes)
}

func (a Amount) positive() bool        { return a.Bytes > 0 || a.Inodes > 0 }
func (a Amount) divide(n int64) Amount { return Amount{a.Bytes / n, a.Inodes / n} }
func (a Amount) atLeast(b Amount) Amount {
	return Amount{max(a.Bytes, b.Bytes), max(a.Inodes, b.Inodes)}
}
func (a Amount) atMost(b Amount) Amount {
	return Amount{min(a.Bytes, b.Bytes), min(a.Inodes, b.Inodes)}
}

// An Allocation describes how a file system allocates space.
type Allocation struct {
	UnitBytes int64 // file sizes are rounded up to a multiple of this; positive
	FileBytes int64 // overhead per file: its name and, on some file systems, its inode
}

// NominalAllocation is the fixed Allocation for computing quotas and limits, which must not depend on a node's file
// system.
var NominalAllocation = Allocation{UnitBytes: 4096}

// nameBytes is the directory space of an object's file name: 48 bytes in a block that is half full.
const nameBytes = 96

// MaxBytes is larger than any disk. Sizes are capped at MaxBytes when a footprint is computed, so adding a footprint to
// a total of up to MaxBytes cannot overflow.
const MaxBytes = 1 << 61

// Round returns the space that n bytes of a file take.
func (a Allocation) Round(n int64) int64 {
	return (min(n, MaxBytes) + a.UnitBytes - 1) / a.UnitBytes * a.UnitBytes
}

// newObjectInodes allows for a data file, a sidecar and their subdirectory.
const newObjectInodes = 3

// forWrite returns the space to reserve for writing n bytes of an object that has no files yet.
func (a Allocation) forWrite(n int64) Amount {
	return Amount{a.Round(n) + newObjectInodes*a.UnitBytes, newObjectInodes}
}

// Footprint returns the space that a cache directory needs to store dataBytes of obj, including the sidecar. dataBytes
// must be the total size of whole blocks. The result is an upper bound unless the file system is badly fragmented.
func (a Allocation) Footprint(g chunk.Geometry, obj chunk.Object, dataBytes int64) Amount {
	if dataBytes == 0 {
		return Amount{}
	}
	l := newLayout(obj, g)
	if l.inline() {
		return Amount{Bytes: a.Round(l.end) + a.FileBytes, Inodes: 1}
	}
	bytes := a.Round(l.end) + a.Round(dataBytes) + 2*a.FileBytes
	if obj.Size > g.ChunkBytes {
		bytes += a.UnitBytes // the extent tree of a file that is written out of order
	}
	return Amount{Bytes: bytes, Inodes: 2}
}

// WithSubdirectories adds the space for cache subdirectories to n, which is the total footprint of a set of objects. It
// assumes that the objects need as many subdirectories as possible.
func (a Allocation) WithSubdirectories(n Amount) Amount {
	count := min(n.Inodes, prefixes)
	return n.Plus(Amount{count * (a.UnitBytes + a.FileBytes), count})
}

// QuotaBytes returns how many bytes are charged against a quota or a limit for storing dataBytes of obj.
func QuotaBytes(g chunk.Geometry, obj chunk.Object, dataBytes int64) int64 {
	return NominalAllocation.Footprint(g, obj, dataBytes).Bytes
}
