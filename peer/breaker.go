package peer

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore/backoff"
)

// BreakerConfig configures the per-member circuit breakers.
type BreakerConfig struct {
	// Threshold is the number of consecutive failures that opens a breaker. The default is 2. A
	// malformed response opens it immediately.
	Threshold int
	// CorruptBlocks corrupt blocks within CorruptionWindow open a breaker. The defaults, 4 and 10
	// s, tolerate an occasional bad disk block but not faulty memory or cables.
	CorruptBlocks    int
	CorruptionWindow time.Duration
	// MinBackoff and MaxBackoff bound the time that a breaker stays open, before jitter. It doubles
	// after each failed trial request. The defaults are 500 ms and 30 s.
	MinBackoff, MaxBackoff time.Duration
}

func (c *BreakerConfig) setDefaults() {
	if c.Threshold == 0 {
		c.Threshold = 2
	}
	if c.CorruptBlocks == 0 {
		c.CorruptBlocks = 4
	}
	if c.CorruptionWindow == 0 {
		c.CorruptionWindow = 10 * time.Second
	}
	if c.MinBackoff == 0 {
		c.MinBackoff = 500 * time.Millisecond
	}
	if c.MaxBackoff == 0 {
		c.MaxBackoff = 30 * time.Second
	}
}

// maxBreakers limits the number of members with health state.
const maxBreakers = 16384

// breakers holds one circuit breaker per member. A half-open breaker admits one trial request.
type breakers struct {
	cfg   BreakerConfig
	stats *Stats

	mu      sync.Mutex
	rand    *rand.Rand
	members map[string]*breaker // by ID; absent means closed
}

type breaker struct {
	failures int // consecutive
	trips    int // times opened since the last success
	until    time.Time
	open     bool
	probing  bool
	corrupt  []time.Time // arrival times of recent corrupt blocks
}

func newBreakers(cfg BreakerConfig, stats *Stats, r *rand.Rand) *breakers {
	cfg.setDefaults()
	if r == nil {
		r = rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
	}
	return &breakers{cfg: cfg, stats: stats, rand: r, members: make(map[string]*breaker)}
}

// allow reports whether a request may be sent. If so, the caller must record its outcome.
func (b *breakers) allow(id string, now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	m := b.members[id]
	if m == nil || !m.open {
		return true
	}
	if m.probing || now.Before(m.until) {
		return false
	}
	m.probing = true
	return true
}

// isOpen reports whether allow would return false.
func (b *breakers) isOpen(id string, now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	m := b.members[id]
	return m != nil && m.open && (m.probing || now.Before(m.until))
}

// succeeded closes the breaker. It keeps the corruption history, because faulty hardware corrupts
// only some blocks.
func (b *breakers) succeeded(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	m := b.members[id]
	switch {
	case m == nil:
	case len(m.corrupt) == 0:
		delete(b.members, id)
	default:
		*m = breaker{corrupt: m.corrupt}
	}
}

// corrupted records a corrupt block and opens the breaker if there were too many.
func (b *breakers) corrupted(id string, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	m := b.member(id, now)
	m.corrupt = slices.DeleteFunc(m.corrupt, func(t time.Time) bool { return now.Sub(t) > b.cfg.CorruptionWindow })
	m.corrupt = append(m.corrupt, now)
	if len(m.corrupt) < b.cfg.CorruptBlocks {
		m.probing = false
		return
	}
	m.corrupt = nil
	b.count(m, now, true)
}

// abandoned records a request without an outcome.
func (b *breakers) abandoned(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if m := b.members[id]; m != nil {
		m.probing = false
	}
}

// failed records a failure. A severe failure opens the breaker immediately.
func (b *breakers) failed(id string, now time.Time, severe bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.count(b.member(id, now), now, severe)
}

// member returns the breaker for id, creating it if needed. The caller holds b.mu.
func (b *breakers) member(id string, now time.Time) *breaker {
	m := b.members[id]
	if m == nil {
		b.makeRoom(now)
		m = &breaker{}
		b.members[id] = m
	}
	return m
}

// count records a failure in m. The caller holds b.mu.
func (b *breakers) count(m *breaker, now time.Time, severe bool) {
	m.failures++
	wasProbe := m.probing || m.open && !now.Before(m.until)
	m.probing = false
	if m.open && !wasProbe {
		return // the request started before the breaker opened
	}
	if !severe && !wasProbe && m.failures < b.cfg.Threshold {
		return
	}
	half := backoff.Exponential(b.cfg.MinBackoff, b.cfg.MaxBackoff, m.trips) / 2
	m.until = now.Add(half + time.Duration(b.rand.Int64N(int64(half)+1)))
	m.trips++
	m.open = true
	b.stats.BreakerOpens.Add(1)
}

func (b *breakers) makeRoom(now time.Time) {
	if len(b.members) < maxBreakers {
		return
	}
	for id, m := range b.members {
		if !m.open || now.After(m.until) {
			delete(b.members, id)
		}
	}
	for id := range b.members {
		if len(b.members) < maxBreakers {
			return
		}
		delete(b.members, id)
	}
}
