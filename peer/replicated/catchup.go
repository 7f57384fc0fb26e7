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
	// maxCutOffTime is how long a restarted node expects its cluster, which waits as long for a missing member.
	maxCutOffTime = 5 * time.Minute

	catchUpInterval = 50 * time.Millisecond
)

var errCutOff = errors.New("no other node has answered since this one started; " +
	"use another node, or retry once this one has found its cluster or has run for five minutes")

// CatchUp merges the maps of a few other members into this one. Call it before a step that a missing entry would make
// harmful: a node that has just started receives no updates until its neighbors notice it. If no member supplies its
// map, such a node waits for those updates instead, and fails if none comes. The whole map must fit in one message.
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
	if ctx.Err() == nil && m.isCutOff() {
		return errCutOff
	}
	return ctx.Err()
}

// isCutOff reports whether this node belongs to a cluster, but has not heard from it since it started. A neighbor that
// acknowledges an update replies only if it has news.
func (m *Map[K, V]) isCutOff() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, l := range m.links {
		if l.synced {
			return false
		}
	}
	return !m.solitary && !m.isInformed()
}

// isInformed reports whether this process has received entries, or no longer expects any. The caller holds m.mu.
func (m *Map[K, V]) isInformed() bool { return m.hasReceived || time.Since(m.created) > maxCutOffTime }

// updateSolitary records whether this node belongs to a cluster. The caller holds m.mu, and has updated the links.
func (m *Map[K, V]) updateSolitary() {
	if len(m.links) > 0 && m.linkedAt.IsZero() {
		m.linkedAt = time.Now()
	}
	isLastMember := m.isInformed() && len(m.overlay.table().Members()) == 1
	if solitary := len(m.links) == 0 && (m.solitary || isLastMember); solitary != m.solitary {
		m.solitary = solitary
		m.unsaved.Store(true)
	}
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
