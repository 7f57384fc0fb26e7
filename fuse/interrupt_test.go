package fuse

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/namespace"
)

// routineSignals must not interrupt a call.
var routineSignals = []syscall.Signal{unix.SIGURG, unix.SIGPROF, unix.SIGVTALRM, unix.SIGCHLD, unix.SIGWINCH, unix.SIGCONT}

// caller is a child process that makes raw system calls with all signals handled. It prints its
// thread ID and then the result.
func caller(mode, path string) {
	runtime.LockOSThread()
	signal.Notify(make(chan os.Signal, 1)) // all signals
	fmt.Println("thread", unix.Gettid())
	var err error
	switch mode {
	case "storm":
		err = callInStorm(path)
	case "direct":
		err = readOnce(path, unix.O_DIRECT)
	case "aio":
		err = readAsync(path)
	case "buffered":
		err = readOnce(path, 0)
	case "stat":
		var st unix.Stat_t
		err = unix.Stat(path, &st)
	case "map":
		err = touch(path)
	}
	fmt.Println("result", err)
}

func readOnce(path string, flags int) error {
	fd, err := unix.Open(path, unix.O_RDONLY|flags, 0)
	if err != nil {
		return err
	}
	p, err := unix.Mmap(-1, 0, 64<<10, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON) // aligned
	if err != nil {
		return err
	}
	n, err := unix.Pread(fd, p, 0)
	if err == nil && n != len(p) {
		return fmt.Errorf("%d bytes", n)
	}
	return err
}

// touch reads a page of a mapped file.
func touch(path string) error {
	fd, err := unix.Open(path, unix.O_RDONLY, 0)
	if err != nil {
		return err
	}
	p, err := unix.Mmap(fd, 0, 64<<10, unix.PROT_READ, unix.MAP_SHARED)
	if err == nil {
		err = unix.Madvise(p, unix.MADV_RANDOM) // disables readahead, so the read is interruptible
	}
	if err == nil && p[4096] != byteAt(4096) {
		err = fmt.Errorf("byte %d", p[4096])
	}
	return err
}

// callInStorm makes calls while another thread sends signals to this one.
func callInStorm(dir string) error {
	pid, tid := unix.Getpid(), unix.Gettid()
	var done atomic.Bool
	var storm sync.WaitGroup
	storm.Go(func() {
		for i := 0; !done.Load(); i++ {
			_ = unix.Tgkill(pid, tid, routineSignals[i%len(routineSignals)])
		}
	})
	defer storm.Wait()
	defer done.Store(true)
	p := make([]byte, 1000)
	for i := range 300 {
		path := filepath.Join(dir, fmt.Sprintf("f-%d", i%100))
		var st unix.Stat_t
		if err := unix.Stat(path+"-none", &st); err != unix.ENOENT {
			return fmt.Errorf("stat: %w", err)
		}
		fd, err := unix.Open(path, unix.O_RDONLY, 0)
		if err != nil {
			return fmt.Errorf("open: %w", err)
		}
		if n, err := unix.Pread(fd, p, 0); n != 1 || err != nil {
			return fmt.Errorf("read: %d, %w", n, err)
		}
		_ = unix.Close(fd)
		fd, err = unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
		if err != nil {
			return fmt.Errorf("open directory: %w", err)
		}
		if n, err := unix.Getdents(fd, p); n == 0 || err != nil {
			return fmt.Errorf("read directory: %d, %w", n, err)
		}
		_ = unix.Close(fd)
	}
	return nil
}

// A callerProcess is a running caller.
type callerProcess struct {
	cmd    *exec.Cmd
	tid    int
	result chan string // closed without a value if the process dies
}

func call(t *testing.T, mode, path string) *callerProcess {
	t.Helper()
	c := &callerProcess{cmd: exec.Command(os.Args[0]), result: make(chan string, 1)}
	c.cmd.Env = append(os.Environ(), "SHARDWELL_TEST_CALLER="+mode+":"+path, "GOMAXPROCS=2") // lets the signaling thread run concurrently
	c.cmd.Stderr = os.Stderr
	out, err := c.cmd.StdoutPipe()
	if err == nil {
		err = c.cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewScanner(out)
	if !lines.Scan() {
		t.Fatal("no output from the child process")
	}
	if _, err := fmt.Sscan(lines.Text(), new(string), &c.tid); err != nil {
		t.Fatalf("%q: %v", lines.Text(), err)
	}
	var reader sync.WaitGroup
	reader.Go(func() {
		defer close(c.result)
		for lines.Scan() {
			c.result <- strings.TrimPrefix(lines.Text(), "result ")
		}
		_ = c.cmd.Wait()
	})
	t.Cleanup(func() {
		_ = c.cmd.Process.Kill()
		reader.Wait()
	})
	return c
}

func (c *callerProcess) signal(t *testing.T, n syscall.Signal) {
	t.Helper()
	if err := unix.Tgkill(c.cmd.Process.Pid, c.tid, n); err != nil {
		t.Errorf("signal %d: %v", n, err)
	}
}

// wantResult waits up to limit for the result.
func (c *callerProcess) wantResult(t *testing.T, want string, limit time.Duration) {
	t.Helper()
	start := time.Now()
	select {
	case got := <-c.result:
		if got != want {
			t.Errorf("result = %q, want %q", got, want)
		}
		t.Logf("after %v", time.Since(start))
	case <-time.After(limit):
		t.Errorf("no result within %v, want %q", limit, want)
	}
}

// SEMANTICS I1: A signal such as SIGINT interrupts a read promptly, even if the origin does not respond. Routine
// signals (a language runtime's preemption, profiling timers, SIGCHLD and SIGWINCH) do not interrupt any call.
func TestSignalStorm(t *testing.T) {
	o := newOrigin()
	for i := range 100 {
		o.put(fmt.Sprintf("d/f-%d", i), []byte("x"))
	}
	m := mount(t, o, func(c *Config) { c.Consistency.Mode = namespace.ModeOpen }) // makes every call reach the server
	call(t, "storm", m.path("d")).wantResult(t, "<nil>", time.Minute)
	if m.Stats().Interrupts.Load() == 0 || m.Stats().Interrupted.Load() != 0 {
		t.Errorf("%d interrupts reported, %d requests canceled", m.Stats().Interrupts.Load(), m.Stats().Interrupted.Load())
	}
	t.Logf("%d interrupts", m.Stats().Interrupts.Load())
}

// A blocked call survives routine signals and is interrupted by a later one, which the kernel does
// not report.
func TestSignalsOfWaitingCallers(t *testing.T) {
	const timeout = time.Minute
	for _, c := range []struct {
		name, mode string
		signal     syscall.Signal // 0 unblocks the origin instead
		want       string         // "" if the caller dies
	}{
		{"answer", "direct", 0, "<nil>"},
		{"SIGINT, direct read", "direct", unix.SIGINT, "interrupted system call"},
		{"SIGTERM, direct read", "direct", unix.SIGTERM, "interrupted system call"},
		{"SIGALRM, direct read", "direct", unix.SIGALRM, "interrupted system call"},
		{"SIGKILL, direct read", "direct", unix.SIGKILL, ""},
		{"SIGINT, buffered read", "buffered", unix.SIGINT, "interrupted system call"},
		{"SIGKILL, buffered read", "buffered", unix.SIGKILL, ""},
		{"SIGINT, lookup", "stat", unix.SIGINT, "interrupted system call"},
		{"SIGKILL, lookup", "stat", unix.SIGKILL, ""},
		{"SIGKILL, mapped page", "map", unix.SIGKILL, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			o, m := stuckMount(t)
			name := "stuck"
			if c.mode == "stat" {
				name = "stuck-name"
			}
			p := call(t, c.mode, m.path(name))
			until(t, "the call waits", func() bool { return o.waiting.Load() > 0 })
			sendRoutineSignals(t, m, p)
			if c.signal == 0 {
				close(o.stuck)
			} else {
				p.signal(t, c.signal)
			}
			p.wantResult(t, c.want, timeout)
			// Readahead for an exited caller is canceled, which closes the file.
			until(t, "nothing waits", func() bool { return o.waiting.Load() == 0 && o.openFiles.Load() == 0 })
		})
	}
}

// stuckMount returns a mount on which reads of "stuck" block.
func stuckMount(t *testing.T) (*fakeOrigin, *testMount) {
	o := newOrigin()
	o.putSized("stuck", 1<<20)
	return o, mount(t, o, nil)
}

// sendRoutineSignals checks that a blocked call survives routine signals.
func sendRoutineSignals(t *testing.T, m *testMount, p *callerProcess) {
	t.Helper()
	for _, n := range routineSignals {
		p.signal(t, n)
	}
	looks := m.Stats().SignalChecks.Load()
	until(t, "the caller's signals are checked", func() bool { return m.Stats().SignalChecks.Load() >= looks+3 })
	if n := m.Stats().Interrupted.Load(); n != 0 {
		t.Errorf("%d requests canceled", n)
	}
	if m.origin.waiting.Load() == 0 {
		t.Error("the call is no longer blocked")
	}
}

// Interrupting a page fault would raise SIGBUS.
func TestSignalAtMappedPage(t *testing.T) {
	o, m := stuckMount(t)
	p := call(t, "map", m.path("stuck"))
	until(t, "the page is requested", func() bool { return o.waiting.Load() > 0 })
	p.signal(t, unix.SIGINT)
	looks := m.Stats().SignalChecks.Load()
	until(t, "the caller's signals are checked", func() bool { return m.Stats().SignalChecks.Load() >= looks+7 })
	close(o.stuck)
	p.wantResult(t, "<nil>", time.Minute)
}
