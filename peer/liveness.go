package peer

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/objstore/hedge"
	"github.com/shardwell/shardwell/peer/transfer"
)

const (
	// probeTimeout is the shortest silence after which a member is unresponsive. It allows for two
	// TCP retransmissions. A false positive costs duplicate origin requests.
	probeTimeout = time.Second
	// confirmTimeout replaces probeTimeout when another member has already waited that long.
	confirmTimeout = 50 * time.Millisecond
	// maxWitnesses is the number of members that localDelay pings. With only one, a second failed
	// member would look like overload on this node.
	maxWitnesses = 3
)

// liveness detects members that neither respond nor refuse connections, such as stopped processes.
// Gossip needs many seconds to remove them. An unresponsive member receives only background pings
// until it responds, so that reads do not pay for testing its recovery.
type liveness struct {
	ping    func(ctx context.Context, id string) error
	members *lru.Cache[string, *memberActivity]
	ctx     context.Context // canceled by close
	cancel  func()
	probes  sync.WaitGroup

	mu           sync.Mutex
	probing      map[string]chan struct{} // closed when the probe ends
	unresponsive map[string]bool          // a subset of probing
}

// memberActivity holds the time, in Unix nanoseconds, at which a member last sent anything.
type memberActivity struct{ last atomic.Int64 }

func (m *memberActivity) markActive()         { m.last.Store(time.Now().UnixNano()) }
func (m *memberActivity) idle() time.Duration { return time.Since(time.Unix(0, m.last.Load())) }

func newLiveness(ping func(context.Context, string) error) *liveness {
	l := &liveness{ping: ping, probing: map[string]chan struct{}{}, unresponsive: map[string]bool{}}
	l.members, _ = lru.New[string, *memberActivity](maxBreakers) // the size is valid
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l
}

// close stops all probes and waits for them.
func (l *liveness) close() {
	l.mu.Lock()
	l.cancel()
	l.mu.Unlock()
	l.probes.Wait()
}

func (l *liveness) member(id string) *memberActivity {
	m := new(memberActivity)
	if existing, ok, _ := l.members.PeekOrAdd(id, m); ok {
		return existing
	}
	return m
}

func (l *liveness) isUnresponsive(id string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.unresponsive[id]
}

// unresponsiveMembers returns as many unresponsive members as fit in a request.
func (l *liveness) unresponsiveMembers() (ids []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id := range l.unresponsive {
		ids = append(ids, id)
		if len(ids) == transfer.MaxUnresponsive {
			break
		}
	}
	return ids
}

// check pings a member. It returns false, and marks the member unresponsive, if nothing arrives from
// it on any connection within timeout, extended by this node's own delays. Concurrent checks share
// one ping.
func (l *liveness) check(ctx context.Context, id string, timeout time.Duration) bool {
	m := l.member(id)
	if m.idle() < hedge.MinDelay {
		return true
	}
	if l.isUnresponsive(id) {
		return false
	}
	done := l.startProbe(id)
	if !timesOut(ctx, done, timeout) {
		return true
	}
	if m.idle() < timeout || !timesOut(ctx, done, hedge.Factor*l.localDelay(ctx, id, timeout)) {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if done == nil || l.probing[id] != done || m.idle() < timeout {
		return true
	}
	l.unresponsive[id] = true
	return false
}

// localDelay pings the most recently active members other than suspect and returns the time until
// the first response, at most limit. It is long if this node's link or CPU is overloaded, which makes
// every peer seem silent. See Dadgar et al., "Lifeguard: Local Health Awareness for More Accurate
// Failure Detection", 2018.
func (l *liveness) localDelay(ctx context.Context, suspect string, limit time.Duration) time.Duration {
	type witness struct {
		id   string
		last int64
	}
	var witnesses []witness
	for _, id := range l.members.Keys() {
		if m, ok := l.members.Peek(id); ok && id != suspect && m.last.Load() > 0 && !l.isUnresponsive(id) {
			witnesses = append(witnesses, witness{id, m.last.Load()})
		}
	}
	if len(witnesses) == 0 {
		return 0
	}
	slices.SortFunc(witnesses, func(a, b witness) int { return cmp.Compare(b.last, a.last) })
	start := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	for _, w := range witnesses[:min(len(witnesses), maxWitnesses)] {
		wg.Go(func() {
			timesOut(ctx, l.startProbe(w.id), limit)
			cancel()
		})
	}
	wg.Wait()
	return time.Since(start)
}

// timesOut waits for done or ctx, and reports whether d passed first.
func timesOut(ctx context.Context, done <-chan struct{}, d time.Duration) bool {
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(d):
		return true
	}
	return false
}

// confirm checks members that a peer reported as unresponsive. The report alone is not enough,
// because the fault may be on the peer's side.
func (l *liveness) confirm(ctx context.Context, ids []string) {
	for _, id := range ids {
		if l.member(id).idle() >= probeTimeout {
			l.check(ctx, id, confirmTimeout)
		}
	}
}

// startProbe pings a member until a ping does not time out. Other failures are left to the circuit
// breaker, because they do not delay requests. It returns nil after close.
func (l *liveness) startProbe(id string) chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	if done := l.probing[id]; done != nil || l.ctx.Err() != nil {
		return done
	}
	done := make(chan struct{})
	l.probing[id] = done
	l.probes.Go(func() {
		err := l.ping(l.ctx, id)
		for errors.Is(err, transfer.ErrUnresponsive) && l.ctx.Err() == nil {
			err = l.ping(l.ctx, id)
		}
		if err == nil {
			l.member(id).markActive()
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.probing, id)
		delete(l.unresponsive, id)
		close(done)
	})
	return done
}
