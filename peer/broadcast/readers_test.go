package broadcast

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func skipNone(string) bool { return false }

func seededRandom(t *testing.T) *rand.Rand {
	seed := rand.Uint64()
	t.Logf("seed: %d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// someReaders returns a random set of count nodes, without the owner n0.
func someReaders(random *rand.Rand, nodes []Node, count int) map[string]bool {
	readers := make(map[string]bool)
	for _, i := range random.Perm(len(nodes) - 1)[:count] {
		readers[nodes[i+1].ID] = true
	}
	return readers
}

func among(t *Topology, readers map[string]bool) *Topology {
	return t.Among(func(id string) bool { return readers[id] }, len(readers))
}

// Only the owner and readers send. The owner sends each chunk once, and it enters each rack once.
func TestTreeAmongReaders(t *testing.T) {
	const chunks = 256
	random := seededRandom(t)
	for _, tt := range []struct{ n, rackSize, readers int }{
		{32, 0, 8}, {160, 0, 16}, {160, 16, 80}, {1250, 32, 125}, {3000, 0, 30},
	} {
		nodes := makeNodes(tt.n, tt.rackSize)
		readers := someReaders(random, nodes, tt.readers)
		tree := among(NewTopology(nodes), readers)
		sends := make(map[string]int)
		for index := range chunks {
			entered := make(map[string]bool)
			for reader := range readers {
				from, depth := source(tree, index, reader, "")
				sends[from]++
				if _, above := source(tree, index, from, ""); from != "n0" && above >= depth {
					t.Fatalf("%v: %s at depth %d receives from depth %d", tt, reader, depth, above)
				}
				if rack := tree.members[reader].Rack; rack != tree.members[from].Rack {
					if entered[rack] {
						t.Fatalf("%v: chunk %d enters rack %s twice", tt, index, rack)
					}
					entered[rack] = true
				}
			}
		}
		for id, count := range sends {
			if (id == "n0" && count != chunks) || (id != "n0" && !readers[id]) || count > 3*chunks {
				t.Errorf("%v: %s sends %d of %d chunks; reader = %v", tt, id, count, chunks, readers[id])
			}
		}
	}
}

// Nodes that use all members agree with the others if all read.
func TestTreeAmongAllMembersIsUnchanged(t *testing.T) {
	nodes := makeNodes(1250, 0)
	all := NewTopology(nodes)
	readers := all.Among(func(string) bool { return true }, len(nodes))
	for index, n := range nodes {
		want, _ := source(all, index, n.ID, "n3")
		got, _ := source(readers, index, n.ID, "n3")
		if got != want {
			t.Fatalf("%s receives chunk %d from %s, want %s", n.ID, index, got, want)
		}
	}
}

// If each reader lacks a different 2% of the readers, the owner still sends about one copy.
func TestTreeToleratesPartialViewsOfReaders(t *testing.T) {
	const chunks = 128
	random := seededRandom(t)
	nodes := makeNodes(2000, 0)
	all := NewTopology(nodes)
	readers := someReaders(random, nodes, 200)
	fromOwner := 0
	for reader := range readers {
		known := make(map[string]bool)
		for id := range readers {
			known[id] = id == reader || random.IntN(50) > 0
		}
		for index := range chunks {
			if from, _ := source(among(all, known), index, reader, ""); from == "n0" {
				fromOwner++
			}
		}
	}
	if fromOwner > chunks*5/4 {
		t.Errorf("the owner sends %d chunks of an object of %d", fromOwner, chunks)
	}
}

// Whatever the racks, no screener has more than 600 clients, and there are at most 600 screeners.
func TestScreenersBoundTheFanIn(t *testing.T) {
	for _, rackSize := range []int{0, 1, 8, 18, 40, 500} {
		nodes := makeNodes(10_000, rackSize)
		tree := NewTopology(nodes)
		clients := make(map[string]int)
		for _, n := range nodes {
			clients[tree.Screener(chunk.ObjectID{7}, n.ID, skipNone)]++
		}
		for id, count := range clients {
			if count > 600 || len(clients) > 600 {
				t.Fatalf("racks of %d: %d screeners, and %q has %d clients", rackSize, len(clients), id, count)
			}
		}
		few := tree.Among(func(string) bool { return true }, maxDirectReaders)
		if id := few.Screener(chunk.ObjectID{7}, "n1", skipNone); id != "" {
			t.Errorf("racks of %d: a small job uses the screener %s", rackSize, id)
		}
	}
}

func TestScreen(t *testing.T) {
	now := time.Now()
	screen := NewScreen()
	for i, step := range []struct {
		member string
		first  uint32
		later  time.Duration
		hot    bool
	}{
		{"a", 0, 0, false},
		{"a", 0, 0, false},  // a retry
		{"b", 32, 0, false}, // another chunk
		{"b", 0, 0, true},
		{"c", 64, 0, true}, // on credit
		{"c", 96, 0, false},
		{"a", 96, 0, true},
		{"b", 96, 2 * demandTTL, false},
	} {
		now = now.Add(step.later)
		got := screen.Hot(now, chunk.ObjectID{}, chunk.Span{First: step.first, Count: 32}, step.member)
		if got != step.hot {
			t.Errorf("step %d: hot = %v, want %v", i, got, step.hot)
		}
	}
}
