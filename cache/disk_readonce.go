package cache

import (
	"encoding/binary"
	"sync"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// streamedPerBuffer sizes a streamedSet at about 1% of the arena. With 1 GiB of buffers, a node remembers
// 260,000 shards, which is more than its disks could keep.
const streamedPerBuffer = 64

// maxSmallBytes is the size of the largest object to which [File.StoreOnSecondRead] applies.
const maxSmallBytes = 1 << 20

// A streamedSet remembers the objects that this node has read without keeping them; see [File.ReadOnce]. It holds
// at least the latest limit objects, for any length of time. It is safe for concurrent use.
type streamedSet struct {
	limit int

	mu           sync.Mutex
	newer, older map[uint64]struct{} // by the first bytes of the ID
}

func (s *streamedSet) add(id chunk.ObjectID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.newer == nil || len(s.newer) >= s.limit {
		s.older = s.newer
		s.newer = make(map[uint64]struct{})
	}
	s.newer[binary.LittleEndian.Uint64(id[:])] = struct{}{}
}

func (s *streamedSet) contains(id chunk.ObjectID) bool {
	key := binary.LittleEndian.Uint64(id[:])
	s.mu.Lock()
	defer s.mu.Unlock()
	_, isNewer := s.newer[key]
	_, isOlder := s.older[key]
	return isNewer || isOlder
}
