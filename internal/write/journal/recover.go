package journal

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/objstore"
)

// LostAndFound is the directory to which [State.Discard] redirects the pending files that are still intact.
const LostAndFound = "lost+found/"

// afterRestore repairs a journal that was restored from a backup. restored is the backup's state, and newest is
// the latest status that this node has seen. known is the last state that this node has read, or nil. The result
// has a new generation, because acknowledged changes may be missing. It never repeats an operation that this
// node knows to be applied.
func afterRestore(restored, known *State, newest Status) *State {
	best := restored
	if known != nil && known.Generation == newest.Generation && known.Revision > restored.Revision {
		best = known
	}
	s := &State{
		Generation: rand.Text(),
		Revision:   newest.Revision + 1,
		Clock:      newest.Clock,
		Leader:     newest.Leader, // its requests may still be in flight
		Heartbeat:  newest.Heartbeat,
		Authentic:  true,
		First:      newest.End,
	}
	if best.End() > newest.Head {
		s.First = max(best.Head(), newest.Head)
		s.Ops = best.Since(s.First)
		s.Authentic = best.Authentic
		for s.Applied < len(s.Ops) && s.Ops[s.Applied].Done {
			s.Applied++
		}
	}
	return s
}

// intactFiles returns the last intact version of each pending file, as an entry that does not depend on
// other operations. It includes deleted files, which may belong to the last good checkpoint. lost holds the
// IDs of unusable operations.
func (s *State) intactFiles(lost map[string]bool) map[string]Entry {
	files := make(map[string]Entry)
	isLost := make(map[string]bool)    // by key, for its current version
	isRenamed := make(map[string]bool) // likewise
	for i, op := range s.Pending() {
		if !op.Done && op.Kind == Delete && isRenamed[op.Key] {
			delete(files, op.Key)
		}
		if op.Done || objstore.IsTransient(op.Key) || (op.Kind != Put && op.Kind != Copy) {
			continue
		}
		isLost[op.Key] = lost[op.ID] || (op.Kind == Copy && isLost[op.From])
		isRenamed[op.Key] = false
		if isLost[op.Key] {
			continue
		}
		if op.Kind == Copy {
			isRenamed[op.From] = true
			if source, isPending := files[op.From]; isPending {
				op.Kind = source.Kind
				op.Blob = source.Blob
				op.From = source.From
				op.FromVersion = source.FromVersion
			}
		}
		files[op.Key] = Entry{op, s.Head() + uint64(i)}
	}
	return files
}

// Discard abandons the pending changes and starts a new generation of the journal. lost holds the IDs of the operations
// whose content is lost. The pending files that are still intact will be uploaded to [LostAndFound] under prefix
// instead. All other pending changes are dropped, including deletions, so the origin keeps its last good checkpoint.
func (s *State) Discard(generation, prefix string, lost map[string]bool) {
	files := s.intactFiles(lost)
	s.Generation = generation
	s.Health = Healthy
	s.Error = ""
	s.Ops = s.Ops[:s.Applied]
	s.conflicts = nil
	byPosition := func(a, b Entry) int { return cmp.Compare(a.Position, b.Position) }
	var oldPositions []uint64
	for _, f := range slices.SortedFunc(maps.Values(files), byPosition) {
		op := f.Op
		op.Key = prefix + LostAndFound + generation + "/" + strings.TrimPrefix(op.Key, prefix)
		if op.Check(prefix) != nil {
			continue
		}
		predecessors, _ := slices.BinarySearch(oldPositions, op.After)
		op.After = s.Head() + uint64(predecessors)
		op.ID = fmt.Sprint(generation, len(oldPositions))
		op.Previous = ""
		op.PreviousSize = 0
		op.IsAppend = false
		oldPositions = append(oldPositions, f.Position)
		s.Ops = append(s.Ops, op)
	}
}
