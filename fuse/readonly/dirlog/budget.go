package dirlog

import (
	"fmt"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore/budget"
)

// Estimated heap use, including the state that package namespace keeps for each directory.
const (
	entryBytes = 20
	dirBytes   = 512
)

// ErrNoMemory means that the budget of a Store has no space for another entry or directory.
var ErrNoMemory = fmt.Errorf("too many names: %w: raise the node's --memory", budget.ErrExhausted)

// SetBudget charges the store's memory, including that of loaded records, to account until Close.
func (s *Store) SetBudget(account *budget.Account) {
	s.mu.Lock()
	defer s.mu.Unlock()
	used := s.records.Load()*entryBytes + s.spilled*segmentBytes
	for _, d := range s.dirs {
		used += dirCost(d.Prefix)
	}
	s.memory = account
	account.Force(used)
}

// dirCost counts the prefix twice, because the tar view keeps a second path.
func dirCost(prefix string) int64 { return dirBytes + 2*int64(len(prefix)) }

// charge accounts for a record with the given encoded length. It never refuses a deletion or an
// invalidation, so that a full store cannot serve outdated entries. s.mu must be held.
func (s *Store) charge(r record, length int) error {
	cost := int64(entryBytes)
	switch r.kind {
	case kindSerial:
		cost = dirCost(r.name)
	case kindListed, kindInvalidate:
		cost = 0
	}
	if s.lost {
		cost += int64(length)
	}
	if r.kind != kindSerial && r.kind != uint8(tree.File) && r.kind != uint8(tree.Dir) {
		s.memory.Force(cost)
	} else if !s.memory.Charge(cost) {
		return ErrNoMemory
	}
	return nil
}
