package evict

import (
	"encoding/binary"
	"iter"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// With four probes and 16 bits per file, the false positive rate is 0.24%. At the largest size, it is 8% for 100,000
// files, the most that the Hub recommends for a repository.
const (
	fileSetProbes   = 4
	bytesPerFile    = 2
	minFileSetBytes = 256
	maxFileSetBytes = 64 << 10
)

// A FileSet is a Bloom filter of object IDs, so it can report false positives but no false negatives. The zero value
// contains every ID. Nodes exchange FileSets, so the mapping from IDs to bits must not change.
type FileSet string

// NewFileSet returns a set of the given objects. count is their number.
func NewFileSet(count int, objects iter.Seq2[int, chunk.Object]) FileSet {
	bits := make([]byte, min(max(count*bytesPerFile, minFileSetBytes), maxFileSetBytes))
	for _, obj := range objects {
		for _, bit := range probes(obj.ID(), len(bits)) {
			bits[bit/8] |= 1 << (bit % 8)
		}
	}
	return FileSet(bits)
}

// probes returns the bits of id in a set of size bytes. An ID is a hash, so its words are independent.
func probes(id chunk.ObjectID, size int) (bits [fileSetProbes]uint32) {
	for i := range bits {
		bits[i] = binary.LittleEndian.Uint32(id[4*i:]) % uint32(8*size)
	}
	return bits
}

// MayContain reports false only if obj is not in s.
func (s FileSet) MayContain(obj chunk.Object) bool {
	if s == "" {
		return true
	}
	for _, bit := range probes(obj.ID(), len(s)) {
		if s[bit/8]&(1<<(bit%8)) == 0 {
			return false
		}
	}
	return true
}
