package peer

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
)

const (
	// maxSlowRelays is a quarter of a full relay group. If more relays appear slow, this node or the
	// network is the likelier cause, and bypassing them would overload the rest.
	maxSlowRelays = 8
	// recheckInterval is the time in which a member takes a new sample of its peak rates.
	recheckInterval = time.Second
)

// A direction names one half of a member's link.
type direction uint8

const (
	neitherLink direction = iota
	uplink
	downlink
)

// A bypass is the reason for which a relay is not used.
type bypass struct {
	link  direction
	since time.Time
}

// slowRelays remembers why the health table bypasses relays. The zero value is empty.
type slowRelays struct {
	mu        sync.Mutex
	links     map[string]bypass // by member
	checkedAt time.Time
}

// prune forgets the members whose bypass has ended. The caller holds s.mu.
func (s *slowRelays) prune(table *health.Table) {
	maps.DeleteFunc(s.links, func(id string, _ bypass) bool {
		return table.Preferred(id, health.Relay) || !table.Available(id)
	})
}

// slowFor returns how long a member has been bypassed, or 0.
func (s *slowRelays) slowFor(id string) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	b, ok := s.links[id]
	if !ok {
		return 0
	}
	return time.Since(b.since)
}

// due returns the links to check again, at most once per recheckInterval.
func (s *slowRelays) due(table *health.Table) map[string]bypass {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.checkedAt) < recheckInterval {
		return nil
	}
	s.checkedAt = time.Now()
	s.prune(table)
	return maps.Clone(s.links)
}

// bypassRelay stops using a member as a relay unless too many others are bypassed, and reports
// whether it did.
func (p *Peers) bypassRelay(id string, link direction) bool {
	s := &p.slowRelays
	s.mu.Lock()
	defer s.mu.Unlock()
	s.prune(p.health)
	if _, ok := s.links[id]; ok {
		return true
	}
	if len(s.links) >= min(maxSlowRelays, (p.cfg.Members.ZoneSize(p.cfg.Self)+3)/4) {
		return false
	}
	if s.links == nil {
		s.links = make(map[string]bypass)
	}
	s.links[id] = bypass{link: link, since: time.Now()}
	p.health.Bypass(id, health.Relay)
	return true
}

// recheckRelays probes the bypassed relays in the background, if that is due.
func (m *monitor) recheckRelays(ctx context.Context) {
	for id, b := range m.p.slowRelays.due(m.p.health) {
		m.wg.Go(func() { m.p.recheckRelay(ctx, id, b.link, m.req) })
	}
}

// recheckRelay ends the bypass of a relay whose link has since been fast, such as one that merely started late.
// It extends that of a relay that still receives slowly, which saves another trial.
func (p *Peers) recheckRelay(ctx context.Context, id string, link direction, req chunk.Request) {
	relay, ok := p.acquire(id)
	limit := p.slowRate()
	if !ok || limit == 0 {
		return
	}
	progress, err := p.cfg.Transfer.Probe(ctx, relay.target(), req)
	switch {
	case err != nil:
	case progress.PeakSent > limit, link == downlink && progress.PeakReceived > limit:
		p.health.EndBypass(id, health.Relay)
	case progress.PeakReceived > 0 && progress.PeakReceived <= limit:
		p.health.Bypass(id, health.Relay)
	}
}
