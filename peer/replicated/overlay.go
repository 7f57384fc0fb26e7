package replicated

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/shardwell/shardwell/peer/replicated/replicatedpb"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

// cycles is the number of pseudo-random cycles through all members that form the overlay. With
// three, a member is cut off only if six specific members fail at once.
const cycles = 3

// An Overlay selects this node's neighbors, the members with which it exchanges updates. It arranges all members in
// three pseudo-random cycles, and picks the node's predecessor and successor on each. The graph is connected and has
// logarithmic diameter with high probability (Law and Siu, "Distributed Construction of Random Expander Networks",
// 2003). A join or leave changes the neighbors of at most six other members.
type Overlay struct {
	endpoint *rpc.Endpoint
	table    func() *ring.Table

	mu        sync.Mutex
	cachedFor *ring.Table
	cached    []string
	replicas  map[string]replica // by map name
}

// A replica is a [Map] of any type.
type replica interface {
	receive(*replicatedpb.PushRequest) error
	encoded() *replicatedpb.Entries
}

// NewOverlay returns an overlay that connects the live members. table must return the current ring. NewOverlay
// registers an RPC service on endpoint, so create only one overlay per endpoint and use it for all maps.
func NewOverlay(endpoint *rpc.Endpoint, table func() *ring.Table) *Overlay {
	o := &Overlay{endpoint: endpoint, table: table, replicas: make(map[string]replica)}
	replicatedpb.RegisterMapsServer(endpoint, server{overlay: o})
	return o
}

func (o *Overlay) register(name string, r replica) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.replicas[name] = r
}

func (o *Overlay) replica(name string) (replica, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	r := o.replicas[name]
	if r == nil {
		return nil, fmt.Errorf("unknown map %.64q", name)
	}
	return r, nil
}

type server struct {
	replicatedpb.UnimplementedMapsServer
	overlay *Overlay
}

func (s server) Push(_ context.Context, req *replicatedpb.PushRequest) (*replicatedpb.PushResponse, error) {
	r, err := s.overlay.replica(req.GetMap())
	if err != nil {
		return nil, err
	}
	return &replicatedpb.PushResponse{}, r.receive(req)
}

func (s server) Pull(_ context.Context, req *replicatedpb.PullRequest) (*replicatedpb.Entries, error) {
	r, err := s.overlay.replica(req.GetMap())
	if err != nil {
		return nil, err
	}
	return r.encoded(), nil
}

func (o *Overlay) neighbors() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	if t := o.table(); t != o.cachedFor {
		o.cachedFor = t
		o.cached = selectNeighbors(o.endpoint.Self(), t.Members())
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
		nearest := ^ring.Key(0)
		farthest := ring.Key(0)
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
