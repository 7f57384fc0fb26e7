package ring

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A Key is a uniformly distributed hash. Its derivation is part of the peer protocol.
type Key uint64

// Partition returns the partition that contains k.
func (k Key) Partition() int { return int(k >> partitionShift) }

// KeyOf returns the key of the chunk with the given index. size is the object's size in bytes. If it is at most
// stripeThreshold, all chunks have the same key, so that one owner holds the complete file.
func KeyOf(id chunk.ObjectID, size, stripeThreshold int64, index uint32) Key {
	if size <= stripeThreshold {
		return KeyOfObject(id)
	}
	return KeyOfChunk(id, index)
}

// KeyOfObject returns the key of an object that has a single owner.
func KeyOfObject(id chunk.ObjectID) Key { return Key(xxhash.Sum64(id[:])) }

// KeyOfChunk returns the key of one chunk of a striped object, whose chunks are spread over several owners.
func KeyOfChunk(id chunk.ObjectID, index uint32) Key {
	var b [len(id) + 4]byte
	copy(b[:], id[:])
	binary.LittleEndian.PutUint32(b[len(id):], index)
	return Key(xxhash.Sum64(b[:]))
}

// KeyOfName returns the key of a multi-part name. Boundaries are significant: ("a", "bc") and
// ("ab", "c") have different keys.
func KeyOfName(parts ...string) Key {
	var h uint64
	for _, p := range parts {
		var b [16]byte
		binary.LittleEndian.PutUint64(b[:], h)
		binary.LittleEndian.PutUint64(b[8:], xxhash.Sum64String(p))
		h = xxhash.Sum64(b[:])
	}
	return Key(h)
}
