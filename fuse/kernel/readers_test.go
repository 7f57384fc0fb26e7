package kernel

import (
	"bytes"
	"context"
	"encoding/binary"
	"log/slog"
	"runtime"
	"testing"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/budget/budgettest"
	"github.com/shardwell/shardwell/fuse/handover"
)

// stalledFS blocks each write until it is interrupted or proceed is closed, and then checks its data.
type stalledFS struct {
	FileSystem
	conn    *Conn
	arrived chan struct{}
	proceed chan struct{}
}

func (*stalledFS) Init(*gofuse.Server) {}

func (f *stalledFS) Writev(_ <-chan struct{}, in *gofuse.WriteIn, data [][]byte) (uint32, gofuse.Status) {
	f.arrived <- struct{}{}
	select {
	case <-f.proceed:
	case <-f.conn.Context(&in.InHeader).Done():
		return 0, gofuse.EINTR
	}
	if bytes.Count(data[0], []byte{byte(in.Unique)}) != int(in.Size) {
		return 0, gofuse.EIO
	}
	return in.Size, gofuse.OK
}

// StatFs runs on a reader, which it holds until the test lets it go.
func (f *stalledFS) StatFs(<-chan struct{}, *gofuse.InHeader, *gofuse.StatfsOut) gofuse.Status {
	f.arrived <- struct{}{}
	<-f.proceed
	return gofuse.OK
}

func initRequest() []byte {
	in := gofuse.InitIn{Opcode: opInit, Unique: 1, Major: 7, Minor: 40}
	return bytesOf(&in)
}

func newState(t *testing.T) *handover.Area {
	state, err := handover.NewArea(nil)
	check(t, err)
	t.Cleanup(func() { _ = state.Close() })
	return state
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// serveSocket serves fs on a socket that stands in for the device, and returns the kernel's end.
func serveSocket(t *testing.T, fs *stalledFS, readers *budget.Account) int {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	check(t, err)
	check(t, unix.SetNonblock(fds[0], true))
	buffers := NewBuffers(8 << 20)
	fs.conn, err = New(Config{
		FS: fs, State: newState(t), Buffers: buffers, Stats: new(RequestStats), OnInit: func() {},
		Logger: slog.New(slog.DiscardHandler), Readers: readers, Writable: true,
	})
	check(t, err)
	fs.conn.Attach(fds[0])
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error)
	go func() { served <- fs.conn.Serve(ctx) }()
	t.Cleanup(func() {
		cancel()
		check(t, <-served)
		fs.conn.Wait()
		_, _, _ = fs.conn.Close(), unix.Close(fds[1]), buffers.Close()
	})
	send(t, fds[1], initRequest())
	receiveReply(t, fds[1])
	return fds[1]
}

func send(t *testing.T, fd int, message []byte) {
	_, err := unix.Write(fd, message)
	check(t, err)
}

func receiveReply(t *testing.T, fd int) (unique uint64, errno unix.Errno) {
	reply := make([]byte, scratchReplyBytes)
	_, err := unix.Read(fd, reply)
	check(t, err)
	return binary.NativeEndian.Uint64(reply[8:]), errnoOf(reply)
}

// Concurrent large writes have their own readers as far as the budget allows. Either way they keep
// their data and can be interrupted, and the readers end afterwards.
func TestConcurrentWrites(t *testing.T) {
	const writes, size = 8, 64 << 10
	bufferBytes, _ := MemoryBytes(true)
	for _, allowed := range []int64{0, 3, writes} {
		account := budgettest.Group(budget.Memory, allowed*bufferBytes+1).Account(budget.Memory)
		fs := &stalledFS{arrived: make(chan struct{}, writes), proceed: make(chan struct{})}
		device := serveSocket(t, fs, account)
		for i := range uint64(writes) {
			in := gofuse.WriteIn{Opcode: opWrite, Unique: 10 + i, Size: size}
			send(t, device, append(bytesOf(&in), bytes.Repeat([]byte{byte(in.Unique)}, size)...))
			<-fs.arrived
		}
		if got := account.Used() / bufferBytes; got != allowed {
			t.Errorf("%d extra readers, want %d", got, allowed)
		}
		interrupt := gofuse.InterruptIn{Opcode: opInterrupt, Unique: 10}
		send(t, device, bytesOf(&interrupt))
		if unique, errno := receiveReply(t, device); unique != 10 || errno != unix.EINTR {
			t.Errorf("request %d returned %v, want EINTR for 10", unique, errno)
		}
		close(fs.proceed)
		for range writes - 1 {
			if unique, errno := receiveReply(t, device); errno != 0 {
				t.Errorf("request %d returned %v", unique, errno)
			}
		}
		for account.Used() > 0 {
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// A backlog of requests gets as many readers as the cores and the budget allow. They answer each request once, and
// end afterwards.
func TestBusyConnectionGetsMoreReaders(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	bufferBytes, _ := MemoryBytes(true)
	for _, c := range []struct{ cores, allowed, want int64 }{{2, 8, 0}, {12, 8, 3}, {12, 1, 1}} {
		runtime.GOMAXPROCS(int(c.cores))
		const backlog, total = 8, 40 * busyReads
		account := budgettest.Group(budget.Memory, c.allowed*bufferBytes+1).Account(budget.Memory)
		fs := &stalledFS{arrived: make(chan struct{}, total), proceed: make(chan struct{})}
		device := serveSocket(t, fs, account)
		defer close(fs.proceed)
		answered := make(map[uint64]bool)
		for i := range uint64(total + backlog) {
			if i < total {
				send(t, device, bytesOf(&gofuse.InHeader{Opcode: opStatfs, Unique: 10 + i}))
			}
			if i == total-1 {
				if got := account.Used() / bufferBytes; got != c.want {
					t.Fatalf("%+v: %d extra readers", c, got)
				}
				for len(fs.arrived) < len(answered)+1+int(c.want) { // each reader holds a request
					time.Sleep(time.Millisecond)
				}
			}
			if i >= backlog {
				fs.proceed <- struct{}{}
				unique, _ := receiveReply(t, device)
				answered[unique] = true
			}
		}
		if len(answered) != total {
			t.Errorf("%+v: %d of %d requests were answered", c, len(answered), total)
		}
		for account.Used() > 0 {
			time.Sleep(10 * time.Millisecond)
		}
	}
}

// A connection stops even if its requests never end and its reader waits for one of them. The next server
// serves them all with their data.
func TestStalledWritesOutlastSuspend(t *testing.T) {
	sizes := []int{64 << 10, 1, 4096, 32 << 10} // served by a reader, copied to either slot size, and held back
	fs := &stalledFS{arrived: make(chan struct{}, 2*len(sizes)), proceed: make(chan struct{})}
	bufferBytes, _ := MemoryBytes(true)
	device := serveSocket(t, fs, budgettest.Group(budget.Memory, bufferBytes+1).Account(budget.Memory))
	first := fs.conn
	for range MaxInFlightRequests - len(sizes) + 1 {
		first.slots <- struct{}{}
	}
	for i, size := range sizes {
		in := gofuse.WriteIn{Opcode: opWrite, Unique: uint64(10 + 2*i), Size: uint32(size)}
		in.Length = uint32(len(bytesOf(&in)) + size)
		send(t, device, append(bytesOf(&in), bytes.Repeat([]byte{byte(in.Unique)}, size)...))
		for first.inflight.count() <= i {
			time.Sleep(time.Millisecond)
		}
	}
	first.Suspend()
	first.Wait()

	close(fs.proceed)
	next, err := New(first.cfg)
	check(t, err)
	defer next.Close()
	fd, err := unix.Dup(first.dev)
	check(t, err)
	next.Attach(fd)
	next.Recover()
	next.serveInherited(t.Context())
	defer next.Wait()
	for answered := make(map[uint64]bool); len(answered) < len(sizes); {
		unique, errno := receiveReply(t, device)
		if unique&uniqueInterrupt != 0 {
			continue
		}
		if errno != 0 || answered[unique] || unique&uniqueResent != 0 {
			t.Fatalf("request %d returned errno %d after replies to %v", unique, errno, answered)
		}
		answered[unique] = true
	}
}
