package replicated

import (
	"slices"
	"strconv"
	"sync"

	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

// cycles is the number of pseudo-random cycles through all members that form the overlay. With
// three, a member is cut off only if six specific members fail at once.
const cycles = 3

// An Overlay selects the members with which this node exchanges updates: its predecessor and
// successor on each cycle. The graph is connected and has logarithmic diameter with high
// probability (Law and Siu, "Distributed Construction of Random Expander Networks", 2003). A join
// or leave changes the neighbors of at most six other members.
type Overlay struct {
	endpoint *rpc.Endpoint
	table    func() *ring.Table

	mu        sync.Mutex
	cachedFor *ring.Table
	cached    []string
}

// NewOverlay returns the overlay over the live members of the current table.
func NewOverlay(endpoint *rpc.Endpoint, table func() *ring.Table) *Overlay {
	return &Overlay{endpoint: endpoint, table: table}
}

func (o *Overlay) neighbors() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	if t := o.table(); t != o.cachedFor {
		o.cachedFor, o.cached = t, selectNeighbors(o.endpoint.Self(), t.Members())
	}
	return o.cached
}

func selectNeighbors(self string, members []ring.Member) []string {
	var others, selected []string
	for _, m := range members {
		if m.ID != self && m.State == ring.Alive {
			others = append(others, m.ID)
		}
	}
	if len(others) <= 2*cycles {
		return others
	}
	for cycle := range cycles {
		seed := strconv.Itoa(cycle)
		position := ring.KeyOfName(seed, self)
		var next, previous string
		nearest, farthest := ^ring.Key(0), ring.Key(0)
		for _, id := range others {
			distance := ring.KeyOfName(seed, id) - position // clockwise, modulo 2^64
			if distance <= nearest {
				nearest, next = distance, id
			}
			if distance >= farthest {
				farthest, previous = distance, id
			}
		}
		selected = append(selected, next, previous)
	}
	slices.Sort(selected)
	return slices.Compact(selected)
}
