package health

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/hedge"
)

// MinTimeout is how long a member of an idle cluster may be silent before it counts as unresponsive. It allows for two
// TCP retransmissions. A false positive costs duplicate origin requests.
const MinTimeout = time.Second

const (
	// tick is the unit in which silence is counted. It also replaces MinTimeout when another member
	// has already waited that long.
	tick = 50 * time.Millisecond
	// busyFactor multiplies the typical delay to give the timeout. It is large because the member
	// that everyone waits for has a far longer queue than the typical one.
	busyFactor = 20
	// isolationTimeout replaces MinTimeout while no witness answers either. Only slow answers show a
	// busy cluster; a node that is cut off must turn to the origin well before its reads time out.
	isolationTimeout = 4 * MinTimeout
	// A ping that takes at least minPause shows that the member was paused. After a shorter ping, an unresponsive
	// member is assumed to have been only busy, and gets a longer timeout next time.
	minPause = 3 * MinTimeout
	// maxPingBackoff bounds the pause after a failed ping, and so the time to notice a recovery.
	maxPingBackoff = 4 * time.Second
	// The typical round trip is the median over at most maxRoundTrips members within roundTripTTL.
	maxRoundTrips = 16
	roundTripTTL  = 10 * time.Second
)

// Timeout returns how long a member may currently be silent: [MinTimeout], or more if recent pings
// were answered slowly.
func (t *Table) Timeout() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return max(MinTimeout, t.scale(t.roundTrips.median()))
}

// Busy reports whether recent pings were so slow that [Table.Timeout] exceeds its minimum.
func (t *Table) Busy() bool { return t.Timeout() > MinTimeout }

// SlowerThan reports whether the median time of recent pings exceeds d. It needs pings to at least three members, so
// that one or two slow members cannot make it true.
func (t *Table) SlowerThan(d time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	third := len(t.roundTrips) - 3
	return third >= 0 && time.Since(t.roundTrips[third].at) < roundTripTTL && t.roundTrips.median() > d
}

func (t *Table) scale(delay time.Duration) time.Duration {
	return min(t.cfg.MaxTimeout, busyFactor*delay)
}

// Unresponsive returns at most limit members that are unresponsive.
func (t *Table) Unresponsive(limit int) []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.silent[:min(limit, len(t.silent))])
}

// Check pings a member and reports whether it is alive. Call it when a request is late. It returns false if no data
// arrives from the member on any connection within the timeout. The timeout is [Table.Timeout], but at least floor.
// Check returns true if ctx ends first. Concurrent checks share one ping.
func (t *Table) Check(ctx context.Context, m *Member, floor time.Duration) bool {
	if m.Idle() < hedge.MinDelay {
		return true
	}
	select {
	case <-t.startJudge(m, floor):
	case <-ctx.Done():
		return true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return m.state != unresponsive
}

// Confirm verifies a peer's report that the given members are unresponsive, since the fault may be the peer's own. It
// pings them with a short timeout, because the peer has already waited. Confirm blocks for at most [MinTimeout]. It
// does nothing in a busy cluster, where such reports are probably wrong.
func (t *Table) Confirm(ctx context.Context, ids []string) {
	if len(ids) == 0 || t.Busy() {
		return
	}
	var verdicts []<-chan struct{}
	for _, id := range ids {
		m := t.Member(id)
		if m.Idle() >= MinTimeout {
			verdicts = append(verdicts, t.startJudge(m, tick))
		}
	}
	ctx, cancel := context.WithTimeout(ctx, MinTimeout)
	defer cancel()
	for _, verdict := range verdicts {
		select {
		case <-verdict:
		case <-ctx.Done():
		}
	}
}

// Prepare starts a background [Table.Check] of each member that the caller may need next. If several are unresponsive,
// their timeouts then overlap instead of adding up. In a busy cluster, Prepare does nothing.
func (t *Table) Prepare(ids []string, floor time.Duration) {
	if t.Busy() {
		return
	}
	for _, id := range ids {
		m := t.Member(id)
		if m.Idle() >= MinTimeout {
			t.startJudge(m, floor)
		}
	}
}

// startJudge returns a channel that is closed when m has been heard from or is unresponsive.
func (t *Table) startJudge(m *Member, floor time.Duration) <-chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m.judging != nil {
		m.floor = min(m.floor, floor)
		return m.judging
	}
	verdict := make(chan struct{})
	if m.state == unresponsive || t.ctx.Err() != nil {
		close(verdict)
		return verdict
	}
	m.judging = verdict
	m.floor = floor
	pings := t.startPings(m)
	t.workers.Go(func() {
		t.judge(m, pings)
		t.mu.Lock()
		defer t.mu.Unlock()
		m.judging = nil
		close(verdict)
	})
	return verdict
}

// judge times the silence of m until its pings end or it has lasted too long.
//
// It counts ticks instead of reading the clock, so time in which this process did not run is not
// held against m, and the lateness of the ticks measures how starved the process is. See Dadgar et
// al., "Lifeguard: Local Health Awareness for More Accurate Failure Detection", 2018.
func (t *Table) judge(m *Member, pings <-chan struct{}) {
	start := time.Now()
	witnesses := slices.DeleteFunc(t.cfg.Witnesses(), func(id string) bool { return id == m.id || !t.Available(id) })
	for ticks := time.Duration(1); ; ticks++ {
		select {
		case <-pings:
			return
		case <-time.After(tick):
		}
		elapsed := time.Since(start)
		if m.Idle() < elapsed {
			return
		}
		s := silence{start: start, length: ticks * tick, lateness: elapsed/ticks - tick}
		if t.convict(m, s, witnesses) {
			return
		}
	}
}

// A silence is a period in which nothing has arrived from a member.
type silence struct {
	start    time.Time
	length   time.Duration // excludes the time in which this process did not run
	lateness time.Duration // mean, of this process's timers
}

// convict marks m unresponsive if its silence is too long, and reports whether it did. Once the silence has lasted half
// of m.floor, convict also pings the witnesses, often enough that their round trips do not expire.
func (t *Table) convict(m *Member, s silence, witnesses []string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s.length < m.floor/2 || m.pinging == nil {
		return false
	}
	recent := s.start.Add(-MinTimeout)
	for _, id := range witnesses {
		witness := t.member(id)
		if witness.pingedAt.Before(recent) || time.Since(witness.pingedAt) > roundTripTTL/2 {
			t.startPings(witness)
		}
	}
	timeout := max(m.floor, t.scale(max(s.lateness, t.roundTrips.median())))
	if time.Since(m.roundTrip.at) < roundTripTTL { // m alone may be busy
		timeout = max(timeout, min(hedge.Factor*m.roundTrip.took, t.cfg.MaxTimeout))
	}
	if len(witnesses) > 0 && !t.roundTrips.anySince(recent) {
		timeout = max(timeout, min(isolationTimeout, t.cfg.MaxTimeout))
	}
	if s.length < timeout {
		return false
	}
	t.setState(m, unresponsive)
	return true
}

// startPings pings m until it is healthy, unless that is under way. It returns a channel that is
// closed afterwards. The caller holds t.mu.
func (t *Table) startPings(m *Member) <-chan struct{} {
	if m.pinging != nil || t.ctx.Err() != nil {
		return m.pinging
	}
	m.pinging = make(chan struct{})
	m.pingedAt = time.Now()
	next := m.excludedUntil
	t.workers.Go(func() {
		for attempt, again := 0, true; again; attempt++ {
			_ = backoff.Sleep(t.ctx, time.Until(next)) // the ping then fails at once
			start := time.Now()
			err := t.cfg.Ping(t.ctx, m.id)
			next, again = t.pingEnded(m, err, time.Since(start), attempt)
		}
	})
	return m.pinging
}

// pingEnded records the result of a ping and returns whether and when to send another.
func (t *Table) pingEnded(m *Member, err error, took time.Duration, attempt int) (next time.Time, again bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	switch {
	case t.ctx.Err() != nil:
	case errors.Is(err, ErrNotMember): // it starts afresh if it returns
		m.failures = 0
		m.exclusions = 0
		m.excludedUntil = time.Time{}
	case err != nil && m.state == healthy && m.judging == nil: // its requests fail too, and are reported
	case err != nil:
		return now.Add(backoff.Jitter(backoff.Exponential(minExclusion, maxPingBackoff, attempt))), true
	case now.Before(m.excludedUntil):
		return m.excludedUntil, true
	default:
		t.answered(roundTrip{member: m, took: took, at: now})
	}
	t.setState(m, healthy)
	close(m.pinging)
	m.pinging = nil
	return time.Time{}, false
}

// answered records an answered ping. The caller holds t.mu.
func (t *Table) answered(r roundTrip) {
	m := r.member
	m.Heard()
	if m.state == healthy { // otherwise it may have been paused, which says nothing about the others
		t.roundTrips.add(r)
	}
	if m.state == healthy || r.took < minPause {
		m.roundTrip = r
	}
}

type roundTrip struct {
	member *Member
	took   time.Duration
	at     time.Time // of the answer
}

// roundTrips holds the latest answered ping of a few members, oldest first. One sample per member
// keeps a single slow member from passing for a busy cluster.
type roundTrips []roundTrip

func (r *roundTrips) add(sample roundTrip) {
	others := slices.DeleteFunc(*r, func(s roundTrip) bool { return s.member == sample.member })
	*r = append(others[max(0, len(others)+1-maxRoundTrips):], sample)
}

func (r *roundTrips) anySince(t time.Time) bool {
	return len(*r) > 0 && (*r)[len(*r)-1].at.After(t)
}

// median returns the lower median of the recent samples, or zero if there are none.
func (r *roundTrips) median() time.Duration {
	recent := make([]time.Duration, 0, maxRoundTrips)
	oldest := time.Now().Add(-roundTripTTL)
	for _, s := range *r {
		if s.at.After(oldest) {
			recent = append(recent, s.took)
		}
	}
	if len(recent) == 0 {
		return 0
	}
	slices.Sort(recent)
	return recent[(len(recent)-1)/2]
}
