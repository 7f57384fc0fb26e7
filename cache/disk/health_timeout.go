package disk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/cache/mem"
)

// ErrHung means a file system call timed out.
var ErrHung = errors.New("cache disk timed out")

// errNotTried is ErrHung for a call that never started.
var errNotTried = fmt.Errorf("not tried: %w", ErrHung)

// Limits of a timeoutFS.
const (
	maxCalls           = 32 // concurrent calls; each may hold a block buffer
	maxHung            = 4  // hung calls at which new calls fail immediately
	hangPoints         = 6  // four hangs take a disk down
	hungTimeoutDivisor = 10 // shortens the timeout while any call is hung
	smallIOBytes       = 4096
	retainDivisor      = 8 // hung disks together hold at most this fraction of the shared arena
)

// A timeoutFS adds a timeout to every call of an FS. Each call runs in its own goroutine with a
// private or retained buffer, so the caller can safely abandon it.
type timeoutFS struct {
	fs       FS
	timeout  time.Duration
	buffers  *mem.Arena   // maxCalls block buffers
	shared   *mem.Arena   // see Config.Arena
	retained atomic.Int32 // buffers of shared in use
	sharers  int          // directories that divide the retained part of shared
	onHang   func(op string)
	slots    chan struct{}
	hung     atomic.Int32 // abandoned calls still running
	calls    sync.Pool    // of *timedCall
}

// newTimeoutFS wraps fsys. The caller must close the result.
func newTimeoutFS(
	fsys FS, timeout time.Duration, shared *mem.Arena, blockBytes int, onHang func(op string),
) (*timeoutFS, error) {
	buffers, err := mem.New(blockBytes, int64(maxCalls)*int64(blockBytes))
	if err != nil {
		return nil, err
	}
	return &timeoutFS{
		fs:      fsys,
		timeout: timeout,
		buffers: buffers,
		shared:  shared,
		sharers: 1,
		onHang:  onHang,
		slots:   make(chan struct{}, maxCalls),
	}, nil
}

// close frees the buffers unless a hung call may still use one.
func (g *timeoutFS) close() error {
	if g.hung.Load() > 0 {
		return fmt.Errorf("%d calls: %w", g.hung.Load(), ErrHung)
	}
	return g.buffers.Close()
}

// A timedCall is the reusable state of one call.
type timedCall struct {
	done     chan error
	timer    *time.Timer
	finished atomic.Bool // set by whichever comes first, completion or timeout
}

// do implements [Dir.WithTimeout].
func (g *timeoutFS) do(op string, call func() error, late func()) error {
	timeout, ok := g.currentTimeout()
	if !ok {
		return fmt.Errorf("%s: %w", op, errNotTried)
	}
	c, _ := g.calls.Get().(*timedCall)
	if c == nil {
		c = &timedCall{done: make(chan error, 1), timer: time.NewTimer(timeout)}
	} else {
		c.timer.Reset(timeout)
	}
	select {
	case g.slots <- struct{}{}:
	case <-c.timer.C: // the calls holding the slots report the hang
		g.calls.Put(c)
		return fmt.Errorf("%s: %w", op, errNotTried)
	}
	go func() {
		err := call()
		if c.finished.Swap(true) { // the caller timed out
			late()
			g.hung.Add(-1)
			<-g.slots
			return
		}
		<-g.slots
		c.done <- err
	}()
	select {
	case err := <-c.done:
		return g.end(c, err)
	case <-c.timer.C:
	}
	g.hung.Add(1)
	if c.finished.Swap(true) { // the call just completed
		g.hung.Add(-1)
		return g.end(c, <-c.done)
	}
	if g.onHang != nil {
		g.onHang(op)
	}
	return fmt.Errorf("%s: %w", op, ErrHung)
}

// currentTimeout returns the timeout for a new call, or false if too many calls are hung.
func (g *timeoutFS) currentTimeout() (timeout time.Duration, ok bool) {
	switch n := g.hung.Load(); {
	case n >= maxHung:
		return 0, false
	case n > 0:
		return g.timeout / hungTimeoutDivisor, true
	}
	return g.timeout, true
}

func (g *timeoutFS) end(c *timedCall, err error) error {
	c.timer.Stop()
	c.finished.Store(false)
	g.calls.Put(c)
	return err
}

func noop() {}

// OpenFile implements [FS]. A file that opens too late is closed.
func (g *timeoutFS) OpenFile(name string, flag int, perm fs.FileMode) (FSFile, error) {
	file := new(FSFile)
	err := g.do("open", func() (err error) {
		*file, err = g.fs.OpenFile(name, flag, perm)
		return err
	}, func() {
		if *file != nil {
			(*file).Close()
		}
	})
	if err != nil {
		return nil, err
	}
	return g.wrap(*file), nil
}

// Mkdir implements [FS].
func (g *timeoutFS) Mkdir(name string, perm fs.FileMode) error {
	return g.do("mkdir", func() error { return g.fs.Mkdir(name, perm) }, noop)
}

// Rename implements [FS].
func (g *timeoutFS) Rename(from, to string) error {
	return g.do("rename", func() error { return g.fs.Rename(from, to) }, noop)
}

// Remove implements [FS].
func (g *timeoutFS) Remove(name string) error {
	return g.do("remove", func() error { return g.fs.Remove(name) }, noop)
}

// Stat implements [FS].
func (g *timeoutFS) Stat(name string) (FileStat, error) {
	return callWithResult(g, "stat", func() (FileStat, error) { return g.fs.Stat(name) })
}

// Statfs implements [FS].
func (g *timeoutFS) Statfs(name string) (Space, error) {
	return callWithResult(g, "statfs", func() (Space, error) { return g.fs.Statfs(name) })
}

// callWithResult is do for a call that returns a value.
func callWithResult[T any](g *timeoutFS, op string, call func() (T, error)) (T, error) {
	result := new(T)
	err := g.do(op, func() (err error) {
		*result, err = call()
		return err
	}, noop)
	if errors.Is(err, ErrHung) {
		return *new(T), err // the call may still write result
	}
	return *result, err
}

// A timeoutFile is a file opened by a timeoutFS.
type timeoutFile struct {
	g *timeoutFS
	f FSFile
	// listing is a lock that keeps Close from overtaking a call of Names that has timed out. An os.File panics if it is
	// closed while it reads a directory.
	listing chan struct{}
}

func (g *timeoutFS) wrap(f FSFile) timeoutFile { return timeoutFile{g, f, make(chan struct{}, 1)} }

// callBuffer returns a buffer of len(p) bytes that stays valid until release, even if the caller
// abandons the call. For a write, it has the contents of p.
func (g *timeoutFS) callBuffer(p []byte, write bool) (buf []byte, release func(), err error) {
	switch {
	case len(p) <= smallIOBytes:
		buf = make([]byte, len(p))
		release = noop
	case write && g.retain(p):
		return p, func() { g.releaseShared(p) }, nil
	default:
		whole, err := g.buffer()
		if err != nil {
			return nil, nil, err
		}
		buf = whole[:len(p)]
		release = func() { g.buffers.Put(whole) }
	}
	if write {
		copy(buf, p)
	}
	return buf, release, nil
}

// retain adds a reference to p if it belongs to the shared arena and the limit allows it.
func (g *timeoutFS) retain(p []byte) bool {
	if g.shared == nil {
		return false
	}
	if int(g.retained.Add(1)) <= g.shared.Buffers()/retainDivisor/g.sharers && g.shared.Retain(p) {
		return true
	}
	g.retained.Add(-1)
	return false
}

// releaseShared undoes retain.
func (g *timeoutFS) releaseShared(p []byte) {
	g.shared.Put(p)
	g.retained.Add(-1)
}

// transfer reads or writes up to one block. Reads use a private buffer: even RWF_NOWAIT
// starts readahead, which can block on a hung disk.
func (f timeoutFile) transfer(op string, p []byte, write bool, call func(buf []byte) (int, error)) (int, error) {
	buf, release, err := f.g.callBuffer(p, write)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", op, err)
	}
	n := new(int)
	err = f.g.do(op, func() (err error) {
		*n, err = call(buf)
		return err
	}, release)
	if errors.Is(err, errNotTried) {
		release() // no call took over the buffer
	}
	if errors.Is(err, ErrHung) {
		return 0, err
	}
	if !write {
		copy(p, buf[:*n])
	}
	release()
	return *n, err
}

// buffer waits up to the call timeout for a free buffer.
func (g *timeoutFS) buffer() ([]byte, error) {
	timeout, ok := g.currentTimeout()
	if !ok {
		return nil, ErrHung
	}
	if buf := g.buffers.TryGet(); buf != nil {
		return buf, nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	buf, err := g.buffers.Get(ctx)
	if err != nil {
		return nil, ErrHung
	}
	return buf, nil
}

// each calls do for each buffer-sized part of p.
func (f timeoutFile) each(p []byte, off int64, do func(part []byte, off int64) (int, error)) (int, error) {
	done := 0
	for {
		part := p[done:min(len(p), done+f.g.buffers.BufBytes())]
		n, err := do(part, off+int64(done))
		done += n
		if err != nil || done >= len(p) || n == 0 {
			return done, err
		}
	}
}

// ReadAt implements [io.ReaderAt].
func (f timeoutFile) ReadAt(p []byte, off int64) (int, error) {
	return f.each(p, off, func(part []byte, off int64) (int, error) {
		return f.transfer("read", part, false, func(buf []byte) (int, error) { return f.f.ReadAt(buf, off) })
	})
}

// WriteAt implements [io.WriterAt].
func (f timeoutFile) WriteAt(p []byte, off int64) (int, error) {
	return f.each(p, off, func(part []byte, off int64) (int, error) {
		return f.transfer("write", part, true, func(buf []byte) (int, error) { return f.f.WriteAt(buf, off) })
	})
}

// Close implements [io.Closer]. On a hung disk it closes the file in the background, so the
// descriptor and any lock are eventually released.
func (f timeoutFile) Close() error {
	closeFile := func() error {
		f.listing <- struct{}{}
		defer func() { <-f.listing }()
		return f.f.Close()
	}
	err := f.g.do("close", closeFile, noop)
	if errors.Is(err, errNotTried) {
		go func() { _ = closeFile() }()
	}
	return err
}

// Truncate implements [FSFile].
func (f timeoutFile) Truncate(size int64) error {
	return f.g.do("truncate", func() error { return f.f.Truncate(size) }, noop)
}

// Stat implements [FSFile].
func (f timeoutFile) Stat() (FileStat, error) { return callWithResult(f.g, "fstat", f.f.Stat) }

// Chmod implements [FSFile].
func (f timeoutFile) Chmod(mode fs.FileMode) error {
	return f.g.do("chmod", func() error { return f.f.Chmod(mode) }, noop)
}

// SetTimes implements [FSFile].
func (f timeoutFile) SetTimes(mtime time.Time) error {
	return f.g.do("utimens", func() error { return f.f.SetTimes(mtime) }, noop)
}

// StatAt implements [FSFile].
func (f timeoutFile) StatAt(name string) (FileStat, error) {
	return callWithResult(f.g, "fstatat", func() (FileStat, error) { return f.f.StatAt(name) })
}

// Names implements [FSFile].
func (f timeoutFile) Names(n int) ([]string, error) {
	return callWithResult(f.g, "readdir", func() ([]string, error) {
		f.listing <- struct{}{}
		defer func() { <-f.listing }()
		return f.f.Names(n)
	})
}

// Punch implements [FSFile].
func (f timeoutFile) Punch(off, n int64) error {
	return f.g.do("punch hole", func() error { return f.f.Punch(off, n) }, noop)
}

// OS implements [FSFile].
func (f timeoutFile) OS() *os.File { return f.f.OS() }
