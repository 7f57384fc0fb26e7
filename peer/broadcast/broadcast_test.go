package broadcast

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// makeNodes returns n nodes. A rack size of zero leaves them unlabeled.
func makeNodes(n, rackSize int) []Node {
	nodes := make([]Node, n)
	for i := range nodes {
		nodes[i].ID = fmt.Sprint("n", i)
		if rackSize > 0 {
			nodes[i].Rack = fmt.Sprint(i / rackSize)
		}
	}
	return nodes
}

// source returns the node from which reader receives a chunk owned by n0, and the reader's depth.
func source(t *Topology, index int, reader, skipped string) (string, int) {
	skip := func(id string) bool { return id == skipped }
	path := t.Path([]string{"n0"}, Chunk{Index: uint32(index)}, "n0", reader, skip)
	return path[len(path)-1], len(path)
}

func TestTreeShape(t *testing.T) {
	for _, tt := range []struct{ n, rackSize int }{
		{2, 0}, {8, 0}, {33, 0}, {9, 1}, {200, 4}, {1250, 32}, {10000, 0},
	} {
		nodes := makeNodes(tt.n, tt.rackSize)
		tree := NewTopology(nodes)
		slices.Reverse(nodes)
		reversed := NewTopology(nodes)
		for index := range 10 {
			sends, entries := map[string]int{}, map[string]int{}
			for _, n := range nodes[:tt.n-1] {
				from, depth := source(tree, index, n.ID, "")
				if other, _ := source(reversed, index, n.ID, ""); other != from {
					t.Fatalf("%v: source of %s depends on node order", tt, n.ID)
				}
				if _, above := source(tree, index, from, ""); (from != "n0" && above >= depth) || depth > MaxDepth+1 {
					t.Fatalf("%v: %s at depth %d receives from depth %d", tt, n.ID, depth, above)
				}
				sends[from]++
				if sends[from] > 70 || sends["n0"] > 1 {
					t.Fatalf("%v: %s sends %d copies of one chunk", tt, from, sends[from])
				}
				if tree.members[from].Rack != n.Rack {
					entries["rack "+n.Rack]++
				}
			}
			for scope, count := range entries {
				if count > 1 {
					t.Errorf("%v: chunk %d enters %s %d times", tt, index, scope, count)
				}
			}
		}
	}
}

func TestUploadsAreBalanced(t *testing.T) {
	const chunks = 1024
	for _, tt := range []struct {
		n, stride int
		skipped   string
	}{{8, 1, ""}, {8, 1, "n3"}, {9, 8, ""}, {200, 1, "n3"}} {
		nodes := makeNodes(tt.n, 0)
		tree, sends := NewTopology(nodes), map[string]int{}
		for i := range chunks {
			for _, n := range nodes[1:] {
				from, _ := source(tree, i*tt.stride, n.ID, tt.skipped)
				sends[from]++
			}
		}
		for id, count := range sends {
			if id == tt.skipped || count > chunks*5/4 {
				t.Errorf("%v: %s sends %d chunks of an object of %d", tt, id, count, chunks)
			}
		}
	}
}

func TestHotChunkDetection(t *testing.T) {
	whole, half := chunk.Span{Count: 32}, chunk.Span{Count: 16}
	for _, tt := range []struct {
		name          string
		first, second chunk.Span
		member        string
		finished      bool
		gap           time.Duration
		hot           bool
	}{
		{"concurrent", whole, half, "b", false, 0, true},
		{"same member", whole, whole, "a", false, 0, false},
		{"consecutive", whole, whole, "b", true, 0, false},
		{"expired", whole, whole, "b", false, time.Minute, false},
		{"disjoint", half, chunk.Span{First: 16, Count: 16}, "b", false, 0, false},
		{"shared header", whole, chunk.Span{Count: 1}, "b", false, 0, false},
	} {
		d, now := NewDemand(chunk.DefaultGeometry()), time.Now()
		first, _ := d.Admit(now, Chunk{}, tt.first, "a", true)
		if tt.finished {
			first.Close()
		}
		if second, _ := d.Admit(now.Add(tt.gap), Chunk{}, tt.second, tt.member, true); (second == nil) != tt.hot {
			t.Errorf("%s: redirected = %v, want %v", tt.name, second == nil, tt.hot)
		}
	}
}

func TestRelayRevokesDirectStream(t *testing.T) {
	d, now, span := NewDemand(chunk.DefaultGeometry()), time.Now(), chunk.Span{Count: 32}
	direct, _ := d.Admit(now, Chunk{}, span, "a", true)
	d.Admit(now, Chunk{}, span, "b", true)
	if direct.Revoked() {
		t.Error("stream revoked before the relay's request")
	}
	relay, _ := d.Admit(now, Chunk{}, span, "relay", false)
	if !direct.Revoked() || relay.Revoked() {
		t.Errorf("revoked: direct %v, relay %v; want true, false", direct.Revoked(), relay.Revoked())
	}
	direct.Close()
	relay.Close()
	if len(d.streams) != 0 {
		t.Errorf("streams after Close = %v", d.streams)
	}
}

// The owner may have seen only the relay's request, long before that of a slow reader.
func TestSlowReaderIsRedirectedDuringBroadcast(t *testing.T) {
	d := NewDemand(chunk.DefaultGeometry())
	now := time.Now()
	span := chunk.Span{Count: 32}
	d.Admit(now, Chunk{}, span, "relay", false)
	served, _ := d.Admit(now.Add(2*demandTTL), Chunk{}, span, "slow", true)
	if served != nil {
		t.Error("the owner sends a relayed chunk again")
	}
}

func TestPredictor(t *testing.T) {
	var p Predictor
	toOwner, wrong := 0, 0
	for range 128 {
		if !p.Hot(32) {
			toOwner++
			p.Confirm(32, 32)
		}
	}
	for range 1000 {
		if p.Hot(32) {
			wrong++
		} else {
			p.Served()
		}
	}
	if toOwner > 8 || wrong > 128 {
		t.Errorf("%d hot requests reached the owner and %d cold ones a relay; want at most 8 and 128", toOwner, wrong)
	}
}
