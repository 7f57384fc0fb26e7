package fuse

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/kernel"
)

func TestMain(m *testing.M) {
	if dir := os.Getenv("SHARDWELL_TEST_VICTIM"); dir != "" {
		victim(dir)
		return
	}
	if base := os.Getenv("SHARDWELL_TEST_KEPT"); base != "" {
		keptServer(base)
		return
	}
	if mode, path, ok := strings.Cut(os.Getenv("SHARDWELL_TEST_CALLER"), ":"); ok {
		caller(mode, path)
		return
	}
	if path := os.Getenv("SHARDWELL_TEST_MAP"); path != "" {
		if err := mapFile(path); err != nil {
			fmt.Println(err)
			os.Exit(1)
		}
		return
	}
	_ = flag.Set("test.parallel", "16") // the parallel tests mostly wait for timeouts
	goleak.VerifyTestMain(m)
}

// until polls until ok returns true.
func until(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// SEMANTICS O4: During an origin outage, reads of uncached data have to wait, but they do not delay reads of cached
// data or `stat`.
func TestStuckReads(t *testing.T) {
	o := newOrigin()
	const count = 256
	for i := range count {
		o.putSized(fmt.Sprintf("stuck-%d", i), 8<<20)
	}
	local := randomBytes(50<<20, 9)
	o.put("local", local)
	m := mount(t, o, nil)
	names(t, m.dir)
	var readers sync.WaitGroup
	for i := range count {
		flags := unix.O_RDONLY
		if i%2 == 0 {
			flags |= unix.O_DIRECT // exercises both direct reads and readahead
		}
		fd, err := unix.Open(m.path(fmt.Sprintf("stuck-%d", i)), flags, 0)
		if err != nil {
			t.Fatal(err)
		}
		readers.Go(func() {
			defer unix.Close(fd)
			n, err := unix.Pread(fd, make([]byte, 1<<20), 0)
			if n != 1<<20 || err != nil {
				t.Errorf("stuck read: %d, %v", n, err)
			}
		})
	}
	until(t, "all reads wait", func() bool { return o.waiting.Load() >= count })

	fd, err := unix.Open(m.path("local"), unix.O_RDONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	// The stalled reads would exhaust the buffer pool if they held buffers.
	p := make([]byte, 1<<20)
	for i := range 50 {
		var st unix.Stat_t
		if err := unix.Stat(m.path(fmt.Sprintf("none-%d", i)), &st); err != unix.ENOENT {
			t.Fatal(err)
		}
		if n, err := unix.Pread(fd, p, int64(i)<<20); n != len(p) || err != nil || !bytes.Equal(p, local[i<<20:][:n]) {
			t.Fatal(n, err)
		}
	}
	close(o.stuck)
	readers.Wait()
}

// SEMANTICS I1: A signal such as SIGINT interrupts a read promptly, even if the origin does not respond. Routine
// signals (a language runtime's preemption, profiling timers, SIGCHLD and SIGWINCH) do not interrupt any call.
func TestInterrupt(t *testing.T) {
	o := newOrigin()
	o.putSized("stuck", 1<<20)
	m := mount(t, o, nil)
	cmd := exec.Command("dd", "if="+m.path("stuck"), "of=/dev/null", "iflag=direct", "bs=64k")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	until(t, "dd waits", func() bool { return o.waiting.Load() > 0 })
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err == nil {
		t.Error("dd succeeded")
	}
	until(t, "nothing waits", func() bool { return o.waiting.Load() == 0 })
	close(o.stuck)
}

// Canceling Run fails blocked readers.
func TestStopWhileStuck(t *testing.T) {
	o := newOrigin()
	o.putSized("stuck", 1<<20)
	m := mount(t, o, nil)
	var got atomic.Value
	var wg sync.WaitGroup
	wg.Go(func() {
		_, err := os.ReadFile(m.path("stuck"))
		got.Store(err)
	})
	until(t, "the read waits", func() bool { return o.waiting.Load() > 0 })
	m.stop(t)
	wg.Wait()
	if err, _ := got.Load().(error); err == nil {
		t.Error("the read succeeded")
	}
}

func TestUnmount(t *testing.T) {
	o := newOrigin()
	o.putSized("f", 3<<20)
	m := mount(t, o, nil)
	f, err := os.Open(m.path("f"))
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Unmount(false); err == nil || !strings.Contains(err.Error(), "busy") {
		t.Errorf("unmount while a file is open: %v", err)
	}
	if err := m.Unmount(true); err != nil {
		t.Fatal(err)
	}
	if _, ok, _ := FindMount(m.dir); ok {
		t.Error("still mounted")
	}
	p := make([]byte, 100)
	if _, err := f.ReadAt(p, 2<<20); err != nil || p[0] != byteAt(2<<20) {
		t.Errorf("a file that was open: %v", err)
	}
	select {
	case err := <-m.done:
		t.Errorf("the session ended while a file is open: %v", err)
	default:
	}
	f.Close()
	select {
	case m.done <- <-m.done:
	case <-time.After(10 * time.Second):
		t.Error("Run did not return after the last close")
	}
	if err := m.Unmount(true); err == nil || !strings.Contains(err.Error(), "not a Shardwell mount") {
		t.Errorf("a second unmount: %v", err)
	}
}

// victim is a child process that serves a mount until it is killed.
func victim(dir string) {
	o := newOrigin()
	o.put("f", []byte("x"))
	o.putSized("stuck", 1<<20)
	o.onHead = func(key string) {
		if key == "unanswered" {
			fmt.Println("asked")
			<-o.stuck
		}
	}
	s, err := New(Config{Bucket: fakeBucket, Metadata: o, Data: o, StateDir: filepath.Join(filepath.Dir(dir), "state"), Buffers: kernel.NewBuffers(0)})
	if err == nil {
		err = s.Mount(dir)
	}
	if err == nil && os.Getenv("SHARDWELL_TEST_SELF") != "" {
		go func() { // simulates a blocked kernel.DisablePoll
			<-s.Ready()
			fmt.Println(kernel.WithoutFiles(func() error {
				_, err := unix.Open(filepath.Join(dir, "unanswered"), unix.O_RDONLY, 0)
				return err
			}))
		}()
	}
	if err == nil {
		fmt.Println("mounted")
		err = s.Run(context.Background())
	}
	fmt.Println(err)
}

// Without a keeper, readers of a killed server get errors and do not hang.
func TestKilledDaemon(t *testing.T) {
	needFUSE(t)
	dir := filepath.Join(t.TempDir(), "mnt")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), "SHARDWELL_TEST_VICTIM="+dir)
	var out bytes.Buffer
	cmd.Stdout = &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		abort(dir)
		_ = unix.Unmount(dir, unix.MNT_DETACH)
	})
	until(t, "mounted", func() bool {
		_, ok, _ := FindMount(dir)
		return ok
	})
	if b, err := os.ReadFile(filepath.Join(dir, "f")); err != nil || string(b) != "x" {
		t.Errorf("before: %q, %v", b, err)
	}
	var wg sync.WaitGroup
	var got atomic.Value
	started := make(chan struct{})
	wg.Go(func() {
		f, err := os.Open(filepath.Join(dir, "stuck"))
		close(started)
		if err == nil {
			_, err = f.Read(make([]byte, 10))
			f.Close()
		}
		got.Store(err)
	})
	<-started
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait()
	wg.Wait()
	if err, _ := got.Load().(error); !errors.Is(err, syscall.ENOTCONN) && !errors.Is(err, syscall.ECONNABORTED) {
		t.Errorf("a read when the daemon is killed: %v", err)
	}
	if _, err := os.Open(filepath.Join(dir, "f")); !errors.Is(err, syscall.ENOTCONN) {
		t.Errorf("afterwards: %v", err)
	}
	if err := CheckMountPoint(dir); err == nil || !strings.Contains(err.Error(), "mounted there already") {
		t.Errorf("mounting over it: %v", err)
	}
	if err := UnmountDir(dir, true); err != nil {
		t.Error(err)
	}
}

// A server that is killed while accessing its own mount exits.
func TestKilledWhileAccessingOwnMount(t *testing.T) {
	needFUSE(t)
	dir := filepath.Join(t.TempDir(), "mnt")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), "SHARDWELL_TEST_VICTIM="+dir, "SHARDWELL_TEST_SELF=1")
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		abort(dir)
		_ = unix.Unmount(dir, unix.MNT_DETACH)
	})
	for lines := bufio.NewScanner(out); lines.Scan() && lines.Text() != "asked"; {
		t.Log(lines.Text())
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	select {
	case <-exited:
	case <-time.After(10 * time.Second):
		abort(dir)
		<-exited
		t.Error("process did not exit")
	}
	if _, err := os.Open(filepath.Join(dir, "f")); !errors.Is(err, syscall.ENOTCONN) {
		t.Errorf("afterwards: %v", err)
	}
}

// A session can be stopped at any point of the handshake.
func TestStopDuringHandshake(t *testing.T) {
	needFUSE(t)
	o := newOrigin()
	buffers := kernel.NewBuffers(0)
	defer buffers.Close()
	for i := range 30 {
		s, err := New(Config{Bucket: fakeBucket, Metadata: o, Data: o, StateDir: t.TempDir(), Buffers: buffers})
		if err != nil {
			t.Fatal(err)
		}
		m := &testMount{Session: s, dir: t.TempDir(), origin: o, done: make(chan error, 1)}
		if err := s.Mount(m.dir); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		m.cancel = cancel
		go func() { m.done <- s.Run(ctx) }()
		for range i {
			runtime.Gosched()
		}
		m.stop(t)
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
}
