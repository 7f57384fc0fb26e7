package kernel

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/process"
)

// Message sizes in bytes. Requests are small unless the mount is writable.
const (
	maxWriteBytes     = 4 << 10 // the kernel's minimum
	largeWriteBytes   = handover.MaxWriteBytes
	requestBytes      = handover.MaxRequestBytes
	scratchReplyBytes = replyHeaderBytes + 1<<10 // fits the target of a link; other replies are below 300 bytes
)

// A request is being served by a goroutine that may block.
type request struct {
	ctx            context.Context
	cancel         context.CancelFunc
	header         gofuse.InHeader
	suspect        bool   // see isolate
	mayWaitForLock bool   // see admitLockWait
	bytes          []byte // valid only in its handler
	start          time.Time
	reported       atomic.Int64 // time of the INTERRUPT in Unix nanoseconds, or 0
	trace          activity.Trace
	isDirectRead   bool   // a READ with O_DIRECT, which can outlive its thread
	process        uint32 // of the caller of such a read; 0 if it is unknown

	attempt context.Context // if not nil, what Conn.Context returns; guarded by inflight.mu

	// Guarded by inflight.mu; see releaseKilled.
	fate      process.Fate
	abandoned bool
	overdue   bool // see failOverdue
	onAbandon []context.CancelFunc
}

// inflight indexes requests for INTERRUPT.
type inflight struct {
	mu    sync.Mutex
	all   map[uint64]*request // by RequestID
	fresh []*request          // interrupted but not yet checked
	wake  chan struct{}       // signals additions to fresh
}

func (f *inflight) add(r *request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all[RequestID(&r.header)] = r
}

func (f *inflight) remove(r *request) {
	r.cancel()
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.all, RequestID(&r.header))
}

// setAttempt makes ctx the context of the handler of request h; see lookupQueue.
func (f *inflight) setAttempt(ctx context.Context, h *gofuse.InHeader) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r := f.all[RequestID(h)]; r != nil {
		r.attempt = ctx
	}
}

func (f *inflight) count() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.all)
}

// Serve handles requests until the file system is unmounted, ctx is done or
// Suspend is called, and then returns nil. It cancels the running handlers but
// does not wait for them; see [Conn.Wait]. It fails if it cannot read the device.
// It may be called only once.
func (c *Conn) Serve(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, c.stop)()
	c.handlers.Go(func() {
		if c.serveInherited(ctx) == stopServing {
			c.readers.finish(nil)
			return
		}
		c.newReader().run(ctx)
	})
	c.handlers.Go(func() { c.watchCallers(ctx) })
	if c.cfg.Writable { // the other handlers all end with their context
		c.handlers.Go(func() { c.releaseKilled(ctx) })
		c.handlers.Go(func() { c.failOverdue(ctx, os.DirFS("/proc/sys")) })
	}
	err := <-c.readers.result
	c.readers.stop()
	c.stop()
	c.finishRequests()
	return err
}

// dispatch serves a request at once if that cannot block. Otherwise it adds the request to c.inflight and returns it.
func (c *Conn) dispatch(ctx context.Context, req []byte, suspect bool) (*request, step) {
	if len(req) < inHeaderBytes {
		c.cfg.Logger.Error("FUSE request too short", "bytes", len(req))
		return nil, readAgain
	}
	h := headerOf(req)
	switch h.Opcode {
	case opForget, opBatchForget:
		if c.cfg.Writable { // a read-only mount asks Holds instead
			c.proto.HandleRequest([][]byte{req}, nil)
		}
		return nil, readAgain
	case opInit:
		if !c.serveInit(req) {
			return nil, stopServing
		}
		return nil, readAgain
	case opDestroy:
		_ = c.replyStatus(h.Unique, 0)
		return nil, readAgain
	}
	c.callers.add(h)
	if !suspect && c.serveInline(req) {
		return nil, readAgain
	}
	r := &request{header: *h, suspect: suspect, start: time.Now()}
	if isDirectRead(req) {
		r.isDirectRead = true
		r.process, _ = process.ID(h.Pid)
	}
	cause, _ := initialCause(h.Opcode)
	r.trace.Set(cause)
	r.ctx, r.cancel = context.WithCancel(activity.With(ctx, &r.trace))
	c.inflight.add(r)
	return r, readAgain
}

func (c *Conn) serveInterrupt(req []byte) {
	if len(req) >= inHeaderBytes+8 {
		c.cfg.Stats.Interrupts.Add(1)
		c.inflight.report(binary.NativeEndian.Uint64(req[inHeaderBytes:]))
	}
}

// serveInline serves req on the read loop if that is possible without blocking.
func (c *Conn) serveInline(req []byte) (served bool) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() { _ = recover() }() // a handler repeats the request and reports the panic
	start := time.Now()
	h := headerOf(req)
	var errno syscall.Errno
	switch h.Opcode {
	case opGetattr:
		if h.NodeId == pollProbeNode {
			return false
		}
		var out gofuse.AttrOut
		status, ok := c.cfg.FS.TryGetAttr(as[gofuse.GetAttrIn](req), &out)
		if !ok {
			return false
		}
		errno = c.replyFixed(h.Unique, syscall.Errno(status), bytesOf(&out))
	case opOpendir:
		if as[gofuse.OpenIn](req).Flags&syscall.O_DIRECTORY == 0 { // its lookup may have left a check to this request
			return false
		}
		errno = c.serveFixed(req)
	case opStatfs, opReleasedir:
		errno = c.serveFixed(req)
	case opOpen:
		var out gofuse.OpenOut
		if !c.cfg.FS.TryOpen(as[gofuse.OpenIn](req), &out) {
			return false
		}
		_ = c.replyFixed(h.Unique, 0, bytesOf(&out))
	case opRead:
		if c.cfg.TryRead == nil || !c.cfg.TryRead(as[gofuse.ReadIn](req), &ReadReply{conn: c, unique: h.Unique}) {
			return false
		}
	case opRelease:
		if !c.cfg.FS.TryRelease(as[gofuse.ReleaseIn](req)) {
			return false
		}
		_ = c.replyStatus(h.Unique, 0)
	case opLookup:
		name := nameOf(req)
		if name == pollProbeName {
			return false
		}
		var out gofuse.EntryOut
		status, ok := c.cfg.FS.TryLookup(h, name, &out)
		if !ok {
			return false
		}
		errno = c.replyFixed(h.Unique, syscall.Errno(status), bytesOf(&out))
	default:
		return false
	}
	c.cfg.Stats.observe(h.Opcode, start, errno)
	return true
}

// The memory of a request, most of which is stacks.
const (
	// initialStackBytes is enough for a READ of cached data, and for a LOOKUP that waits for its turn.
	initialStackBytes = 8 << 10
	// handlerBytes approximates the stack and context of a request that waits for the origin.
	handlerBytes = 16 << 10
)

// MemoryBytes returns the memory that a connection needs, in bytes. buffer is the size of its read buffer, and request
// is the cost of serving its largest request. If the caller reserves request bytes in Config.Requests, the connection
// never waits for other mounts to free memory.
func MemoryBytes(writable bool) (buffer, request int64) {
	buffer = handover.SlotBytes(maxRequestBytes(writable))
	return buffer, handlerBytes + buffer
}

func maxRequestBytes(writable bool) int {
	if writable {
		return requestBytes + largeWriteBytes
	}
	return requestBytes
}

// acquire reserves a handler and n bytes for a request, or returns false if ctx is done first.
func (c *Conn) acquire(ctx context.Context, n int64) bool {
	select {
	case c.slots <- struct{}{}:
	case <-ctx.Done():
		return false
	}
	if c.cfg.Requests.Wait(ctx, n) != nil {
		<-c.slots
		return false
	}
	return true
}

// release undoes acquire.
func (c *Conn) release(n int64) {
	c.cfg.Requests.Release(n)
	<-c.slots
}

// startHandler serves r, which has size bytes, in a new goroutine. It blocks while MaxInFlightRequests are
// running or the memory budget is exhausted, and returns false if ctx is done first. After that wait it calls
// store for the slot with the message.
func (c *Conn) startHandler(ctx context.Context, r *request, size int, store func() handover.Slot) bool {
	cost := handlerBytes + handover.SlotBytes(size)
	if r.header.Opcode == opLookup {
		cost = initialStackBytes + handover.SlotBytes(size)
	}
	if r.header.Opcode == opSetlkw {
		r.mayWaitForLock = c.admitLockWait()
	}
	if r.mayWaitForLock {
		cost = 0
	}
	if !c.acquire(ctx, cost) {
		c.inflight.remove(r)
		return false
	}
	slot := store()
	c.handlers.Go(func() {
		growStack()
		c.handle(r, slot.Bytes)
		c.free(slot)
		c.release(cost)
		if r.mayWaitForLock {
			c.endLockWait()
		}
	})
	return true
}

// A SETLKW can wait for ever, and only another request ends its wait. It therefore has limits of its own.
const (
	maxLockWaits = MaxInFlightRequests * 3 / 4
	// lockWaitBytes approximates the stack and the message of a request that sleeps.
	lockWaitBytes = initialStackBytes + 1<<10
)

// admitLockWait reports whether another SETLKW may wait. It leaves as much memory free as those requests use.
func (c *Conn) admitLockWait() bool {
	memory := c.cfg.LockWaits
	waits := c.lockWaits.Add(1)
	fits := waits <= maxLockWaits && memory.Fits(memory.Used()+lockWaitBytes) && memory.Charge(lockWaitBytes)
	if !fits {
		c.lockWaits.Add(-1)
	}
	return fits
}

func (c *Conn) endLockWait() {
	c.cfg.LockWaits.Release(lockWaitBytes)
	c.lockWaits.Add(-1)
}

// growStack gives a new goroutine a stack of initialStackBytes while it has few frames to move. Growing it
// step by step in the middle of a READ took a tenth of the daemon's time for cached reads of 128 KiB.
//
//go:noinline
func growStack() {
	var frame [initialStackBytes / 2]byte
	runtime.KeepAlive(&frame)
}

// handle serves r and removes it from c.inflight.
func (c *Conn) handle(r *request, message []byte) {
	r.bytes = message
	errno := c.serve(r)
	c.cfg.Stats.observe(r.header.Opcode, r.start, errno)
	c.cfg.Stats.countBytes(r, errno)
	c.inflight.remove(r)
}

// serve replies to r. A panic or memory fault fails only this request.
func (c *Conn) serve(r *request) (errno syscall.Errno) {
	h := headerOf(r.bytes)
	debug.SetPanicOnFault(true)
	defer func() {
		if p := recover(); p != nil {
			c.cfg.Logger.Error("FUSE handler panicked", "operation", opOf(h.Opcode).String(),
				"panic", fmt.Sprint(p), "stack", string(debug.Stack()))
			errno = c.replyStatus(h.Unique, syscall.EIO)
		}
	}()
	if r.suspect {
		release, ok := c.isolate(r)
		if !ok {
			return c.replyStatus(h.Unique, syscall.EINTR)
		}
		defer release()
	}
	switch h.Opcode {
	case opRead:
		return c.serveRead(r.ctx, as[gofuse.ReadIn](r.bytes))
	case opReaddir, opReaddirplus:
		in := as[gofuse.ReadIn](r.bytes)
		if status := c.cfg.FS.WaitDir(r.ctx, in); !status.Ok() {
			return c.replyStatus(h.Unique, syscall.Errno(status))
		}
		r.trace.Set(activity.CPU)
		return c.serveSized(r, in.Size)
	case opSetlkw:
		if !r.mayWaitForLock && as[gofuse.LkIn](r.bytes).Lk.Typ != syscall.F_UNLCK {
			return c.replyStatus(h.Unique, syscall.ENOLCK)
		}
	case opGetxattr, opListxattr:
		return c.serveSized(r, as[gofuse.GetXAttrIn](r.bytes).Size)
	}
	return c.serveFixed(r.bytes)
}

var scratchPool = sync.Pool{New: func() any { return new([scratchReplyBytes]byte) }}

// serveFixed serves a request with a fixed-size reply. The handler may block,
// so it writes to scratch memory and not to a reply buffer.
func (c *Conn) serveFixed(req []byte) syscall.Errno {
	scratch := scratchPool.Get().(*[scratchReplyBytes]byte)
	defer scratchPool.Put(scratch)
	unique := headerOf(req).Unique
	n, status := c.proto.HandleRequest([][]byte{req}, [][]byte{scratch[:]})
	switch {
	case n > 0:
		return c.replyFixed(unique, errnoOf(scratch[:]), scratch[replyHeaderBytes:n])
	case !status.Ok():
		return c.replyStatus(unique, syscall.EIO)
	}
	return 0
}

// replyFixed sends errno, or payload if errno is 0.
func (c *Conn) replyFixed(unique uint64, errno syscall.Errno, payload []byte) syscall.Errno {
	if errno != 0 || len(payload) == 0 {
		return c.replyStatus(unique, errno)
	}
	var b []byte
	if buf, err := c.cfg.Buffers.tryGet(len(payload)); err == nil {
		defer buf.put()
		b = buf.bytes()[:replyHeaderBytes]
	} else {
		b = make([]byte, replyHeaderBytes) // unlocked memory is better than no reply
	}
	b = append(b, payload...)
	putHeader(b, 0, unique)
	return c.reply(b)
}

// serveSized serves a request whose reply has up to size bytes of payload.
func (c *Conn) serveSized(r *request, size uint32) syscall.Errno {
	unique := headerOf(r.bytes).Unique
	buf, err := c.replyBuffer(r.ctx, min(int(size)+scratchReplyBytes, MaxReplyBytes))
	if errors.Is(err, context.Canceled) {
		return c.replyStatus(unique, syscall.EINTR)
	} else if err != nil {
		return c.replyStatus(unique, syscall.EIO)
	}
	defer buf.put()
	n, _ := c.proto.HandleRequest([][]byte{r.bytes}, [][]byte{buf.bytes()})
	if n == 0 {
		return c.replyStatus(unique, syscall.EIO)
	}
	return c.reply(buf.bytes()[:n])
}
