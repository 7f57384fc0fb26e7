package journal

import (
	"slices"
	"strings"
	"time"
)

const (
	// firstEntries is the size of a view with the scope [FirstEntries]. One entry proves that a
	// directory exists, and the others allow for some deletions before it.
	firstEntries = 8
	// indexBytesPerOp estimates the maps and slices of an index.
	indexBytesPerOp = 200
)

// A Status summarizes a [State]. Most fields match the State field or method of the same name.
type Status struct {
	Generation string
	Revision   uint64
	Clock      time.Duration
	Leader     string
	Heartbeat  uint64
	Health     Health
	Error      string
	Authentic  bool

	First, Head, End uint64
	PendingBytes     int64 // total size of the files that are not uploaded yet
	OldestTime       int64 // Op.Time of the first pending operation, if any
}

// Pending returns the number of operations that may not have reached the origin.
func (s Status) Pending() int { return int(s.End - s.Head) }

// Supersedes reports whether s may be newer than old: it has a higher revision or another generation.
func (s Status) Supersedes(old Status) bool {
	return s.Generation != old.Generation || s.Revision > old.Revision
}

// PollInterval returns how long to wait between reads of the whole journal. The interval grows with the size of the
// journal, which tends to grow with the number of nodes.
func (s Status) PollInterval() time.Duration {
	return min(250*time.Millisecond+time.Duration(s.End-s.First)*time.Millisecond, MaxTick)
}

// Status returns the summary of s.
func (s *State) Status() Status {
	status := Status{
		Generation: s.Generation, Revision: s.Revision, Clock: s.Clock, Leader: s.Leader, Heartbeat: s.Heartbeat,
		Health: s.Health, Error: s.Error, Authentic: s.Authentic, First: s.First, Head: s.Head(), End: s.End(),
	}
	pending := s.Pending()
	for i := range pending {
		status.PendingBytes += pending[i].uploadBytes()
	}
	if len(pending) > 0 {
		status.OldestTime = pending[0].Time
	}
	return status
}

func (op *Op) uploadBytes() int64 {
	if op.Kind != Put || op.Done {
		return 0
	}
	return op.Size
}

// A Scope says which operations under [Query.Dir] a query selects.
type Scope uint8

// The scopes of a query.
const (
	NoEntries Scope = iota
	// AllEntries selects the operations that are needed to list the directory. These are the last pending operation on
	// each file and on each subdirectory's marker object. For each subdirectory, it also selects one operation that
	// shows that the subdirectory exists.
	AllEntries
	// FirstEntries is like AllEntries, but stops after a few keys.
	FirstEntries
	// WholeTree selects all operations under the directory, at any depth.
	WholeTree
)

// A Query selects operations. Each field adds to the result, and the zero value selects none.
type Query struct {
	Keys    []string // the last operation on each key
	IDs     []string // the operations with these IDs
	Blobs   []string // all operations that refer to these blobs
	History string   // all operations on this key and on the keys from which it was renamed

	Dir   string // the directory to which Scope applies
	Scope Scope

	Node  string // the applied operations that this node ID made at or after position Since
	Since uint64

	Before uint64 // the position up to which View.BytesBefore counts
}

// An Entry is an operation with its position in the journal.
type Entry struct {
	Op
	Position uint64
}

// A View is the answer to a [Query]. It holds only the selected operations, so it does not grow with the whole journal.
type View struct {
	Status
	Entries     []Entry // in journal order
	BytesBefore int64   // the part of PendingBytes from operations before position Query.Before
	// LastKey is the last key that a [FirstEntries] query selected before it stopped, or "" if it selected all keys.
	LastKey string
	// Delay is the time left until the entries are visible to lookups on all nodes.
	Delay time.Duration
}

// Last returns the last selected operation on key, or nil.
func (v *View) Last(key string) *Entry {
	for i := len(v.Entries) - 1; i >= 0; i-- {
		if v.Entries[i].Key == key {
			return &v.Entries[i]
		}
	}
	return nil
}

// LastPending returns the last selected operation on key, or nil if there is none or it is already applied.
func (v *View) LastPending(key string) *Op {
	last := v.Last(key)
	if last == nil || last.Position < v.Head {
		return nil
	}
	return &last.Op
}

// Find returns the selected operation with the given ID, or nil.
func (v *View) Find(id string) *Entry {
	for i := range v.Entries {
		if v.Entries[i].ID == id {
			return &v.Entries[i]
		}
	}
	return nil
}

// PendingUnder maps each key with the given prefix to its last selected operation. It omits keys whose last operation
// is already applied.
func (v *View) PendingUnder(prefix string) map[string]*Op {
	ops := make(map[string]*Op)
	for i := range v.Entries {
		e := &v.Entries[i]
		if e.Position >= v.Head && strings.HasPrefix(e.Key, prefix) {
			ops[e.Key] = &e.Op
		}
	}
	return ops
}

// An index answers queries about one state. Its integers are indexes into state.Ops.
type index struct {
	state       *State
	status      Status
	byID        map[string]int
	byKey       map[string][]int
	byBlob      map[string][]int
	byNode      map[string][]int // applied operations only
	pendingKeys []string         // sorted
	bytesBefore []int64          // for each pending operation and the end
}

func newIndex(s *State) *index {
	x := &index{
		state:       s,
		status:      s.Status(),
		byID:        make(map[string]int, len(s.Ops)),
		byKey:       make(map[string][]int, len(s.Ops)),
		byBlob:      make(map[string][]int, len(s.Ops)),
		byNode:      make(map[string][]int),
		bytesBefore: []int64{0},
	}
	for i := range s.Ops {
		op := &s.Ops[i]
		x.byID[op.ID] = i
		x.byKey[op.Key] = append(x.byKey[op.Key], i)
		x.byBlob[op.Blob.ID] = append(x.byBlob[op.Blob.ID], i)
		if i < s.Applied {
			x.byNode[op.Node] = append(x.byNode[op.Node], i)
			continue
		}
		x.pendingKeys = append(x.pendingKeys, op.Key)
		x.bytesBefore = append(x.bytesBefore, x.bytesBefore[i-s.Applied]+op.uploadBytes())
	}
	slices.Sort(x.pendingKeys)
	x.pendingKeys = slices.Compact(x.pendingKeys)
	return x
}

func (x *index) view(q Query) *View {
	v := &View{Status: x.status}
	v.BytesBefore = x.bytesBefore[min(max(q.Before, v.Head), v.End)-v.Head]
	selected := x.history(q.History)
	for _, key := range q.Keys {
		if len(x.byKey[key]) > 0 {
			selected = append(selected, x.last(key))
		}
	}
	for _, id := range q.IDs {
		i, ok := x.byID[id]
		if ok {
			selected = append(selected, i)
		}
	}
	for _, id := range q.Blobs {
		selected = append(selected, x.byBlob[id]...)
	}
	if q.Node != "" {
		own := x.byNode[q.Node]
		start, _ := slices.BinarySearch(own, int(min(max(q.Since, v.First), v.End)-v.First))
		selected = append(selected, own[start:]...)
	}
	under, lastKey := x.under(q.Dir, q.Scope)
	v.LastKey = lastKey
	selected = append(selected, under...)
	slices.Sort(selected)
	for _, i := range slices.Compact(selected) {
		v.Entries = append(v.Entries, Entry{x.state.Ops[i], v.First + uint64(i)})
	}
	return v
}

// last requires an operation on key.
func (x *index) last(key string) int { return x.byKey[key][len(x.byKey[key])-1] }

func (x *index) history(key string) (selected []int) {
	visited := map[string]bool{"": true}
	for queue := []string{key}; len(queue) > 0; queue = queue[1:] {
		if visited[queue[0]] {
			continue
		}
		visited[queue[0]] = true
		for _, i := range x.byKey[queue[0]] {
			selected = append(selected, i)
			queue = append(queue, x.state.Ops[i].From)
		}
	}
	return selected
}

// under returns the operations in a scope, and the value of [View.LastKey].
func (x *index) under(dir string, scope Scope) (selected []int, lastKey string) {
	switch scope {
	case NoEntries:
		return nil, ""
	case WholeTree:
		for i := range x.state.Ops {
			if strings.HasPrefix(x.state.Ops[i].Key, dir) {
				selected = append(selected, i)
			}
		}
		return selected, ""
	}
	for keys := x.keysFrom(dir); len(keys) > 0 && strings.HasPrefix(keys[0], dir); {
		if scope == FirstEntries && len(selected) == firstEntries {
			return selected, x.state.Ops[selected[len(selected)-1]].Key
		}
		i := x.last(keys[0])
		removes := x.state.Ops[i].Removes()
		name, rest, nested := strings.Cut(keys[0][len(dir):], "/")
		if rest == "" || !removes {
			selected = append(selected, i)
		}
		keys = keys[1:]
		if nested && !removes {
			keys = x.keysFrom(dir + name + "0") // the character after the slash, to skip the subdirectory
		}
	}
	return selected, ""
}

func (x *index) keysFrom(key string) []string {
	start, _ := slices.BinarySearch(x.pendingKeys, key)
	return x.pendingKeys[start:]
}
