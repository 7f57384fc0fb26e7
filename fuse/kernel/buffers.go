package kernel

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/backoff"
)

// Reply buffer sizes in bytes.
const (
	replyHeaderBytes = 16 // struct fuse_out_header
	smallReplyBytes  = 4 << 10
	slabBytes        = 256 << 10 // allocation unit for small buffers

	// MaxBufferBytes is the largest useful size for [NewBuffers]. A read normally holds a buffer only while it copies
	// data. It also holds one while it waits for data if the cache has no space for that data.
	MaxBufferBytes = 192 << 20
	// smallDivisor gives the small buffers this fraction of a pool.
	smallDivisor = 8
	// maxPrivateBuffers bounds the buffers of a connection beside the pool.
	maxPrivateBuffers = 4
)

// bufferIdleTime is longer than the pauses of a running job, which should not have to map its buffers again.
const bufferIdleTime = 30 * time.Second

// Buffers is a pool of reply buffers that connections can share.
//
// A reader gets EIO if the server is killed during a page fault in the reply. The pool therefore faults in its pages in
// advance, and locks them if RLIMIT_MEMLOCK allows.
type Buffers struct {
	large sizeClass
	small sizeClass
}

// A sizeClass is a stack of equally sized buffers. They stay mapped until the whole class is idle,
// because mapping one costs ten times as much as a read.
type sizeClass struct {
	inUse chan struct{} // a semaphore with one element per buffer that is not free

	mu   sync.Mutex
	free []*replyBuffer
	used bool // since the last call of unmapIfIdle
}

// A replyBuffer holds a reply header and its payload. Large payloads are page-aligned.
type replyBuffer struct {
	page    []byte // header followed by payload
	release func(*replyBuffer)
	mapping []byte // mapping to release, or nil if another buffer owns it
}

// NewBuffers returns a pool that maps up to total bytes on demand. If total is too small for four replies of
// [MaxReplyBytes], the limit is raised to fit them.
func NewBuffers(total int64) *Buffers {
	slabs := max(1, total/smallDivisor/slabBytes)
	large := max(4, (total-slabs*slabBytes)/MaxReplyBytes)
	return &Buffers{
		large: sizeClass{inUse: make(chan struct{}, large)},
		small: sizeClass{inUse: make(chan struct{}, slabs*slabBytes/smallReplyBytes)},
	}
}

// Run unmaps the buffers whenever the pool is idle, until ctx is done. Otherwise the memory for the largest burst of
// reads would stay locked for good.
func (b *Buffers) Run(ctx context.Context) {
	for backoff.Sleep(ctx, bufferIdleTime) == nil {
		b.large.unmapIfIdle()
		b.small.unmapIfIdle()
	}
}

// Close unmaps the pool. No connection may still be using it.
func (b *Buffers) Close() error {
	for _, l := range []*sizeClass{&b.large, &b.small} {
		l.mu.Lock()
		l.unmap()
		l.mu.Unlock()
	}
	return nil
}

// unmapIfIdle unmaps the buffers if none has been in use since the previous call.
func (l *sizeClass) unmapIfIdle() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.used && len(l.inUse) == 0 {
		l.unmap()
	}
	l.used = false
}

// unmap requires that all buffers are free, because several can share a mapping. The caller holds l.mu.
func (l *sizeClass) unmap() {
	for _, buf := range l.free {
		if buf.mapping != nil {
			_ = unix.Munmap(buf.mapping)
		}
	}
	l.free = nil
}

// replyBuffer returns a buffer for an n-byte payload. The stalled reads of another tenant can hold the whole
// pool, so c then maps a few private buffers at its own tenant's expense. It waits if it can get neither.
func (c *Conn) replyBuffer(ctx context.Context, n int) (*replyBuffer, error) {
	pool := c.cfg.Buffers
	buf, err := pool.get(ctx, n, c.private)
	if !errors.Is(err, errUsePrivate) {
		return buf, err
	}
	size := os.Getpagesize() + n
	if !c.cfg.Requests.Charge(int64(size)) {
		<-c.private
		return pool.get(ctx, n, nil)
	}
	refund := func() {
		c.cfg.Requests.Release(int64(size))
		<-c.private
	}
	m, err := pool.mapBytes(size)
	if err != nil {
		refund()
		return nil, fmt.Errorf("map reply buffer: %w", err)
	}
	release := func(*replyBuffer) {
		_ = unix.Munmap(m)
		refund()
	}
	return &replyBuffer{page: m[size-n-replyHeaderBytes:], release: release}, nil
}

var errUsePrivate = errors.New("no shared reply buffer is free")

// get returns a shared buffer for an n-byte payload, and waits if the pool is exhausted.
//
// private is the semaphore that limits the caller's private buffers, or nil. If it has a free slot while get waits, get
// takes the slot and returns errUsePrivate. The caller then maps a buffer of its own, and must release the slot.
func (b *Buffers) get(ctx context.Context, n int, private chan<- struct{}) (*replyBuffer, error) {
	if n+replyHeaderBytes <= smallReplyBytes {
		return b.small.get(ctx, private, b.mapSlab)
	}
	if n > MaxReplyBytes {
		return nil, fmt.Errorf("reply of %d bytes exceeds the limit of %d", n, MaxReplyBytes)
	}
	return b.large.get(ctx, private, b.mapLarge)
}

// tryGet is like get but fails instead of blocking.
func (b *Buffers) tryGet(n int) (*replyBuffer, error) { return b.get(canceled, n, nil) }

var canceled = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// get returns a free buffer. If there is none, it calls more to map some.
func (l *sizeClass) get(
	ctx context.Context, private chan<- struct{}, more func() ([]*replyBuffer, error),
) (*replyBuffer, error) {
	// A select chooses at random among its ready cases, so the shared pool is first tried alone.
	select {
	case l.inUse <- struct{}{}: // even if ctx is done
	default:
		select {
		case l.inUse <- struct{}{}:
		case private <- struct{}{}:
			return nil, errUsePrivate
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.free) == 0 {
		bufs, err := more()
		if err != nil {
			<-l.inUse
			return nil, fmt.Errorf("map reply buffer: %w", err)
		}
		l.free = append(l.free, bufs...)
	}
	buf := l.free[len(l.free)-1]
	l.free = l.free[:len(l.free)-1]
	return buf, nil
}

// put releases the buffer.
func (buf *replyBuffer) put() { buf.release(buf) }

func (l *sizeClass) put(buf *replyBuffer) {
	l.mu.Lock()
	l.free = append(l.free, buf)
	l.used = true
	l.mu.Unlock()
	<-l.inUse
}

func (b *Buffers) mapLarge() ([]*replyBuffer, error) {
	page := os.Getpagesize()
	m, err := b.mapBytes(page + MaxReplyBytes)
	if err != nil {
		return nil, err
	}
	return []*replyBuffer{{page: m[page-replyHeaderBytes:], release: b.large.put, mapping: m}}, nil
}

func (b *Buffers) mapSlab() ([]*replyBuffer, error) {
	m, err := b.mapBytes(slabBytes)
	if err != nil {
		return nil, err
	}
	bufs := make([]*replyBuffer, 0, slabBytes/smallReplyBytes)
	for off := 0; off < slabBytes; off += smallReplyBytes {
		end := off + smallReplyBytes
		bufs = append(bufs, &replyBuffer{page: m[off:end:end], release: b.small.put})
	}
	bufs[0].mapping = m
	return bufs, nil
}

// mapBytes maps, populates and tries to lock n bytes.
func (b *Buffers) mapBytes(n int) ([]byte, error) {
	m, err := unix.Mmap(-1, 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON|unix.MAP_POPULATE)
	if err != nil {
		return nil, err
	}
	_ = unix.Mlock(m) // best effort: RLIMIT_MEMLOCK may be too low
	return m, nil
}

// bytes returns the whole buffer, starting with the header.
func (buf *replyBuffer) bytes() []byte { return buf.page }

// payload returns the part after the header.
func (buf *replyBuffer) payload() []byte { return buf.page[replyHeaderBytes:] }
