// Package kernel serves the FUSE protocol on a /dev/fuse descriptor.
//
// It uses go-fuse to decode requests but runs its own read loop, so that another
// process can take over a connection with requests in flight. The package also
// handles interrupts, reply buffers and the registration of passthrough files.
package kernel

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/handover"
)

// Limits of a connection.
const (
	// MaxReplyBytes is the largest READ payload, with any page size. A larger request fails with EIO.
	MaxReplyBytes = 1 << 20
	// MaxInFlightRequests limits concurrent requests. The kernel queues the rest.
	MaxInFlightRequests = 4096
	// MaxBackgroundRequests limits kernel readahead. It is high so that reads
	// stalled on an origin do not starve reads of cached files.
	MaxBackgroundRequests = 2048
)

// A FileSystem handles requests. Its go-fuse methods obtain their context from [Conn.Context]. StatFs, OpenDir and
// ReleaseDir run on a read loop and must not block. A mount may have several read loops.
type FileSystem interface {
	gofuse.RawFileSystem
	// TryLookup is a non-blocking Lookup. If it returns false, Lookup is called.
	TryLookup(h *gofuse.InHeader, name string, out *gofuse.EntryOut) (gofuse.Status, bool)
	// TryGetAttr, TryOpen and TryRelease are the non-blocking forms of GetAttr, Open and Release. If one returns false,
	// its blocking form is called.
	TryGetAttr(in *gofuse.GetAttrIn, out *gofuse.AttrOut) (gofuse.Status, bool)
	TryOpen(in *gofuse.OpenIn, out *gofuse.OpenOut) bool
	TryRelease(in *gofuse.ReleaseIn) bool
	// ReadData replaces Read. It passes the data to reply and returns the number of bytes.
	ReadData(ctx context.Context, in *gofuse.ReadIn, reply *ReadReply) (int, gofuse.Status)
	// WaitDir blocks until ReadDir can make progress, so that a slow listing
	// does not hold a reply buffer.
	WaitDir(ctx context.Context, in *gofuse.ReadIn) gofuse.Status
}

// Config configures a Conn. All pointers and functions are required, except the accounts and HoldsKilled.
type Config struct {
	FS      FileSystem
	State   *handover.Area // survives this process
	Buffers *Buffers
	Stats   *RequestStats
	Logger  *slog.Logger
	OnInit  func() // called on the read loop after the reply to INIT

	Requests  *budget.Account // memory for requests in progress; see MemoryBytes
	Readers   *budget.Account // memory for the buffers of additional read loops
	LockWaits *budget.Account // memory for the requests that may wait for a file lock
	Lookups   Lookups

	// TryRead, if set, answers a read without blocking, and reports whether it did. It may only call [ReadReply.Send].
	TryRead func(*gofuse.ReadIn, *ReadReply) bool

	// HoldsKilled, if set, lets a FLUSH request outlast [ExitGrace] although its caller was killed. It receives the
	// request's node and start time, and reports whether the request is making progress. The grace period starts only
	// when it returns false. HoldsKilled must not block.
	HoldsKilled func(node uint64, since time.Time) bool

	NoPassthrough bool
	Writable      bool // accept large writes, and call FS.Forget, which must not block
	Crashed       bool // the previous server crashed, as opposed to being killed
	ExternalMount bool // another process, perhaps in another PID namespace, calls mount(2)
}

// Features lists optional kernel features. They are set by the INIT handshake.
type Features struct {
	Passthrough atomic.Bool // Linux 6.9; cleared if the kernel denies its use
	ExpireOnly  atomic.Bool // FUSE_EXPIRE_ONLY, Linux 6.5
	DirectMmap  atomic.Bool // shared mappings of direct I/O files, Linux 6.6
}

// A Conn is the server side of a FUSE connection.
type Conn struct {
	Features Features

	cfg   Config
	proto *gofuse.ProtocolServer

	devMu   sync.Mutex // guards dev against Close; request handlers need not hold it
	dev     int        // -1 before Attach and after Close
	stopFD  int        // eventfd that wakes the read loop
	adopted bool

	suspended atomic.Bool // no further requests are read
	muted     atomic.Bool // replies are discarded

	requests  *handover.Requests
	inherited []handover.Slot // from Recover until Serve

	readers    readers
	inflight   inflight
	callers    callerSet
	slots      chan struct{} // semaphore of MaxInFlightRequests
	private    chan struct{} // semaphore of maxPrivateBuffers
	quarantine chan struct{} // semaphore of one; see isolate
	lockWaits  atomic.Int64  // running requests that have passed admitLockWait
	handlers   sync.WaitGroup
}

// New returns a Conn that has no /dev/fuse descriptor yet; see [Conn.Attach]. If a previous server saved its INIT
// handshake in cfg.State, New replays the request. It fails if cfg leads to a different reply than the saved one.
func New(cfg Config) (*Conn, error) {
	c := &Conn{
		cfg:        cfg,
		readers:    newReaders(),
		dev:        -1,
		inflight:   inflight{all: make(map[uint64]*request), wake: make(chan struct{}, 1)},
		slots:      make(chan struct{}, MaxInFlightRequests),
		private:    make(chan struct{}, maxPrivateBuffers),
		quarantine: make(chan struct{}, 1),
	}
	c.proto = newProtocol(queuedFS{cfg.FS, c, newLookupQueue(cfg.Lookups)}, cfg.NoPassthrough, cfg.Writable, cfg.Logger)
	if request, reply := cfg.State.Init(); request != nil {
		if err := replayInit(c.proto, request, reply); err != nil {
			return nil, err
		}
		c.Features.set(request, reply)
	}
	var err error
	c.requests, err = cfg.State.Requests(cfg.Writable)
	if err != nil {
		return nil, err
	}
	c.stopFD, err = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		c.requests.Close()
		return nil, os.NewSyscallError("eventfd", err)
	}
	return c, nil
}

// Attach takes ownership of a non-blocking /dev/fuse descriptor.
func (c *Conn) Attach(fd int) {
	c.devMu.Lock()
	defer c.devMu.Unlock()
	c.dev = fd
}

// Device returns a duplicate of the /dev/fuse descriptor. The error matches EBADF after Close.
func (c *Conn) Device() (*os.File, error) {
	c.devMu.Lock()
	defer c.devMu.Unlock()
	fd, err := unix.FcntlInt(uintptr(c.dev), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("duplicate /dev/fuse: %w", err)
	}
	return os.NewFile(uintptr(fd), "/dev/fuse"), nil
}

// Suspend stops Serve, and leaves the requests that are then running to the next server.
func (c *Conn) Suspend() {
	c.suspended.Store(true)
	c.readers.finish(nil) // every reader may be waiting for a handler to end
}

// Suspended reports whether Suspend was called.
func (c *Conn) Suspended() bool { return c.suspended.Load() }

func (c *Conn) stop() {
	c.devMu.Lock()
	defer c.devMu.Unlock()
	_, _ = unix.Write(c.stopFD, binary.NativeEndian.AppendUint64(nil, 1)) // fails only after Close
}

// Wait waits for the handlers started by Serve.
func (c *Conn) Wait() { c.handlers.Wait() }

// Close closes the /dev/fuse descriptor, which aborts the connection unless a duplicate is open. Call it after Wait. It
// may be called repeatedly. It returns the errors of close(2), but the descriptors are released even then.
func (c *Conn) Close() error {
	c.devMu.Lock()
	defer c.devMu.Unlock()
	c.requests.Close()
	var errs []error
	for _, fd := range []*int{&c.dev, &c.stopFD} {
		if *fd >= 0 {
			errs = append(errs, unix.Close(*fd))
			*fd = -1
		}
	}
	return errors.Join(errs...)
}

// Context returns the context of a request, which is canceled when its caller
// is interrupted or Serve returns. That of a LOOKUP can end sooner; see [Lookups].
func (c *Conn) Context(h *gofuse.InHeader) context.Context {
	c.inflight.mu.Lock()
	defer c.inflight.mu.Unlock()
	if r := c.inflight.all[RequestID(h)]; r != nil {
		return cmp.Or(r.attempt, r.ctx)
	}
	return context.Background()
}

// ExpireEntry makes the kernel look up a name again before its next use. It can
// block on directory locks, so request handlers must not call it.
//
// Without Features.ExpireOnly the kernel drops the entry instead, which detaches
// all mounts below it.
func (c *Conn) ExpireEntry(parent uint64, name string) {
	const flagExpireOnly = 1
	b := make([]byte, 16+len(name)+1) // struct fuse_notify_inval_entry_out, name, NUL
	binary.NativeEndian.PutUint64(b[0:], parent)
	binary.NativeEndian.PutUint32(b[8:], uint32(len(name)))
	if c.Features.ExpireOnly.Load() {
		binary.NativeEndian.PutUint32(b[12:], flagExpireOnly)
	}
	copy(b[16:], name)
	_ = c.notify(gofuse.NOTIFY_INVAL_ENTRY, b) // ENOENT if the entry is not cached
}

// Holds reports whether the kernel has an inode for a node. It finds out by invalidating the node's attributes, which
// fails if there is no inode. As a side effect, the kernel will request the attributes again. The usual method,
// counting lookups, would need state that survives a restart.
func (c *Conn) Holds(node uint64) bool {
	b := make([]byte, 24) // struct fuse_notify_inval_inode_out
	binary.NativeEndian.PutUint64(b[0:], node)
	binary.NativeEndian.PutUint64(b[8:], math.MaxUint64) // a negative offset spares the cached data
	return c.notify(gofuse.NOTIFY_INVAL_INODE, b) != syscall.ENOENT
}

// DropPages removes the content of a node from the page cache. It waits for the node's reads in progress, so the caller
// must hold nothing that they need.
func (c *Conn) DropPages(node uint64) {
	b := make([]byte, 24) // struct fuse_notify_inval_inode_out, for the whole file
	binary.NativeEndian.PutUint64(b[0:], node)
	_ = c.notify(gofuse.NOTIFY_INVAL_INODE, b) // ENOENT if the kernel has no inode
}

func (c *Conn) notify(code int32, body []byte) error {
	b := append(make([]byte, replyHeaderBytes, replyHeaderBytes+len(body)), body...)
	putHeader(b, syscall.Errno(code), 0) // go-fuse's codes are negative
	return c.write(b)
}

// write sends the message that consists of b and rest.
func (c *Conn) write(b []byte, rest ...[]byte) (err error) {
	for {
		if len(rest) == 0 {
			_, err = syscall.Write(c.dev, b)
		} else {
			_, err = unix.Writev(c.dev, append([][]byte{b}, rest...))
		}
		if err != syscall.EINTR {
			return err
		}
	}
}

// reply sends the reply that consists of b and rest, and returns the error number in it.
func (c *Conn) reply(b []byte, rest ...[]byte) syscall.Errno {
	if c.muted.Load() {
		return errnoOf(b)
	}
	binary.NativeEndian.PutUint64(b[8:], binary.NativeEndian.Uint64(b[8:])&^uniqueResent)
	switch err := c.write(b, rest...); err {
	case nil, syscall.ENOENT, syscall.ENODEV, syscall.ECONNABORTED: // sent, or no longer wanted
	default:
		c.cfg.Logger.Error("kernel rejected a FUSE reply", "bytes", len(b), "error", err)
	}
	return errnoOf(b)
}

// replyStatus sends a reply without a payload and returns errno.
func (c *Conn) replyStatus(unique uint64, errno syscall.Errno) syscall.Errno {
	var b [replyHeaderBytes]byte
	putHeader(b[:], errno, unique)
	return c.reply(b[:])
}
