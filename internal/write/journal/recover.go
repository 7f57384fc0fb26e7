package journal

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"unicode"
)

// LostAndFound is the directory that receives the intact files that [State.Discard] does not store
// under their own names.
const LostAndFound = "lost+found/"

// afterRestore returns the state that replaces restored, which is older than the status newest. known
// is the last state that this node has read, or nil. The result has a new epoch, because acknowledged
// changes may be missing. It never repeats an operation that this node knows to be applied.
func afterRestore(restored, known *State, newest Status) *State {
	best := restored
	if known != nil && known.Epoch == newest.Epoch && known.Revision > restored.Revision {
		best = known
	}
	s := &State{
		Epoch:     rand.Text(),
		Revision:  newest.Revision + 1,
		Clock:     newest.Clock,
		Leader:    newest.Leader, // its requests may still be in flight
		Heartbeat: newest.Heartbeat,
		Authentic: true,
		First:     newest.End,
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

// A fate is what Discard does with a pending file.
type fate uint8

const (
	kept     fate = iota // stored under its name
	setAside             // stored in LostAndFound
	dropped
)

// A pendingFile is a file or directory that would exist after the operations so far.
type pendingFile struct {
	Entry // creates it without the help of other pending operations
	fate  fate
}

// damage describes the files below one directory that will not be stored under their names.
type damage struct {
	largest int64           // size in bytes
	series  map[string]bool // of the dropped files
}

// seriesOf returns the name of a file without its digits, which step-2.pt shares with step-3.pt.
func seriesOf(key string) string {
	return strings.Join(strings.FieldsFunc(path.Base(key), unicode.IsDigit), "")
}

// A replay computes the outcome of pending operations, some of which are lost.
type replay struct {
	files   map[string]pendingFile // the last intact version of each key
	lost    map[string]bool        // keys whose current version is lost
	renamed map[string]bool        // keys whose current version has been copied to another
	stored  map[string]bool        // for each key so far, whether the origin has an object
	damaged map[string]*damage     // by directory
}

func newReplay() *replay {
	return &replay{
		files:   make(map[string]pendingFile),
		lost:    make(map[string]bool),
		renamed: make(map[string]bool),
		stored:  make(map[string]bool),
		damaged: make(map[string]*damage),
	}
}

func (r *replay) apply(e Entry, isLost bool) {
	_, seen := r.stored[e.Key]
	if !seen {
		r.stored[e.Key] = e.Previous != ""
	}
	if e.Kind == RemoveDir || e.Kind == Delete && r.renamed[e.Key] {
		delete(r.files, e.Key)
	}
	if e.Removes() { // a deleted file stays, because it may belong to the last good checkpoint
		return
	}
	f := pendingFile{Entry: e}
	if e.Kind == Copy {
		isLost = isLost || r.lost[e.From]
		r.renamed[e.From] = !isLost
		source, isPending := r.files[e.From]
		if isPending {
			f.Kind = source.Kind
			f.Blob = source.Blob
			f.From = source.From
			f.FromVersion = source.FromVersion
		}
	}
	switch {
	case isLost:
		f.fate = dropped
	case e.Kind == MakeDir:
	case r.stored[e.Key] || r.mayBeMarker(&e.Op):
		f.fate = setAside
	}
	if f.fate != kept && e.Kind != MakeDir {
		r.addDamage(f)
	}
	r.lost[e.Key] = isLost
	r.renamed[e.Key] = false
	if !isLost {
		r.files[e.Key] = f
	}
}

// mayBeMarker reports whether the file of op could declare a damaged checkpoint to be complete. That
// applies to any file in a directory above the damage, unless it resembles a lost file in name and size.
func (r *replay) mayBeMarker(op *Op) bool {
	dir, _ := path.Split(op.Key)
	d := r.damaged[dir]
	return d != nil && (!d.series[seriesOf(op.Key)] || op.Size <= d.largest/2)
}

func (r *replay) addDamage(f pendingFile) {
	for end := range len(f.Key) {
		if end > 0 && f.Key[end-1] != '/' {
			continue
		}
		dir := f.Key[:end]
		d := cmp.Or(r.damaged[dir], &damage{series: make(map[string]bool)})
		d.largest = max(d.largest, f.Size)
		if f.fate == dropped {
			d.series[seriesOf(f.Key)] = true
		}
		r.damaged[dir] = d
	}
}

// Discard starts a new epoch without the pending operations whose IDs are in lost. The remaining
// operations only create objects, so the origin keeps its last good checkpoint. Deletions are dropped,
// and overwrites and possible markers of a damaged checkpoint go to [LostAndFound] under prefix.
func (s *State) Discard(epoch, prefix string, lost map[string]bool) {
	r := newReplay()
	for i, op := range s.Pending() {
		if !op.Done {
			r.apply(Entry{op, s.Head() + uint64(i)}, lost[op.ID])
		}
	}
	s.Epoch = epoch
	s.Health = Healthy
	s.Error = ""
	s.Ops = s.Ops[:s.Applied]
	s.conflicts = nil
	byPosition := func(a, b pendingFile) int { return cmp.Compare(a.Position, b.Position) }
	var oldPositions []uint64
	for _, f := range slices.SortedFunc(maps.Values(r.files), byPosition) {
		op := f.Op
		if f.fate == setAside {
			op.Key = prefix + LostAndFound + epoch + "/" + strings.TrimPrefix(op.Key, prefix)
		}
		if r.damaged[f.Key] != nil || op.Check(prefix) != nil {
			continue
		}
		predecessors, _ := slices.BinarySearch(oldPositions, op.After)
		op.After = s.Head() + uint64(predecessors)
		op.ID = fmt.Sprint(epoch, len(oldPositions))
		op.Previous = ""
		op.PreviousSize = 0
		op.IsAppend = false
		oldPositions = append(oldPositions, f.Position)
		s.Ops = append(s.Ops, op)
	}
}
