package origin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// minFailedProbes keeps one or two reset connections from being an outage.
	minFailedProbes = 3
	// latencyDecay controls how bucketHealth.latency decays: each faster answer lowers it by up to an eighth.
	latencyDecay = 8
)

// timers derives the detector's timers from the origin timeout. The comments give the values for the
// default of 60 s.
type timers struct{ timeout time.Duration }

// probeInterval (1 s) is the pause after a failed probe. The bounds limit the request rate and the time
// for which an outage outlasts its cause.
func (t timers) probeInterval() time.Duration {
	return min(max(t.timeout/60, 100*time.Millisecond), 2*time.Second)
}

// probeDelay (2 s) is how long a caller that could use expired metadata waits before a probe is sent.
func (t timers) probeDelay() time.Duration { return 2 * t.probeInterval() }

// failureWindow (5 s) is how long probes must fail. It outlasts the restart of a load balancer.
func (t timers) failureWindow() time.Duration { return t.timeout / 12 }

// overdue (6 s) is how long any request, including a probe, may be pending before a probe is sent.
func (t timers) overdue() time.Duration { return max(t.timeout/10, t.probeDelay()) }

// silenceLimit (30 to 50 s) is how long probes must get no response. It grows with the latency of
// recent answers, but leaves waiting callers time to fall back.
func (t timers) silenceLimit(latency time.Duration) time.Duration {
	return min(max(t.timeout/2, 2*latency), t.timeout*5/6)
}

// idleLimit (10 min) is how long a bucket that nobody uses is probed.
func (t timers) idleLimit() time.Duration { return 10 * t.timeout }

// An inquiry probes a bucket from the first suspicion until the store answers. Health.mu guards it.
type inquiry struct {
	start        time.Time
	cancel       context.CancelFunc
	failures     int // failed probes from this node
	firstFailure time.Time
	lastFailure  time.Time
	cause        error     // of the last one, or of the silence
	peersFailed  bool      // the last probe from other nodes failed
	peerAnswerAt time.Time // when they last got an answer, or start
	staleAnswers int64
}

// endInquiry returns s to phase Up. The caller holds h.mu.
func (h *Health) endInquiry(s *bucketHealth) {
	if s.inquiry != nil {
		if s.phase == Down {
			s.endOutage()
		}
		h.inquiries.Add(-1)
		s.inquiry.cancel()
		s.inquiry = nil
		s.setPhase(Up)
	}
}

func (s *bucketHealth) setPhase(next Phase) {
	switch {
	case next == Down && s.phase != Down:
		close(s.down)
	case next != Down && s.phase == Down:
		s.down = make(chan struct{})
	}
	s.phase = next
}

// suspect starts an inquiry about b, unless one is running or the store has just answered.
func (h *Health) suspect(b objstore.Bucket) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s := h.use(b); time.Since(s.answeredAt) >= h.timers.probeInterval() {
		h.startInquiry(s)
	}
}

func (b bucketState) Probe() {
	b.h.mu.Lock()
	defer b.h.mu.Unlock()
	b.h.startInquiry(b.h.use(b.bucket))
}

// startInquiry starts an inquiry, unless one is running. The caller holds h.mu.
func (h *Health) startInquiry(s *bucketHealth) {
	if s.inquiry != nil || h.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancel(h.ctx)
	q := &inquiry{start: time.Now(), cancel: cancel, peersFailed: h.witness == nil, peerAnswerAt: time.Now()}
	s.inquiry = q
	h.inquiries.Add(1)
	s.setPhase(Suspect)
	h.tasks.Go(func() {
		h.poll(ctx, func(ctx context.Context) { h.probeLocally(ctx, s, q) })
	})
	h.tasks.Go(func() {
		for backoff.Sleep(ctx, h.timers.probeInterval()) == nil {
			h.update(s, q, func() {}) // silence is evidence too
		}
	})
	if h.witness == nil {
		return
	}
	h.tasks.Go(func() {
		if backoff.Sleep(ctx, h.timers.probeInterval()) == nil { // most inquiries end sooner
			h.poll(ctx, func(ctx context.Context) { h.probeFromPeers(ctx, s, q) })
		}
	})
}

// poll calls probe repeatedly until ctx is done. An overdue probe continues beside the next one: the
// old one is answered if the origin is slow, and the new one if it has recovered.
func (h *Health) poll(ctx context.Context, probe func(context.Context)) {
	for {
		probeCtx, cancel := context.WithTimeout(objstore.WithStallTimeout(ctx, h.timers.timeout), h.timers.timeout)
		h.tasks.Go(func() {
			defer cancel()
			probe(probeCtx)
		})
		_ = backoff.Sleep(probeCtx, h.timers.overdue()-h.timers.probeInterval()) // ends with the probe
		if backoff.Sleep(ctx, h.timers.probeInterval()) != nil {
			return
		}
	}
}

func (h *Health) probeLocally(ctx context.Context, s *bucketHealth, q *inquiry) {
	start := time.Now()
	err := h.probe(ctx, s.bucket)
	switch {
	case ctx.Err() != nil:
	case isFailure(err):
		h.update(s, q, func() {
			if q.failures == 0 {
				q.firstFailure = time.Now()
			}
			q.lastFailure = time.Now()
			q.failures++
			q.cause = err
		})
	default: // includes a rejection of the node's keys, which must not unlock expired metadata
		h.answered(s.bucket, start)
	}
}

func (h *Health) probeFromPeers(ctx context.Context, s *bucketHealth, q *inquiry) {
	start := time.Now()
	err := h.witness(ctx, s.bucket)
	h.update(s, q, func() {
		switch {
		case isAnswer(err):
			q.peersFailed = false
			q.peerAnswerAt = time.Now()
		case !start.Before(q.peerAnswerAt):
			q.peersFailed = true
		}
	})
}

// update calls change and then moves s to the phase that the evidence supports, unless q has ended.
func (h *Health) update(s *bucketHealth, q *inquiry, change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s.inquiry != q || h.ctx.Err() != nil {
		return
	}
	if time.Since(s.usedAt) > h.timers.idleLimit() {
		h.endInquiry(s)
		return
	}
	change()
	silenceLimit := h.timers.silenceLimit(s.latency)
	next := q.phase(h.timers.failureWindow(), silenceLimit)
	if next == s.phase {
		return
	}
	if q.cause == nil {
		q.cause = noResponse(s.bucket, silenceLimit)
	}
	attrs := []any{"origin", objstore.Endpoint(s.bucket.Origin), "bucket", s.bucket.Name, "error", q.cause}
	if next == Down {
		h.outages.Add(1)
		h.log.Warn("origin down", append(attrs, "problem", "origin")...)
	} else {
		h.log.Warn("origin unreachable from this node", append(attrs, "problem", "origin")...)
	}
	s.setPhase(next)
}

// phase returns the phase that the evidence supports.
func (q *inquiry) phase(failureWindow, silenceLimit time.Duration) Phase {
	failing := q.failures >= minFailedProbes && q.lastFailure.Sub(q.firstFailure) >= failureWindow
	switch {
	case !failing && time.Since(q.start) < silenceLimit:
		return Suspect
	case !q.peersFailed && time.Since(q.peerAnswerAt) < silenceLimit:
		return CutOff
	}
	return Down
}

func noResponse(b objstore.Bucket, within time.Duration) error {
	return fmt.Errorf("no response from %s within %v", objstore.Endpoint(b.Origin), within.Round(time.Second/10))
}

// diagnosis returns why requests to b do not succeed, or nil if it knows no reason.
func (h *Health) diagnosis(b objstore.Bucket) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.use(b)
	q := s.inquiry
	switch {
	case s.phase < CutOff && s.throttled != nil: // the store is answering, even if a probe is pending
		return s.throttled
	case q == nil:
		return nil
	case q.cause == nil:
		return fmt.Errorf("%w: %w", ErrUnreachable, noResponse(b, time.Since(q.start)))
	case errors.Is(q.cause, objstore.ErrNoVerdict):
		return q.cause
	}
	return fmt.Errorf("%w: %w", ErrUnreachable, q.cause)
}
