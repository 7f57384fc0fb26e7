package writeback

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore/backoff"
)

const (
	// A leader sends requests for leaseTime after it started its last renewal. Another node takes
	// over after it has seen no renewal for takeoverTime. The difference is for requests in flight.
	leaseTime     = 10 * time.Second
	takeoverTime  = 15 * time.Second
	renewInterval = 3 * time.Second
	// maxRetryDelay exceeds takeoverTime, so that a node with other credentials gets its turn.
	maxRetryDelay = 20 * time.Second
	// quietFailures is the number of consecutive failures that are retried without a report.
	quietFailures = 2
	// lingerTime keeps an idle leader for the next file of a checkpoint.
	lingerTime = time.Second
)

var errNotLeader = errors.New("the lease has ended")

// campaign leads the volume whenever it has pending operations and no other working leader.
func (v *volume) campaign(ctx context.Context) {
	var heartbeat, failedAt uint64
	failures, takeover := 0, time.Now().Add(takeoverTime)
	for ctx.Err() == nil {
		s, changed := v.current()
		if s.Heartbeat != heartbeat {
			heartbeat, takeover = s.Heartbeat, time.Now().Add(takeoverTime+rand.N(time.Second))
		}
		switch {
		case s.Leader == v.service.self:
		case len(s.Pending()) == 0:
			_ = backoff.SleepOrWake(ctx, idlePoll, changed)
			continue
		case s.Leader != "" && time.Now().Before(takeover):
			_ = backoff.SleepOrWake(ctx, time.Until(takeover), changed)
			continue
		}
		l, err := v.connect(ctx)
		if err == nil {
			err = v.lead(ctx, l, s)
		}
		if err == nil || ctx.Err() != nil {
			continue
		}
		if s, _ = v.current(); s.Head() != failedAt {
			failures, failedAt = 0, s.Head()
		}
		delay := time.Second
		if !errors.Is(err, errNotLeader) {
			delay = backoff.Exponential(delay, maxRetryDelay, failures)
			if failures++; failures > quietFailures {
				v.report(ctx, l, err)
			}
			v.modify(func() { v.links.failures++ })
		}
		_ = backoff.Sleep(ctx, delay)
	}
}

// report publishes why the first pending operation fails. l may be nil.
func (v *volume) report(ctx context.Context, l *link, cause error) {
	v.service.cfg.Logger.Error("the upload of a volume is stuck", "volume", v.backlog().URI, "error", cause)
	if l != nil {
		_, err := l.update(ctx, func(s *journal.State) error {
			if s.Leader != v.service.self || len(s.Pending()) == 0 {
				return errNotLeader
			}
			s.Error = cause.Error()
			return nil
		})
		if err == nil {
			cause = nil
		}
	}
	v.modify(func() { v.leadErr = cause })
}

// A leader applies the operations of a volume during one lease.
type leader struct {
	*volume
	link  *link
	epoch string

	leaseMu sync.Mutex
	expires time.Time
	timer   *time.Timer // cancels the requests in progress
}

// lead takes the lease unless it has been renewed since seen, and applies operations until none
// are left or one fails.
func (v *volume) lead(ctx context.Context, l *link, seen *journal.State) error {
	if _, err := l.log.Read(ctx); err != nil {
		return err
	}
	start, self := time.Now(), v.service.self
	s, err := l.update(ctx, func(s *journal.State) error {
		if s.Leader != self && s.Heartbeat != seen.Heartbeat {
			return errNotLeader
		}
		s.Leader, s.Heartbeat = self, s.Revision
		return nil
	})
	if err != nil {
		return err
	}
	var tasks sync.WaitGroup
	defer tasks.Wait()
	if seen.Leader != self || len(s.Pending()) > 0 && time.Since(time.Unix(0, s.Pending()[0].Time)) > takeoverTime {
		tasks.Go(func() { v.shareSpec(ctx, l, s) })
	}
	lease, cancel := context.WithCancel(ctx)
	defer cancel()
	ld := &leader{volume: v, link: l, epoch: s.Epoch, expires: start.Add(leaseTime)}
	ld.timer = time.AfterFunc(time.Until(ld.expires), cancel)
	defer ld.timer.Stop()
	tasks.Go(func() {
		for backoff.Sleep(lease, renewInterval) == nil {
			if errors.Is(ld.renew(lease, func(*journal.State) {}), errNotLeader) {
				cancel()
			}
		}
	})
	if err = ld.applyAll(lease); err != nil && lease.Err() != nil {
		return errNotLeader
	}
	return err
}

// renew extends the lease and makes a change in the same update.
func (ld *leader) renew(ctx context.Context, change func(*journal.State)) error {
	expires := time.Now().Add(leaseTime)
	_, err := ld.link.update(ctx, func(s *journal.State) error {
		if s.Leader != ld.service.self || s.Epoch != ld.epoch {
			return errNotLeader
		}
		s.Heartbeat = s.Revision
		change(s)
		return nil
	})
	ld.leaseMu.Lock()
	defer ld.leaseMu.Unlock()
	if err == nil && expires.After(ld.expires) {
		ld.expires = expires
		ld.timer.Reset(time.Until(expires))
	}
	return err
}

// checkLease precedes each change to the origin, because the timer is late in a paused process.
func (ld *leader) checkLease() error {
	ld.leaseMu.Lock()
	defer ld.leaseMu.Unlock()
	if time.Now().After(ld.expires) {
		return errNotLeader
	}
	return nil
}

func (ld *leader) applyAll(ctx context.Context) error {
	for active := time.Now(); ctx.Err() == nil; {
		_, changed := ld.current()
		s := ld.link.log.Cached()
		if latest, _ := ld.current(); latest != s { // another link has made an update
			var err error
			if s, err = ld.link.log.Read(ctx); err != nil {
				return err
			}
		}
		if s.Leader != ld.service.self || s.Epoch != ld.epoch {
			return errNotLeader
		}
		groups, wait := plan(s, time.Now())
		if len(s.Pending()) == 0 {
			if wait = lingerTime - time.Since(active); wait <= 0 {
				return ld.renew(ctx, resign)
			}
		}
		if len(groups) == 0 {
			_ = backoff.SleepOrWake(ctx, wait, changed)
			continue
		}
		results := make(map[string]string)
		err := ld.applyGroups(ctx, groups, results)
		if len(results) > 0 {
			err = errors.Join(err, ld.renew(ctx, func(s *journal.State) { s.Advance(results) }))
		}
		if active = time.Now(); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func resign(s *journal.State) {
	if len(s.Pending()) == 0 {
		s.Leader = ""
	}
}
