package kernel

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/handover"
)

const (
	// maxExtraReaders bounds the buffers of one mount. Each reader stages about 1 GiB/s.
	maxExtraReaders = 64
	// readerIdleTime is how long an extra reader lasts without being busy. Its buffer is costly to populate.
	readerIdleTime = time.Second
	// A reader is busy if it finds busyReads requests in a row, which is more than one program's readahead.
	busyReads = 32
	// A mount needs one reader for every coresPerReader cores, because reading the device takes at most a fifth of the
	// CPU time for small files.
	coresPerReader = 4
)

// readers coordinates the goroutines that read the device.
//
// The kernel copies the data of a WRITE during the read, so a single reader would limit a mount to
// the speed of one core. A reader therefore serves a large WRITE itself, from its own buffer, and
// starts another reader if it was the last. A reader that keeps finding requests also starts another
// one. Readers without a request take turns to poll, as in the Leader/Followers pattern (Schmidt et
// al., 2000).
type readers struct {
	// A reader holds this lock in shared mode from the start of read(2) until the request is answered or in
	// Conn.inflight.
	reading sync.RWMutex
	stopped bool // guarded by reading

	poller    chan struct{} // semaphore of one
	available atomic.Int32  // readers that are not serving a WRITE; at least 1
	extra     atomic.Int32  // readers beyond the first
	maxBusy   int32         // limit of extra for a reader that is busy
	result    chan error    // see finish
}

func newReaders() readers {
	maxBusy := min(maxExtraReaders, runtime.GOMAXPROCS(0)/coresPerReader)
	return readers{poller: make(chan struct{}, 1), result: make(chan error, 1), maxBusy: int32(maxBusy)}
}

// awaitReads waits until the requests that have left the kernel are answered or in Conn.inflight.
func (rs *readers) awaitReads() {
	rs.reading.Lock()
	defer rs.reading.Unlock()
}

// finish makes Serve return err. Only the first call has an effect.
func (rs *readers) finish(err error) {
	select {
	case rs.result <- err:
	default:
	}
}

// stop prevents further reads.
func (rs *readers) stop() {
	rs.reading.Lock()
	defer rs.reading.Unlock()
	rs.stopped = true
}

// A reader is one goroutine that reads the device.
type reader struct {
	*Conn
	buf      handover.Slot // a request is in the handover state as soon as it leaves the kernel
	isExtra  bool
	lastBusy time.Time // the end of its latest large WRITE, or of busyReads requests in a row
}

// A step says how a reader continues.
type step int

const (
	readAgain step = iota
	awaitRequest
	stopServing
)

// newReader returns a reader, which it counts as available. The caller must run it.
func (c *Conn) newReader() *reader {
	r := &reader{Conn: c, buf: c.requests.Buffer(maxRequestBytes(c.cfg.Writable))}
	c.readers.available.Add(1)
	return r
}

// startExtraReader starts one of up to limit extra readers if the budget allows, and reports whether it did.
func (c *Conn) startExtraReader(ctx context.Context, limit int32) bool {
	size, _ := MemoryBytes(c.cfg.Writable)
	if c.readers.extra.Add(1) <= limit && c.cfg.Readers.Charge(size) {
		r := c.newReader()
		c.handlers.Go(func() { r.runExtra(ctx) })
		return true
	}
	c.readers.extra.Add(-1)
	return false
}

// runExtra runs an extra reader and then releases its share of the limits.
func (r *reader) runExtra(ctx context.Context) {
	r.isExtra = true
	r.lastBusy = time.Now()
	r.run(ctx)
	r.cfg.Readers.Release(handover.SlotBytes(len(r.buf.Bytes)))
	r.readers.extra.Add(-1)
}

// run serves requests until the connection stops or the reader is no longer needed. It frees r.buf.
func (r *reader) run(ctx context.Context) {
	defer r.free(r.buf)
	for inRow := 1; ; inRow++ {
		next, err := r.serveNext(ctx)
		if next == readAgain && inRow%busyReads == 0 {
			r.lastBusy = time.Now()
			r.startExtraReader(ctx, r.readers.maxBusy)
		}
		if next == awaitRequest {
			inRow = 0
			if r.retire() {
				return
			}
			next, err = r.waitReadable()
		}
		if next == stopServing {
			r.readers.finish(err)
			return
		}
	}
}

// serveNext reads one request, and serves it or starts its handler.
func (r *reader) serveNext(ctx context.Context) (step, error) {
	message, pending, next, err := r.receive(ctx)
	switch {
	case pending == nil && message != nil:
		r.readers.awaitReads() // another reader may have the interrupted request
		r.serveInterrupt(message)
	case pending == nil:
	case pending.header.Opcode == opWrite && len(message) > requestBytes && r.leave(ctx):
		next = r.serveWrite(ctx, pending, message)
	case !r.startHandler(ctx, pending, len(message), func() handover.Slot { return r.requests.Store(message) }):
		next = stopServing
	}
	return next, err
}

// receive reads from the device. It returns a message in r.buf if that still has to be served, and
// its entry in Conn.inflight unless it is an INTERRUPT.
func (r *reader) receive(ctx context.Context) (message []byte, pending *request, next step, err error) {
	r.readers.reading.RLock()
	defer r.readers.reading.RUnlock()
	if r.readers.stopped || r.suspended.Load() {
		return nil, nil, stopServing, nil
	}
	n, err := unix.Read(r.dev, r.buf.Bytes)
	switch err {
	case nil:
	case unix.EAGAIN:
		return nil, nil, awaitRequest, nil
	case unix.EINTR, unix.ENOENT: // the kernel withdrew the request
		return nil, nil, readAgain, nil
	case unix.ENODEV, unix.ECONNABORTED:
		return nil, nil, stopServing, nil
	default:
		return nil, nil, stopServing, fmt.Errorf("read /dev/fuse: %w", err)
	}
	message = r.buf.Bytes[:n]
	if n >= inHeaderBytes && headerOf(message).Opcode == opInterrupt {
		return message, nil, readAgain, nil
	}
	pending, next = r.dispatch(ctx, message, false)
	if pending == nil {
		message = nil
	}
	return message, pending, next, nil
}

// leave makes the reader unavailable if another one is available or can be started.
func (r *reader) leave(ctx context.Context) bool {
	if r.readers.available.Add(-1) > 0 || r.startExtraReader(ctx, maxExtraReaders) {
		return true
	}
	r.readers.available.Add(1)
	return false
}

// serveWrite serves a WRITE without copying it, and undoes leave.
func (r *reader) serveWrite(ctx context.Context, pending *request, message []byte) step {
	defer r.readers.available.Add(1)
	if !r.acquire(ctx, handlerBytes) {
		r.inflight.remove(pending)
		return stopServing
	}
	r.handle(pending, message)
	r.release(handlerBytes)
	r.lastBusy = time.Now()
	return readAgain
}

// retire makes an idle extra reader unavailable if another one is available.
func (r *reader) retire() bool {
	if !r.isExtra || time.Since(r.lastBusy) < readerIdleTime {
		return false
	}
	if r.readers.available.Add(-1) > 0 {
		return true
	}
	r.readers.available.Add(1)
	return false
}

// waitReadable waits until there may be a request. An extra reader waits at most readerIdleTime for
// its turn, and as long again for the device.
func (r *reader) waitReadable() (step, error) {
	if len(r.slots) > 0 {
		runtime.Gosched() // run new handlers before this thread blocks
	}
	var idle <-chan time.Time
	timeout := -time.Millisecond // none
	if r.isExtra {
		idle = time.After(readerIdleTime)
		timeout = readerIdleTime
	}
	select {
	case r.readers.poller <- struct{}{}:
		defer func() { <-r.readers.poller }()
	case <-idle:
		return readAgain, nil
	}
	fds := []unix.PollFd{{Fd: int32(r.dev), Events: unix.POLLIN}, {Fd: int32(r.stopFD), Events: unix.POLLIN}}
	if _, err := unix.Poll(fds, int(timeout.Milliseconds())); err != nil && err != unix.EINTR {
		return stopServing, fmt.Errorf("poll /dev/fuse: %w", err)
	}
	if fds[1].Revents != 0 {
		return stopServing, nil
	}
	return readAgain, nil
}
