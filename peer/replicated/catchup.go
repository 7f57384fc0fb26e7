package replicated

import (
	"context"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/peer/replicated/replicatedpb"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// rejoinTime exceeds the time in which a cluster finds a restarted seed, and the seed's ring includes the members.
	rejoinTime     = 5 * time.Second
	rejoinInterval = 50 * time.Millisecond
	// pullTimeout is the longest delay that an unresponsive member adds to the catch-up of an established node.
	pullTimeout = 500 * time.Millisecond
	// firstPushTime exceeds the time in which a neighbor's ring includes a new member, and the neighbor sends its map.
	firstPushTime = 3 * time.Second
)

// CatchUp merges the maps of a few other members into this one. Call it before a step that a missing entry would make
// harmful: a node that has just started receives no updates until its neighbors notice it. If a member does not supply
// its map, such a node waits for those updates instead. The whole map must fit in one message.
func (m *Map[K, V]) CatchUp(ctx context.Context) {
	linkedAt := m.awaitNeighbors(ctx)
	pull := func(conn grpc.ClientConnInterface) (*replicatedpb.Entries, error) {
		req := &replicatedpb.PullRequest{Map: m.cfg.Name}
		return replicatedpb.NewMapsClient(conn).Pull(ctx, req, rpc.Timeout(pullTimeout), rpc.AckTimeout(pullTimeout))
	}
	responses, failures := rpc.Gather(m.overlay.endpoint, m.overlay.sources(), pull)
	for id, entries := range responses {
		if err := m.receive(&replicatedpb.PushRequest{From: id, Entries: entries}); err != nil {
			failures[id] = err
		}
	}
	if len(failures) > 0 {
		_ = backoff.Sleep(ctx, time.Until(linkedAt.Add(firstPushTime))) // the caller notices the end of ctx
	}
}

// awaitNeighbors returns the time at which this process first had a neighbor, or zero. If the node has just restarted
// and was in a cluster before, it first waits for that cluster.
func (m *Map[K, V]) awaitNeighbors(ctx context.Context) time.Time {
	for {
		m.mu.Lock()
		m.updateLinks()
		linkedAt := m.linkedAt
		isExpected := linkedAt.IsZero() && !m.solitary && time.Since(m.created) < rejoinTime
		m.mu.Unlock()
		if !isExpected || backoff.Sleep(ctx, rejoinInterval) != nil {
			return linkedAt
		}
	}
}

// sources returns the members from which a map catches up: the neighbors, and the member that has run longest. After a
// cluster has grown, all neighbors can be as new as this node.
func (o *Overlay) sources() []string {
	ids := slices.Clone(o.neighbors())
	var oldest *ring.Member
	for _, m := range o.table().Members() {
		isCandidate := m.ID != o.endpoint.Self() && m.State == ring.Alive
		if isCandidate && (oldest == nil || m.Started < oldest.Started) {
			oldest = &m
		}
	}
	if oldest != nil && !slices.Contains(ids, oldest.ID) {
		ids = append(ids, oldest.ID)
	}
	return ids
}
