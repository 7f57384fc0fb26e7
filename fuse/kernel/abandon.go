package kernel

import (
	"context"
	"maps"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/process"
)

// ExitGrace is how long a killed thread may keep waiting for requests on a writable mount. After that, its requests are
// abandoned: they fail with EINTR so that the thread can exit, and their contexts are canceled. The time is long enough
// for a normal change to finish, and well below the 30 s that Kubernetes gives a Pod to stop.
//
// A FLUSH can hold the thread for much longer, because it may be storing a file. The grace starts only once
// Config.HoldsKilled returns false, which can take 15 minutes. If the thread is exiting without having been killed,
// the FLUSH is never abandoned, and its handler decides how long to wait.
const ExitGrace = 5 * time.Second

// releaseKilled abandons the requests of threads that were killed ExitGrace ago, until ctx is done. The kernel holds
// such a thread until the reply, and the handler may be waiting for a lock. An exiting thread causes no INTERRUPT.
func (c *Conn) releaseKilled(ctx context.Context) {
	limiter := make(process.Limiter, 1)
	killedAt := make(map[uint32]time.Time)
	for pause := checkInterval; backoff.Sleep(ctx, pause) == nil; {
		now := time.Now()
		maps.DeleteFunc(killedAt, func(thread uint32, _ time.Time) bool { return exited(thread) })
		for _, r := range c.inflight.awaitedSince(now.Add(-checkInterval)) {
			thread := r.header.Pid
			fate := limiter.Fate(thread)
			c.inflight.mu.Lock()
			r.fate = fate
			c.inflight.mu.Unlock()
			switch {
			case ctx.Err() != nil:
				return
			case fate != process.Killed && fate != process.Exiting:
			case fate == process.Exiting && r.header.Opcode == opFlush: // the handler decides how long it waits
			case !killedAt[thread].IsZero() && now.Sub(killedAt[thread]) >= ExitGrace:
				c.inflight.abandon(r)
				_ = c.replyStatus(r.header.Unique, syscall.EINTR) // the kernel ignores the handler's reply
			case r.header.Opcode == opFlush && c.cfg.HoldsKilled != nil && c.cfg.HoldsKilled(r.header.NodeId, r.start):
				delete(killedAt, thread)
			case killedAt[thread].IsZero():
				killedAt[thread] = now
			}
		}
		pause = min(ExitGrace, max(checkInterval, checkCPUDivisor*time.Since(now)))
	}
}

// awaitedSince returns the requests for which a caller has been waiting since t or longer.
func (f *inflight) awaitedSince(t time.Time) (all []*request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, r := range f.all {
		if r.start.Before(t) && !r.abandoned && r.header.Opcode != opRelease {
			all = append(all, r)
		}
	}
	return all
}

func (f *inflight) abandon(r *request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	r.abandoned = true
	r.cancel()
	for _, cancel := range r.onAbandon {
		cancel()
	}
}

// WithCaller is like [context.WithCancel], but also cancels the context if request h is abandoned. That happens
// [ExitGrace] after the calling thread was killed. Unlike with [Conn.Context], a non-fatal signal has no effect.
func (c *Conn) WithCaller(parent context.Context, h *gofuse.InHeader) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	c.inflight.mu.Lock()
	defer c.inflight.mu.Unlock()
	switch r := c.inflight.all[RequestID(h)]; {
	case r == nil:
	case r.abandoned:
		cancel()
	default:
		r.onAbandon = append(r.onAbandon, cancel)
	}
	return ctx, cancel
}

// Fate returns the last known state of the thread that sent request h, such as running or killed. The state comes from
// a periodic background scan, so Fate itself does not read /proc.
func (c *Conn) Fate(h *gofuse.InHeader) process.Fate {
	c.inflight.mu.Lock()
	defer c.inflight.mu.Unlock()
	if r := c.inflight.all[RequestID(h)]; r != nil {
		return r.fate
	}
	return process.Unknown
}

// Abandoned returns the number of handlers that are still running for abandoned requests; see [ExitGrace].
func (c *Conn) Abandoned() (n int) {
	c.inflight.mu.Lock()
	defer c.inflight.mu.Unlock()
	for _, r := range c.inflight.all {
		if r.abandoned || r.overdue {
			n++
		}
	}
	return n
}
