// Package ratelimit enforces a cluster-wide limit on the bytes per second to and from each origin.
//
// The ring assigns each origin to one member, its coordinator. The coordinator divides the rate among the members with
// max-min fairness, and leases each share for one second at a time. Unexpired leases never sum to more than the rate. A
// member that cannot reach the coordinator waits for all leases to expire and then uses an equal share. A new
// coordinator grants no more than an equal share until earlier leases have expired.
package ratelimit

import (
	"context"
	"errors"
	"maps"
	"math"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/ratelimit/ratelimitpb"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// maxLedgers bounds the origins that one member coordinates at a time.
	maxLedgers = 1024
	// idleTimeout is how long an unused limiter is kept.
	idleTimeout = time.Minute
)

// A Manager limits this node's origin traffic. It also acts as the coordinator for the origins that the ring assigns to
// this node. It is safe for concurrent use. The caller must start [Manager.Run].
type Manager struct {
	rate     float64
	endpoint *rpc.Endpoint
	table    func() *ring.Table
	wake     chan struct{} // asks Run to start new limiters

	mu       sync.Mutex
	limiters map[string]*activeLimiter // by origin
	ledgers  map[string]*ledger        // by origin
}

type activeLimiter struct {
	*limiter
	waiters  int
	lastUsed time.Time
	stop     context.CancelFunc // nil until Run starts the limiter
}

// NewManager returns a manager for a cluster-wide rate in bytes per second. Zero means no limit.
func NewManager(endpoint *rpc.Endpoint, table func() *ring.Table, rate int64) *Manager {
	m := &Manager{
		rate: float64(rate), endpoint: endpoint, table: table, wake: make(chan struct{}, 1),
		limiters: make(map[string]*activeLimiter), ledgers: make(map[string]*ledger),
	}
	ratelimitpb.RegisterCoordinatorServer(endpoint, server{manager: m})
	return m
}

// An Origin is the rate limiter of one origin.
type Origin struct {
	manager *Manager
	name    string
}

// Origin returns the rate limiter of the named origin.
func (m *Manager) Origin(name string) Origin { return Origin{m, name} }

// WaitN blocks until n bytes may be read from the origin. If ctx is done first, it returns context.Cause(ctx).
func (o Origin) WaitN(ctx context.Context, n int) error {
	m := o.manager
	if m.rate <= 0 {
		return nil
	}
	l := m.acquire(o.name)
	err := l.WaitN(ctx, n)
	m.mu.Lock()
	defer m.mu.Unlock()
	l.waiters--
	l.lastUsed = time.Now()
	return err
}

// LastThrottled returns when the limit last held up this node's transfers for most of a few seconds. It returns the
// zero time if that has not happened since the node last left the origin unused for a minute.
func (o Origin) LastThrottled() time.Time {
	o.manager.mu.Lock()
	l := o.manager.limiters[o.name]
	o.manager.mu.Unlock()
	if l == nil {
		return time.Time{}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lastThrottled
}

func (m *Manager) acquire(origin string) *activeLimiter {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.limiters[origin]
	if l == nil {
		l = &activeLimiter{limiter: newLimiter(limiterConfig{
			BytesPerSecond: m.rate,
			members:        func() int { return m.table().Len() },
			request: func(ctx context.Context, demand float64) (grant, error) {
				return m.request(ctx, origin, demand)
			},
		})}
		m.limiters[origin] = l
		select {
		case m.wake <- struct{}{}:
		default:
		}
	}
	l.waiters++
	return l
}

// Run does the background work until ctx is done. It renews this node's leases, and stops coordinating origins that the
// ring has assigned to another member.
func (m *Manager) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	for backoff.SleepOrWake(ctx, leaseTTL/4, m.wake) == nil {
		m.mu.Lock()
		maps.DeleteFunc(m.ledgers, func(origin string, l *ledger) bool {
			return m.coordinator(origin) != m.endpoint.Self() || time.Since(l.lastRequest) > demandTTL
		})
		for origin, l := range m.limiters {
			if l.stop == nil {
				ctx, stop := context.WithCancel(ctx)
				l.stop = stop
				running.Go(func() { _ = l.run(ctx) })
			} else if l.waiters == 0 && time.Since(l.lastUsed) > idleTimeout {
				l.stop()
				delete(m.limiters, origin)
			}
		}
		m.mu.Unlock()
	}
}

func (m *Manager) coordinator(origin string) string {
	if owner := m.table().Acting(ring.KeyOfName("rate limit", origin)); owner != nil {
		return owner.ID
	}
	return m.endpoint.Self()
}

func (m *Manager) request(ctx context.Context, origin string, demand float64) (grant, error) {
	req := &ratelimitpb.LeaseRequest{
		Origin:               []byte(origin),
		Member:               m.endpoint.Self(),
		LimitBytesPerSecond:  m.rate,
		DemandBytesPerSecond: demand,
	}
	client := ratelimitpb.NewCoordinatorClient(m.endpoint.Conn(m.coordinator(origin)))
	resp, err := client.Lease(ctx, req, rpc.Timeout(requestTimeout))
	if err != nil {
		return grant{}, err
	}
	g := grant{BytesPerSecond: resp.GetBytesPerSecond(), TTL: resp.GetTtl().AsDuration()}
	if !inRange(g.BytesPerSecond, m.rate) || g.TTL <= 0 || g.TTL > leaseTTL {
		return grant{}, errors.New("malformed lease")
	}
	return g, nil
}

type server struct {
	ratelimitpb.UnimplementedCoordinatorServer
	manager *Manager
}

func (s server) Lease(_ context.Context, req *ratelimitpb.LeaseRequest) (*ratelimitpb.LeaseResponse, error) {
	if !inRange(req.LimitBytesPerSecond, math.MaxInt64) || !inRange(req.DemandBytesPerSecond, math.MaxInt64) ||
		len(req.Origin) > chunk.MaxOriginBytes || len(req.Member) > ring.MaxIDBytes {
		return nil, errors.New("malformed lease request")
	}
	g := s.manager.lease(string(req.Origin), req.Member, req.LimitBytesPerSecond, req.DemandBytesPerSecond)
	return &ratelimitpb.LeaseResponse{BytesPerSecond: g.BytesPerSecond, Ttl: durationpb.New(g.TTL)}, nil
}

// lease grants a member its share of an origin. The limit and the demand are in bytes per second.
func (m *Manager) lease(origin, member string, limit, demand float64) grant {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.ledgers[origin]
	if m.coordinator(origin) != m.endpoint.Self() || (l == nil && len(m.ledgers) >= maxLedgers) {
		return grant{TTL: shortTTL} // the member retries shortly
	}
	if l == nil {
		l = new(ledger)
		m.ledgers[origin] = l
	}
	return l.request(time.Now(), limit, member, demand, m.table().Len())
}

// inRange reports whether 0 <= rate <= limit. It is false for NaN.
func inRange(rate, limit float64) bool { return rate >= 0 && rate <= limit }
