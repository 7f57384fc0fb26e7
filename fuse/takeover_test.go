package fuse

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/kernel"
)

// A standby server completes a blocked read, even if the directory log has spilled to memory.
func TestWaitingReadOutlivesItsServer(t *testing.T) {
	m := keep(t, nil)
	state := filepath.Join(filepath.Dir(m.dir), "state")
	if err := errors.Join(os.Mkdir(state, 0o755), unix.Mount("tmpfs", state, "tmpfs", 0, "size=4k")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(state, unix.MNT_DETACH) })
	m.serve("SHARDWELL_TEST_STUCK=stuck-1")
	var st unix.Stat_t
	if err := unix.Stat(m.path("many/0001"), &st); err != nil { // recorded in the spill
		t.Fatal(err)
	}
	fd, err := openRaw(m.path("stuck-1"), 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	result := make(chan error, 1)
	go func() {
		p := make([]byte, 8192)
		n, err := unix.Pread(fd, p, 4096)
		if err == nil && (n != len(p) || p[1] != byteAt(4097)) {
			err = errors.New("wrong bytes")
		}
		result <- err
	}()
	first := m.cmd
	standby := &keptMount{t: t, dir: m.dir, socket: m.socket, files: m.files, origin: m.origin}
	t.Cleanup(standby.kill)
	ready := make(chan struct{})
	go func() {
		defer close(ready)
		standby.serve("SHARDWELL_TEST_STUCK=stuck-1", "SHARDWELL_TEST_UNBLOCK=1")
	}()
	select {
	case err := <-result:
		t.Fatalf("the read did not wait: %v", err)
	case <-ready:
		t.Fatal("two servers are attached concurrently")
	case <-time.After(200 * time.Millisecond): // gives the failures above time to occur
	}
	_, _ = first.Process.Kill(), first.Wait()
	m.cmd = nil
	<-ready
	if err := <-result; err != nil {
		t.Errorf("blocked read: %v", err)
	}
	ino := st.Ino
	if err := unix.Stat(m.path("many/0001"), &st); err != nil || st.Ino != ino {
		t.Errorf("node ID changed: %d, %d, %v", st.Ino, ino, err)
	}
}

// Readers get an error if no server reconnects.
func TestReconnectTimeout(t *testing.T) {
	m := keep(t, func(k *handover.Keeper) { k.ReconnectTimeout = time.Second })
	m.serve()
	held, err := openRaw(m.path("data/00"), unix.O_DIRECT)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(held)
	m.kill()
	start := time.Now()
	_, err = unix.Pread(held, make([]byte, 4096), 0)
	if took := time.Since(start); err == nil || took > 30*time.Second {
		t.Errorf("got %v after %v", err, took)
	}
	until(t, "the mount is dead", func() bool { return !Connected(m.dir) })
}

// A request that crashes every server eventually fails, and concurrent requests do not.
func TestCrashingRequestIsIsolated(t *testing.T) {
	shorttest.Skip(t)
	m := keep(t, nil)
	m.serve("SHARDWELL_TEST_STUCK=stuck-1")
	fd, err := openRaw(m.path("stuck-1"), 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	var concurrent sync.WaitGroup
	concurrent.Go(func() {
		if n, err := unix.Pread(fd, make([]byte, 4096), 0); n != 4096 || err != nil {
			t.Errorf("concurrent read: %d, %v", n, err)
		}
	})
	failed := make(chan error, 1)
	go func() {
		var st unix.Stat_t
		failed <- unix.Stat(m.path("crash-name"), &st)
	}()
	deaths := 0
	const crashes = 12 // until the penalty reaches its limit
	for range 3 * crashes {
		select {
		case err := <-failed:
			if !errors.Is(err, unix.EIO) || deaths < crashes {
				t.Errorf("it failed with %v after %d servers", err, deaths)
			}
			m.kill()
			m.serve("SHARDWELL_TEST_STUCK=stuck-1", "SHARDWELL_TEST_UNBLOCK=1")
			concurrent.Wait()
			return
		case <-exited(m):
			deaths++
			m.kill()
			m.serve("SHARDWELL_TEST_STUCK=stuck-1")
		}
	}
	t.Errorf("request still pending after %d crashes", deaths)
	abort(m.dir)
	concurrent.Wait()
}

// exited returns a channel that is closed when the server exits.
func exited(m *keptMount) <-chan struct{} {
	done := make(chan struct{})
	p := m.cmd.Process
	go func() {
		_, _ = p.Wait()
		close(done)
	}()
	return done
}

// receive reads one request as a server does that is killed before its next instruction. It returns the
// request's ID. With copied, the server also gets to copy the request for a handler.
func receive(t *testing.T, s *Session, copied bool) (dev *os.File, unique uint64) {
	t.Helper()
	dev, err := s.Device()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dev.Close() })
	requests, err := s.cfg.State.Requests(false)
	if err != nil {
		t.Fatal(err)
	}
	defer requests.Close()
	requests.Inherit()
	buf := requests.Buffer(handover.MaxRequestBytes).Bytes
	n, err := dev.Read(buf)
	if err != nil {
		t.Fatal(err)
	}
	if copied {
		requests.Store(buf[:n])
	}
	return dev, binary.NativeEndian.Uint64(buf[8:])
}

// Wherever a server dies, the next one serves its request once if it has no reply, and otherwise not at all.
func TestInheritedRequestIsServedOnce(t *testing.T) {
	for _, tt := range []struct{ copied, answered bool }{{false, false}, {true, false}, {false, true}, {true, true}} {
		m := mount(t, newOrigin(), nil)
		statfs := func() error { return unix.Statfs(m.dir, new(unix.Statfs_t)) }
		if err := statfs(); err != nil { // empties the kernel's queue
			t.Fatal(err)
		}
		m.suspend(t)
		result := make(chan error, 1)
		go func() { result <- statfs() }()
		dev, unique := receive(t, m.Session, tt.copied)
		var want error
		served := int64(2)
		if tt.answered {
			want = unix.EXDEV
			served = 1
			reply := gofuse.OutHeader{Length: 16, Status: -int32(unix.EXDEV), Unique: unique}
			if err := binary.Write(dev, binary.NativeEndian, reply); err != nil {
				t.Fatal(err)
			}
		}
		next := resume(t, m.Session, nil).run()
		if err := <-result; !errors.Is(err, want) {
			t.Errorf("%+v: got %v, want %v", tt, err, want)
		}
		if err := statfs(); err != nil { // follows the inherited requests
			t.Fatal(err)
		}
		next.successor(t) // waits for the counters
		if got := next.Stats().Ops[kernel.OpStatfs].Count.Load(); got != served {
			t.Errorf("%+v: served %d requests, want %d", tt, got, served)
		}
	}
}

// mountedOnly returns a mounted session that is not running.
func mountedOnly(t *testing.T) *Session {
	t.Helper()
	needFUSE(t)
	o := newOrigin()
	o.put("f", []byte("x"))
	buffers := kernel.NewBuffers(8 << 20)
	t.Cleanup(func() { _ = buffers.Close() })
	area, err := handover.NewArea(nil)
	if err != nil {
		t.Fatal(err)
	}
	s, err := New(Config{Bucket: fakeBucket, Metadata: o, Data: o, StateDir: t.TempDir(), Buffers: buffers, State: area})
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := s.Mount(dir); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = s.Close(), area.Close() })
	return s
}

// A mount survives the death of its server before and after it reads INIT.
func TestKilledDuringHandshake(t *testing.T) {
	for _, taken := range []bool{false, true} {
		s := mountedOnly(t)
		if taken {
			receive(t, s, false)
		}
		next := resume(t, s, nil).run()
		var st unix.Stat_t
		if err := unix.Stat(next.path("f"), &st); err != nil || st.Size != 1 {
			t.Errorf("taken %v: %d bytes, %v", taken, st.Size, err)
		}
		<-next.Ready()
	}
}

// A resumed session releases leaked backing IDs and keeps those in use.
func TestCloseLeakedBacking(t *testing.T) {
	o := newOrigin()
	o.backing = t.TempDir()
	for _, key := range []string{"a", "b"} {
		o.putSized(key, 1<<20)
		o.complete(t, key)
	}
	area, err := handover.NewArea(nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = area.Close() })
	m := mount(t, o, func(c *Config) { c.State = area })
	m.needPassthrough(t)
	a := open(t, m.path("a"))
	handles := area.Handles()
	used := handles[0].Backing
	register := func() int32 {
		t.Helper()
		id, err := m.conn.OpenBacking(m.LogFile())
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	closing, noted, lost := register(), register(), register()
	area.BackingOpened(noted)
	area.ClosingBacking(closing)
	next := m.successor(t)
	until(t, "swept", func() bool { return area.BackingClosing() == 0 })
	for _, id := range []int32{closing, noted, lost} {
		if err := next.conn.CloseBacking(id); err == nil {
			t.Errorf("%d stayed registered", id)
		}
	}
	if got := area.Handles(); !slices.Equal(got, handles) || got[0].Backing != used {
		t.Errorf("handles: %v, before %v", got, handles)
	}
	p := make([]byte, 100)
	for _, f := range []*os.File{a, open(t, m.path("b")), open(t, m.path("a"))} {
		if n, err := f.ReadAt(p, 4096); n != 100 || err != nil || p[1] != byteAt(4097) {
			t.Errorf("%s: %d, %v", f.Name(), n, err)
		}
		f.Close()
	}
}
