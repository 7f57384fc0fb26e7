package namespace

import (
	"hash/maphash"
	"slices"
	"strings"
	"sync"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/tree"
)

const (
	maxSkippedNamed = 1000    // keys returned by SkippedKeys
	maxSkippedSeen  = 1 << 20 // hashes kept to avoid counting a key twice
)

// A SkippedKey is a key that cannot be shown as a path.
type SkippedKey struct {
	Key    string // a prefix if it ends in a slash
	Reason string
}

// SkippedKeys returns the first 1000 keys that were skipped. Stats.Skipped counts all.
func (ns *Namespace) SkippedKeys() []SkippedKey {
	s := &ns.src.skipped
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.named)
}

type skipSet struct {
	mu    sync.Mutex
	seen  map[uint64]bool
	named []SkippedKey
}

var skipSeed = maphash.MakeSeed()

// add reports whether key is new.
func (s *skipSet) add(key string, reason tree.Reason, memory *budget.Account) bool {
	sum := maphash.String(skipSeed, key)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.seen[sum] {
		return false
	}
	if s.seen == nil {
		s.seen = make(map[uint64]bool)
	}
	if len(s.seen) < maxSkippedSeen && memory.Charge(skippedBytes) {
		s.seen[sum] = true
	}
	if len(s.named) < maxSkippedNamed && memory.Charge(skippedBytes+int64(len(key))) {
		s.named = append(s.named, SkippedKey{Key: strings.Clone(key), Reason: reason.String()})
	}
	return true
}

// forget frees the hashes, so keys may be counted again.
func (s *skipSet) forget(memory *budget.Account) {
	s.mu.Lock()
	defer s.mu.Unlock()
	memory.Release(skippedBytes * int64(len(s.seen)))
	s.seen = nil
}
