package replicated

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/peer/replicated/replicatedpb"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// maxBatch keeps an update of the longest object keys below the RPC message limit.
	maxBatch = 1024
	// pushInterval is the minimum gap between updates to one neighbor. Changes made meanwhile
	// share one message.
	pushInterval = 20 * time.Millisecond
	pushTimeout  = 5 * time.Second
	// retryInterval is the delay after a failed update and the period of membership checks.
	retryInterval = time.Second
)

// An update is a batch of entries for one neighbor.
type update[K comparable, V any] struct {
	From    string
	Resync  bool      // the sender has a new link to the receiver and needs all entries
	Sent    time.Time // on the sender's clock, to translate expiry times
	Entries []Entry[K, V]
}

// A link is the send queue for one neighbor. Map.mu guards its fields.
type link[K comparable] struct {
	pending map[K]struct{}
	synced  bool      // the neighbor has acknowledged an update
	busy    bool      // a goroutine is sending or waiting to send again
	unacked time.Time // start of the oldest unacknowledged update, or zero
}

// Run sends updates to the neighbors and saves the map until ctx is done.
func (m *Map[K, V]) Run(ctx context.Context) {
	if m.cfg.State != nil {
		defer m.Save()
		defer backoff.Every(ctx, time.Second, func(context.Context) { m.Save() })()
	}
	var senders sync.WaitGroup
	defer senders.Wait()
	for ctx.Err() == nil {
		m.mu.Lock()
		m.updateLinks()
		for id, l := range m.links {
			if !l.busy && (len(l.pending) > 0 || !l.synced) {
				l.busy = true
				senders.Go(func() { m.send(ctx, id, l) })
			}
		}
		m.mu.Unlock()
		_ = backoff.SleepOrWake(ctx, retryInterval, m.wake) // the loop checks ctx
	}
}

// Flush waits up to timeout for the neighbors to acknowledge all changes. It does not wait for a
// neighbor that has already been unresponsive for that long.
func (m *Map[K, V]) Flush(ctx context.Context, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for ctx.Err() == nil {
		m.mu.Lock()
		m.updateLinks()
		delivered, waiting := m.delivered, false
		for _, l := range m.links {
			waiting = waiting || (l.unacked.IsZero() && len(l.pending) > 0) || time.Since(l.unacked) < timeout
		}
		m.mu.Unlock()
		if !waiting {
			return
		}
		m.signal()
		select {
		case <-delivered:
		case <-ctx.Done():
		}
	}
}

// updateLinks matches the links to the current neighbors. The caller holds m.mu.
func (m *Map[K, V]) updateLinks() {
	neighbors := m.overlay.neighbors()
	maps.DeleteFunc(m.links, func(id string, _ *link[K]) bool { return !slices.Contains(neighbors, id) })
	for _, id := range neighbors {
		if m.links[id] == nil {
			m.links[id] = &link[K]{pending: m.keys()}
		}
	}
	m.updateSolitary()
}

func (m *Map[K, V]) keys() map[K]struct{} {
	keys := make(map[K]struct{}, len(m.entries))
	for key := range m.entries {
		keys[key] = struct{}{}
	}
	return keys
}

// send delivers one update and keeps the link busy until the next may follow.
func (m *Map[K, V]) send(ctx context.Context, neighbor string, l *link[K]) {
	u := m.nextUpdate(l)
	req := &replicatedpb.PushRequest{
		Map:     m.cfg.Name,
		From:    u.From,
		Resync:  u.Resync,
		Entries: encodeEntries(u.Entries, u.Sent),
	}
	_, err := replicatedpb.NewMapsClient(m.overlay.endpoint.Conn(neighbor)).Push(ctx, req, rpc.Timeout(pushTimeout))

	delay := pushInterval
	m.mu.Lock()
	if err == nil {
		l.synced, l.unacked = true, time.Time{}
	} else {
		delay = retryInterval
		for _, e := range u.Entries {
			if _, ok := m.entries[e.Key]; ok {
				l.pending[e.Key] = struct{}{}
			}
		}
	}
	close(m.delivered)
	m.delivered = make(chan struct{})
	m.mu.Unlock()

	_ = backoff.Sleep(ctx, delay) // Run checks ctx
	m.mu.Lock()
	defer m.mu.Unlock()
	l.busy = false
	m.signal()
}

func (m *Map[K, V]) nextUpdate(l *link[K]) update[K, V] {
	m.mu.Lock()
	defer m.mu.Unlock()
	u := update[K, V]{From: m.overlay.endpoint.Self(), Resync: !l.synced, Sent: time.Now()}
	for key := range l.pending {
		if len(u.Entries) == maxBatch {
			break
		}
		u.Entries = append(u.Entries, m.entries[key])
		delete(l.pending, key)
	}
	if l.unacked.IsZero() {
		l.unacked = u.Sent
	}
	return u
}

func (m *Map[K, V]) receive(req *replicatedpb.PushRequest) error {
	entries, err := m.decodeEntries(req.GetEntries())
	if err != nil {
		return err
	}
	sent := req.GetEntries().GetTime().AsTime()
	changed := m.merge(update[K, V]{From: req.GetFrom(), Resync: req.GetResync(), Sent: sent, Entries: entries})
	m.signal()
	if len(changed) > 0 && m.cfg.OnChange != nil {
		m.cfg.OnChange(changed)
	}
	return nil
}

// merge stores and returns the entries of u that are newer than the local ones.
func (m *Map[K, V]) merge(u update[K, V]) (changed []Entry[K, V]) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hasReceived = true
	reply := make(map[K]struct{}) // discarded unless the sender is a neighbor in the local view
	if l := m.links[u.From]; l != nil {
		if u.Resync {
			l.pending = m.keys()
		}
		reply = l.pending
	}
	// Only live entries displace tombstones, and they are stored first. If tombstones displaced
	// each other, they could circulate between full maps forever.
	var live, expired []Entry[K, V]
	now := time.Now()
	for _, e := range u.Entries {
		e.Expires = now.Add(e.Expires.Sub(u.Sent))
		if e.Live(now) {
			live = append(live, e)
		} else {
			expired = append(expired, e)
		}
	}
	m.reserve(live, now)
	for _, e := range append(live, expired...) {
		local, known := m.entries[e.Key]
		order := e.compare(local)
		if order > 0 && m.fits(e) {
			m.store(e)
			changed = append(changed, e)
		}
		if known && order < 0 {
			reply[e.Key] = struct{}{}
		} else {
			delete(reply, e.Key)
		}
	}
	return changed
}
