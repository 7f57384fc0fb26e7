package replicated

import (
	"context"
	"errors"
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
	rejoinTime = 5 * time.Second
	// pullTimeout is the longest delay that an unresponsive member adds to the catch-up of an established node.
	pullTimeout = 500 * time.Millisecond
	// firstPushTime bounds the wait for a neighbor's first update, because one that has missed the restart may have no
	// news. It exceeds the time for which the others avoid a member that keeps restarting.
	firstPushTime = 15 * time.Second

	catchUpInterval = 50 * time.Millisecond
)

// ErrBehind reports that a map may lack entries, because no other member has been in touch since this node started.
var ErrBehind = errors.New("no other node has answered since this one started")

// CatchUp merges the maps of a few other members into this one. Call it before a step that a missing entry would make
// harmful: a node that has just started receives no updates until its neighbors notice it. If no member supplies its
// map, such a node waits for those updates instead, and fails with [ErrBehind] if all its neighbors stay silent. A node
// without neighbors is a cluster of its own. The whole map must fit in one message.
func (m *Map[K, V]) CatchUp(ctx context.Context) error {
	m.waitWhile(ctx, func() bool { // a node that was in a cluster has restarted, and is still alone
		return m.linkedAt.IsZero() && !m.solitary && time.Since(m.created) < rejoinTime
	})
	pull := func(conn grpc.ClientConnInterface) (*replicatedpb.Entries, error) {
		req := &replicatedpb.PullRequest{Map: m.cfg.Name}
		return replicatedpb.NewMapsClient(conn).Pull(ctx, req, rpc.Timeout(pullTimeout), rpc.AckTimeout(pullTimeout))
	}
	responses, _ := rpc.Gather(m.overlay.endpoint, m.overlay.sources(), pull)
	for id, entries := range responses {
		_ = m.receive(&replicatedpb.PushRequest{From: id, Entries: entries}) // a malformed map counts as no answer
	}
	m.waitWhile(ctx, func() bool { return !m.hasReceived && time.Since(m.linkedAt) < firstPushTime })
	if m.isCutOff() {
		return ErrBehind
	}
	return ctx.Err()
}

// isCutOff reports whether this node has neighbors, but has never heard from one. A neighbor that acknowledges an
// update replies only if it has news.
func (m *Map[K, V]) isCutOff() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.links {
		if l.synced {
			return false
		}
	}
	return !m.hasReceived && len(m.links) > 0
}

// waitWhile returns once isPending is false or ctx is done. It holds m.mu while it calls isPending.
func (m *Map[K, V]) waitWhile(ctx context.Context, isPending func() bool) {
	for {
		m.mu.Lock()
		m.updateLinks()
		pending := isPending()
		m.mu.Unlock()
		if !pending || backoff.Sleep(ctx, catchUpInterval) != nil {
			return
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
