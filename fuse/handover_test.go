package fuse

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/namespace"
)

// successor suspends m and resumes its mount in a new session.
func (m *testMount) successor(t *testing.T) *testMount {
	t.Helper()
	m.suspend(t)
	return resume(t, m.Session, nil).run()
}

func (m *testMount) suspend(t *testing.T) {
	t.Helper()
	if err := errors.Join(m.Suspend(t.Context()), <-m.done); err != nil {
		t.Fatal(err)
	}
	m.cancel = nil
}

func dup(t *testing.T, f *os.File) *os.File {
	t.Helper()
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	return os.NewFile(uintptr(fd), f.Name())
}

// resumeConfig returns the configuration of a session that resumes s.
func resumeConfig(t *testing.T, s *Session) Config {
	cfg := s.cfg
	cfg.Data = cfg.Data.(countedData).Data
	cfg.Resume, cfg.LogFile = true, dup(t, s.LogFile())
	return cfg
}

// resume returns a session that has adopted the mount of prev but is not running yet.
func resume(t *testing.T, prev *Session, change func(*Config)) *testMount {
	t.Helper()
	cfg := resumeConfig(t, prev)
	if change != nil {
		change(&cfg)
	}
	dev, err := prev.Device()
	if err != nil {
		t.Fatal(err)
	}
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	m := &testMount{Session: s, dir: prev.Dir(), origin: cfg.Data.(*fakeOrigin), done: make(chan error, 1)}
	t.Cleanup(func() {
		m.stop(t)
		if err := s.Close(); err != nil {
			t.Errorf("Close: %v", err)
		}
	})
	if err := s.Adopt(dev, m.dir, ""); err != nil {
		t.Fatal(err)
	}
	return m
}

func (m *testMount) run() *testMount {
	ctx, cancel := context.WithCancel(context.Background())
	m.cancel = cancel
	go func() { m.done <- m.Run(ctx) }()
	return m
}

// Open files, directory offsets, blocked reads and node IDs survive a handover.
func TestHandOver(t *testing.T) {
	o := newOrigin()
	o.backing = t.TempDir()
	o.putSized("d/buffered", 3<<20)
	o.putSized("d/passing", 3<<20)
	o.putSized("stuck", 1<<20)
	var want []string
	for i := range 300 {
		name := fmt.Sprintf("%04d", i)
		o.put("many/"+name, []byte(name))
		want = append(want, name)
	}
	o.complete(t, "d/passing")
	m := mount(t, o, nil)
	names(t, m.path("d"))
	before, err := os.Stat(m.path("d/buffered"))
	if err != nil {
		t.Fatal(err)
	}
	buffered, passing := open(t, m.path("d/buffered")), open(t, m.path("d/passing"))
	fd, err := unix.Open(m.path("many"), unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	var got []string
	collect := func(n int) {
		buf := make([]byte, n)
		n, err := unix.Getdents(fd, buf)
		if err != nil {
			t.Fatal(err)
		}
		_, _, got = unix.ParseDirent(buf[:n], -1, got)
	}
	collect(1 << 10)
	var reader sync.WaitGroup
	reader.Go(func() {
		if b, err := os.ReadFile(m.path("stuck")); err != nil || len(b) != 1<<20 || b[4097] != byteAt(4097) {
			t.Errorf("blocked read: %d bytes, %v", len(b), err)
		}
	})
	until(t, "the read waits", func() bool { return o.waiting.Load() > 0 })

	next := m.successor(t)
	until(t, "the read waits again", func() bool { return o.waiting.Load() > 0 })
	p := make([]byte, 100)
	for _, f := range []*os.File{buffered, passing} {
		if n, err := f.ReadAt(p, 2<<20); n != 100 || err != nil || p[7] != byteAt(2<<20+7) {
			t.Errorf("%s: %d, %v", f.Name(), n, err)
		}
	}
	for range 20 {
		collect(4 << 10)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("directory read across the handover: %d names, %d wanted", len(got), len(want))
	}
	again := open(t, m.path("d/passing")) // reuses the backing ID
	if n, err := again.ReadAt(p, 1<<20); n != 100 || err != nil {
		t.Errorf("opened again: %d, %v", n, err)
	}
	if err := next.Invalidate(t.Context(), ""); err != nil {
		t.Error(err)
	}
	after, err := os.Stat(m.path("d/buffered"))
	if err != nil || !os.SameFile(before, after) || !before.ModTime().Equal(after.ModTime()) {
		t.Errorf("node changed: %+v, %+v, %v", before, after, err)
	}
	close(o.stuck)
	reader.Wait()
	for _, f := range []*os.File{buffered, passing, again} {
		f.Close()
	}
	until(t, "nothing is open", func() bool {
		return next.Stats().OpenFiles.Load() == 0 && next.Stats().OpenBacking.Load() == 0
	})
	if left := next.cfg.State.Handles(); len(left) != 0 {
		t.Errorf("leaked handles: %+v", left)
	}
}

// A blocked caller can be interrupted after a handover, although the previous server consumed its
// INTERRUPT.
func TestHandOverOfWaitingCallers(t *testing.T) {
	for _, n := range []syscall.Signal{unix.SIGINT, unix.SIGKILL} {
		t.Run(n.String(), func(t *testing.T) {
			o := newOrigin()
			m := mount(t, o, nil)
			p := call(t, "stat", m.path("stuck-name"))
			until(t, "the call waits", func() bool { return o.waiting.Load() > 0 })
			sendRoutineSignals(t, m, p)
			m.successor(t)
			until(t, "the call waits again", func() bool { return o.waiting.Load() > 0 })
			p.signal(t, n)
			p.wantResult(t, map[bool]string{true: "interrupted system call"}[n == unix.SIGINT], time.Minute)
		})
	}
}

// A session with incompatible options cannot resume a mount.
func TestHandoverWithDifferentOptions(t *testing.T) {
	o := newOrigin()
	o.put("f", []byte("x"))
	m := mount(t, o, nil)
	names(t, m.dir)
	cfg := resumeConfig(t, m.Session)
	cfg.NoPassthrough = true
	if s, err := New(cfg); err == nil || !strings.Contains(err.Error(), "other options") {
		t.Errorf("%v, %v", s, err)
	}
	cfg = resumeConfig(t, m.Session)
	cfg.Prefix = "other"
	if s, err := New(cfg); err == nil || !strings.Contains(err.Error(), "another mount") {
		t.Errorf("%v, %v", s, err)
	}
}

// The next process does not know which changes programs have seen.
func TestHandOverDoesNotGoBackInTime(t *testing.T) {
	o := newOrigin()
	o.put("data/chunk", []byte("old"))
	o.put("meta/index", []byte("old"))
	m := mount(t, o, nil)
	names(t, m.path("data"))
	names(t, m.path("meta"))
	o.put("data/chunk", []byte("newer"))
	o.put("meta/index", []byte("newer"))
	if err := m.Invalidate(t.Context(), "meta/"); err != nil {
		t.Fatal(err)
	}
	index := content(t, m.path("meta/index"))
	if chunk := content(t, m.successor(t).path("data/chunk")); index != "newer" || chunk != index {
		t.Errorf("the index is %q, and the chunk after the handover %q", index, chunk)
	}
}

// A resumed session serves known entries without origin requests, including during an outage.
func TestHandOverKeepsMetadata(t *testing.T) {
	o := newOrigin()
	for i := range 300 {
		o.put(fmt.Sprintf("many/%04d", i), []byte("x"))
	}
	o.put("byname", []byte("y"))
	m := mount(t, o, func(c *Config) { c.Consistency = namespace.Consistency{TTL: time.Hour} })
	want := names(t, m.path("many"))
	if got := content(t, m.path("byname")); got != "y" {
		t.Fatal(got)
	}
	fd, err := openRaw(m.path("many"), unix.O_DIRECTORY)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	buf := make([]byte, 1<<10)
	n, err := unix.Getdents(fd, buf)
	if err != nil {
		t.Fatal(err)
	}
	_, count, _ := unix.ParseDirent(buf[:n], -1, nil)

	next := m.successor(t)
	if got := names(t, next.path("many")); !slices.Equal(got, want) {
		t.Errorf("%d names, before %d", len(got), len(want))
	}
	if got := content(t, next.path("many/0007")); got != "x" {
		t.Error(got)
	}
	// The log does not hold the time of the directory, which costs one request when the kernel looks it up again.
	if pages, heads := next.Stats().ListPages.Load(), next.Stats().Heads.Load(); pages > 1 || heads > 0 {
		t.Errorf("resumed session sent %d LISTs and %d HEADs", pages, heads)
	}

	endOutage := o.startOutage()
	defer endOutage()
	next.suspend(t)
	last := resume(t, next.Session, func(c *Config) {
		c.Consistency.TTL = time.Nanosecond
		c.Pinned = func(string) bool { return true }
	}).run()
	for {
		n, err = unix.Getdents(fd, buf)
		if err != nil || n == 0 {
			break
		}
		_, k, _ := unix.ParseDirent(buf[:n], -1, nil)
		count += k
	}
	if err != nil || count != len(want) {
		t.Errorf("the directory read across the handover: %d names, %v", count, err)
	}
	for name, data := range map[string]string{"byname": "y", "many/0100": "x"} {
		var st unix.Stat_t
		if err := unix.Stat(last.path(name), &st); err != nil {
			t.Errorf("stat %s: %v", name, err)
		}
		if got := content(t, last.path(name)); got != data {
			t.Errorf("%s: %q", name, got)
		}
	}
}
