package ratelimit

import (
	"slices"
	"time"
)

const (
	leaseTTL = time.Second
	// shortTTL applies to a member's first lease, until competing members have sent their requests,
	// and to empty leases.
	shortTTL = leaseTTL / 10
	// demandTTL is how long a request counts toward the fair share.
	demandTTL = 2 * leaseTTL
	// settleTime is how long a new coordinator must assume that leases unknown to it, including fallback shares, are
	// still in use.
	settleTime = 3 * leaseTTL
	// maxAccounts bounds a ledger well above the largest cluster.
	maxAccounts = 100_000
)

// A grant is a leased share of the rate.
type grant struct {
	BytesPerSecond float64
	TTL            time.Duration // counted from the start of the request
}

// A ledger is the coordinator's record of the leases for one origin. The zero value is ready.
type ledger struct {
	started     time.Time
	lastRequest time.Time
	accounts    map[string]account // by member
	leased      float64            // sum of account.rate

	fairShare float64
	computed  time.Time // when fairShare was computed
	requests  int       // since then
}

type account struct {
	rate, demand       float64
	requested, expires time.Time
}

// request leases part of rate to a member of a cluster of the given size. Rates are in bytes per
// second. The amortized cost is logarithmic in the number of active members.
func (l *ledger) request(now time.Time, rate float64, member string, demand float64, size int) grant {
	// After a gap in the requests, this node may have been paused or partitioned while members
	// obtained leases elsewhere.
	if now.Sub(l.lastRequest) > demandTTL {
		*l = ledger{started: now, accounts: make(map[string]account)}
	}
	l.lastRequest = now
	previous, known := l.accounts[member]
	if !known && len(l.accounts) >= maxAccounts {
		return grant{TTL: leaseTTL}
	}
	l.leased -= previous.rate
	a := account{demand: min(demand, rate), requested: now}
	l.accounts[member] = a
	l.requests++
	if l.requests > len(l.accounts)/16 || now.Sub(l.computed) >= shortTTL {
		l.recompute(now, rate)
	}
	g := grant{max(0, min(a.demand, l.fairShare, rate-l.leased)), leaseTTL}
	if now.Sub(l.started) < settleTime {
		g.BytesPerSecond = min(g.BytesPerSecond, rate/float64(max(1, size)))
	}
	if g.BytesPerSecond < 1 || (!known && size > 1) {
		g.TTL = shortTTL
	}
	a.rate = g.BytesPerSecond
	a.expires = now.Add(g.TTL)
	l.accounts[member] = a
	l.leased += a.rate
	return g
}

// recompute reclaims expired leases and finds the max-min fair share by water-filling.
func (l *ledger) recompute(now time.Time, rate float64) {
	l.computed = now
	l.requests = 0
	l.leased = 0
	l.fairShare = rate
	demands := make([]float64, 0, len(l.accounts))
	for member, a := range l.accounts {
		if now.Sub(a.requested) > demandTTL {
			delete(l.accounts, member)
			continue
		}
		if !a.expires.After(now) {
			a.rate = 0
			l.accounts[member] = a
		}
		l.leased += a.rate
		demands = append(demands, a.demand)
	}
	slices.Sort(demands)
	for i, demand := range demands {
		if share := rate / float64(len(demands)-i); demand > share {
			l.fairShare = share
			return
		}
		rate -= demand
	}
}
