package budget

import "time"

// The parts of a limit.
const (
	reserveFraction    = 1.0 / 16
	guaranteesFraction = 1.0 / 8
	sharedFraction     = 1 - reserveFraction - guaranteesFraction

	// guaranteeDivisor gives a new tenant this fraction of the guarantees that are not assigned
	// yet, so that there is no limit on the number of tenants. The first gets 1/128 of the limit.
	guaranteeDivisor = 16
)

const (
	// A tenant counts as crowded if its usage could not grow by 1/crowdedDivisor. That gives its accounts time to
	// shrink before a charge fails.
	crowdedDivisor = 8
	// signalInterval limits how often successful charges search for crowded accounts.
	signalInterval = 10 * time.Millisecond
)

// A pool is the state of one resource. It is guarded by Budget.mu.
type pool struct {
	resource Resource
	limit    int64
	total    usage
	shared   int64 // firm usage beyond the guarantees and the reserve

	watchers map[*Account]bool // accounts whose owners can shrink them
	signaled time.Time
	refused  refusal       // the last charge that failed only because of caches
	released chan struct{} // closed at the next release; nil without waiters

	onOffHeap func(bytes int64) // see Budget.FollowOffHeap
}

func (p *pool) fraction(f float64) int64 { return int64(f * float64(p.limit)) }

// beyondGuarantee returns how much of the shared part t would use after growing by n.
func (p *pool) beyondGuarantee(t *tenant, n int64) int64 {
	return max(0, t.usage[p.resource].firm+n-p.fraction(t.guarantee))
}

// sharedFree returns what firm usage leaves of the shared part.
func (p *pool) sharedFree() int64 { return p.fraction(sharedFraction) - p.shared }

// withinShare reports whether t may have n more, provided that caches give way.
//
// A tenant may hold 2*free*free/size of the shared part. This is the dynamic threshold of Choudhury
// and Hahne (IEEE/ACM Transactions on Networking, 1998), squared so that greedy tenants who arrive
// one after another do not halve the free space each: they get 50%, 19%, 9%, 5% and so on.
func (p *pool) withinShare(t *tenant, n int64) bool {
	held := p.beyondGuarantee(t, n)
	if held == 0 {
		return true
	}
	free := p.sharedFree() - (held - p.beyondGuarantee(t, 0))
	if free < 0 {
		return false
	}
	if t.trusted() {
		return true
	}
	return float64(held)*float64(p.fraction(sharedFraction)) <= 2*float64(free)*float64(free)
}

func (t *tenant) trusted() bool { return t.name == Admin || t.name == System }

// fitsFirm reports whether t can have n more at once.
func (p *pool) fitsFirm(t *tenant, n int64) bool {
	growth := p.beyondGuarantee(t, n) - p.beyondGuarantee(t, 0)
	return p.withinShare(t, n) && (growth == 0 || growth <= p.sharedFree()-p.total.cached)
}

// fitsCached reports whether t's caches can have n more. All caches together get half of the free shared space, so a
// tenant can take its whole share before they have shrunk. Of that half, an untrusted tenant's caches must leave as
// much free as they use, and a trusted tenant's caches a quarter of what they use.
func (p *pool) fitsCached(t *tenant, n int64) bool {
	left := p.sharedFree()/2 - p.total.cached - n
	own := t.usage[p.resource].cached + n
	if t.trusted() {
		return left >= own/4
	}
	return left >= own
}

// fitsDeferrable reports whether t's deferrable accounts can have n more.
func (p *pool) fitsDeferrable(t *tenant, n int64) bool {
	return p.withinShare(t, t.usage[p.resource].deferrable+2*n)
}

// largest returns an upper bound of what t could have if nobody else had anything.
func (p *pool) largest(t *tenant) int64 {
	if t.trusted() {
		return p.fraction(t.guarantee) + p.fraction(sharedFraction)
	}
	return p.fraction(t.guarantee) + p.fraction(sharedFraction)/2
}

// add changes the usage of g without any check.
func (p *pool) add(g *Group, change usage) {
	t := g.tenant
	p.shared += p.beyondGuarantee(t, change.firm) - p.beyondGuarantee(t, 0)
	for _, u := range []*usage{&p.total, &t.usage[p.resource], &g.usage[p.resource]} {
		u.firm += change.firm
		u.deferrable += change.deferrable
		u.cached += change.cached
		u.offHeap += change.offHeap
	}
	if change.offHeap != 0 && p.onOffHeap != nil {
		p.onOffHeap(p.total.offHeap)
	}
}

// crowded reports whether t is at or near the end of its share.
func (p *pool) crowded(t *tenant) bool {
	return !p.withinShare(t, t.usage[p.resource].firm/crowdedDivisor)
}

// cachesCrowded reports whether caches hold more than they could charge now.
func (p *pool) cachesCrowded() bool { return p.total.cached > max(0, p.sharedFree()/2) }

// signalCrowded notifies the accounts that should shrink.
func (p *pool) signalCrowded() {
	p.signaled = time.Now()
	for a := range p.watchers {
		if a.shouldShrink() {
			a.signal()
		}
	}
}

func (p *pool) wakeWaiters() {
	if p.released != nil {
		close(p.released)
		p.released = nil
	}
}
