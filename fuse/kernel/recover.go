package kernel

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/fuse/handover"
)

// Every reader and every handler has a slot.
const _ = uint(handover.MaxSlots - (1 + maxExtraReaders + MaxInFlightRequests))

// A request that crashes the server passes to each new server. To end the
// loop, requests that are inherited repeatedly run one at a time. The request that
// is running when the server dies receives a penalty, and fails at maxPenalty.
// Kills count for less than crashes because they may have an external cause.
const (
	crashesBeforeIsolation = 4
	killsBeforeIsolation   = 16
	maxPenalty             = 96
	crashPenalty           = 8
	killPenalty            = 1
	isolationTime          = time.Second // a request that runs longer is presumed harmless
)

// finishTime is ample for a write to a local disk or a few round trips to the origin.
const finishTime = time.Second

// Recover takes over the requests that a previous server left without a reply. It must be called between
// Attach and Serve.
func (c *Conn) Recover() {
	c.adopted = true
	taken := make(map[uint64]bool) // a request may be in a reader's slot and in its handler's
	for _, slot := range c.requests.Inherit() {
		if !c.awaitsReply(slot.Bytes) || taken[idOf(slot)] {
			slot.Free()
			continue
		}
		taken[idOf(slot)] = true
		if c.admitInherited(slot) {
			c.inherited = append(c.inherited, slot)
		}
	}
	c.cfg.State.SetIsolated(0)
	slices.SortFunc(c.inherited, func(a, b handover.Slot) int { return cmp.Compare(idOf(a), idOf(b)) })
}

func idOf(slot handover.Slot) uint64 { return RequestID(headerOf(slot.Bytes)) }

// awaitsReply reports whether the kernel has delivered a request completely and is still waiting for the reply. Serving
// any other request could undo a later change, such as a WRITE to the same range.
//
// It replies EAGAIN to the request's INTERRUPT. The kernel returns ENOENT if the request is not waiting, and
// EINVAL if it has not been interrupted. Otherwise it repeats the INTERRUPT, which this server needs anyway.
func (c *Conn) awaitsReply(req []byte) bool {
	if len(req) < inHeaderBytes || headerOf(req).Opcode == opInterrupt {
		return false
	}
	var b [replyHeaderBytes]byte
	putHeader(b[:], syscall.EAGAIN, RequestID(headerOf(req))|uniqueInterrupt)
	err := c.write(b[:])
	return err == nil || err == syscall.EINVAL
}

// admitInherited reports whether to retry a request that the previous server left unanswered. If too many servers have
// died while running the request, it replies with EIO instead, and frees the slot.
func (c *Conn) admitInherited(slot handover.Slot) bool {
	h := headerOf(slot.Bytes)
	h.Unique |= uniqueResent
	// The history is stored in the slot, so these changes reach the next server if this one dies too.
	history := slot.History()
	history.Attempts++
	switch {
	case c.cfg.State.Isolated() != RequestID(h):
		// The request was not running in isolation, so any other may have been the cause.
	case c.cfg.Crashed:
		history.Penalty += crashPenalty
	default:
		history.Penalty += killPenalty
	}
	if history.Penalty < maxPenalty {
		return true
	}
	c.cfg.Logger.Error("failing a FUSE request that repeatedly crashed the server",
		"operation", opOf(h.Opcode).String(), "node", h.NodeId, "attempts", history.Attempts)
	_ = c.replyStatus(h.Unique, syscall.EIO)
	slot.Free()
	return false
}

// serveInherited serves the requests that Recover found, or starts their handlers.
func (c *Conn) serveInherited(ctx context.Context) step {
	for _, slot := range c.inherited {
		if c.suspended.Load() {
			return stopServing
		}
		attempts := slot.History().Attempts
		suspect := attempts > killsBeforeIsolation || (c.cfg.Crashed && attempts > crashesBeforeIsolation)
		r, next := c.dispatch(ctx, slot.Bytes, suspect)
		switch {
		case next == stopServing:
			return stopServing
		case r == nil:
			c.free(slot)
		case !c.startHandler(ctx, r, len(slot.Bytes), func() handover.Slot { return slot }):
			return stopServing
		}
	}
	c.inherited = nil
	return readAgain
}

// free frees a slot, unless the reply to its request may have been discarded.
func (c *Conn) free(slot handover.Slot) {
	if !c.muted.Load() {
		slot.Free()
	}
}

// finishRequests mutes a suspended connection. On a writable mount the running requests first get
// finishTime, so that few changes stop halfway.
func (c *Conn) finishRequests() {
	if !c.suspended.Load() {
		return
	}
	deadline := time.Now().Add(finishTime)
	for c.cfg.Writable && c.inflight.count() > 0 && time.Now().Before(deadline) {
		time.Sleep(time.Millisecond)
	}
	c.muted.Store(true)
}

// isolate waits until r is the only running suspect. It returns false if r is canceled, except on a writable
// mount: a program would ignore EINTR from close.
func (c *Conn) isolate(r *request) (release func(), ok bool) {
	canceled := r.ctx.Done()
	if c.cfg.Writable {
		canceled = nil
	}
	select {
	case c.quarantine <- struct{}{}:
	case <-canceled:
		return nil, false
	}
	c.cfg.State.SetIsolated(RequestID(&r.header))
	free := sync.OnceFunc(func() {
		c.cfg.State.SetIsolated(0)
		<-c.quarantine
	})
	timer := time.AfterFunc(isolationTime, free)
	return func() {
		timer.Stop()
		free()
	}, true
}
