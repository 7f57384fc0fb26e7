package warm

import (
	"slices"
	"strings"
	"sync"
)

// A tracker accumulates the [Progress] of a job. It is safe for concurrent use.
type tracker struct {
	objects, unresolved int

	mu         sync.Mutex
	nodes      map[string]*NodeProgress // by member ID
	pending    []int32                  // unfinished parts of each object
	incomplete int                      // objects with unfinished parts
	parts      int64
	fetched    int64
	checking   bool
}

// reset replaces the counts with the result of a verification: cached bytes by member, and missing
// parts. If cached is nil, all parts are pending.
func (t *tracker) reset(a assignment, names nameTable, cached map[string]int64, missing []outcome) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.nodes = make(map[string]*NodeProgress)
	t.pending = make([]int32, t.objects)
	t.incomplete = 0
	t.parts = 0
	addPending := func(p part) {
		t.pending[p.object]++
		if t.pending[p.object] == 1 {
			t.incomplete++
		}
	}
	for id, s := range a {
		t.nodes[id] = &NodeProgress{Node: names.of(id), Bytes: s.bytes, DoneBytes: cached[id]}
		t.parts += int64(len(s.parts))
		if cached == nil {
			for _, p := range s.parts {
				addPending(p)
			}
		}
	}
	for _, o := range missing {
		t.nodes[o.member].Failed++
		addPending(o.part)
	}
}

func (t *tracker) setChecking(checking bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.checking = checking
}

func (t *tracker) addBytes(member string, cached, fetched int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.nodes[member]
	n.DoneBytes = min(n.Bytes, n.DoneBytes+cached) // a retry reports some bytes again
	t.fetched += fetched
}

func (t *tracker) addPart(o outcome) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if o.reason != "" {
		t.nodes[o.member].Failed++
	} else {
		t.pending[o.part.object]--
		if t.pending[o.part.object] == 0 {
			t.incomplete--
		}
	}
}

func (t *tracker) snapshot() Progress {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := Progress{
		Objects: int64(t.objects + t.unresolved), DoneObjects: int64(t.objects - t.incomplete),
		Parts: t.parts, FailedParts: int64(t.unresolved), FetchedBytes: t.fetched, Checking: t.checking,
	}
	for _, n := range t.nodes {
		p.Bytes += n.Bytes
		p.DoneBytes += n.DoneBytes
		p.FailedParts += n.Failed
		p.Nodes = append(p.Nodes, *n)
	}
	slices.SortFunc(p.Nodes, func(a, b NodeProgress) int { return strings.Compare(a.Node, b.Node) })
	return p
}
