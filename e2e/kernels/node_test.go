//go:build kernels

// Package kernels_test runs inside the virtual machines of make e2e-kernels. It needs the binaries in PATH.
package kernels_test

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// until waits for a condition, long enough for an emulator on a busy machine.
func until(t *testing.T, what string, done func() bool) {
	t.Helper()
	for start := time.Now(); !done(); time.Sleep(20 * time.Millisecond) {
		if time.Since(start) > 5*time.Minute {
			t.Fatalf("timed out until %s", what)
		}
	}
}

// enter moves to a new directory with the subdirectories origin and cache.
func enter(t *testing.T) (dir string) {
	dir = t.TempDir()
	t.Chdir(dir)
	must(t, os.Mkdir("origin", 0o777))
	must(t, os.Mkdir("cache", 0o700))
	return dir
}

// A node is a daemon under a shell that starts it again on request. The test cannot do that itself: its child
// would wait for the daemon when it closes the files that it has inherited.
type node struct {
	t      *testing.T
	dir    string
	pid    int
	starts io.WriteCloser
	pids   *bufio.Reader
}

func startNode(t *testing.T, dir string, flags ...string) *node {
	const supervisor = `while read -r line; do shardwell node "$@" >>node.log 2>&1 & echo $!; wait; done`
	t.Setenv("HOME", dir)
	t.Setenv("SHARDWELL_CONTROL_SOCKET", dir+"/control.sock")
	cmd := exec.Command("sh", "-c", supervisor, "sh", "--memory", "512Mi", "--metrics-bind", "127.0.0.1:7948",
		"--origin-dir", dir+"/origin", "--cache-dir", dir+"/cache/node=256Mi")
	cmd.Args = append(cmd.Args, flags...)
	starts, err := cmd.StdinPipe()
	must(t, err)
	pids, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	n := &node{t: t, dir: dir, starts: starts, pids: bufio.NewReader(pids)}
	n.requestStart()
	n.awaitStart()
	t.Cleanup(func() {
		_ = starts.Close()
		_ = unix.Kill(n.pid, unix.SIGTERM)
		_ = cmd.Wait()
		if t.Failed() {
			log, _ := os.ReadFile("node.log")
			t.Logf("%s", log[max(0, len(log)-4000):])
		}
	})
	n.awaitReady()
	return n
}

// requestStart makes the shell start a daemon once the previous one has exited.
func (n *node) requestStart() {
	_, err := fmt.Fprintln(n.starts)
	must(n.t, err)
}

func (n *node) awaitStart() {
	_, err := fmt.Fscanln(n.pids, &n.pid)
	must(n.t, err)
}

func (n *node) awaitReady() {
	until(n.t, "the node is ready", func() bool {
		must(n.t, unix.Kill(n.pid, 0))
		response, err := http.Get("http://127.0.0.1:7948/readyz")
		if err != nil {
			return false
		}
		defer response.Body.Close()
		return response.StatusCode == http.StatusOK
	})
}

func (n *node) restart(signal syscall.Signal) {
	n.requestStart() // first, because a page fault without a daemon can block this whole process
	must(n.t, unix.Kill(n.pid, signal))
	n.awaitStart()
	n.awaitReady()
}

func (n *node) uri() string { return "file://" + n.dir + "/origin/" }

// mount mounts the origin on a new directory.
func (n *node) mount(dir string, flags ...string) {
	must(n.t, os.Mkdir(dir, 0o755))
	run(n.t, "shardwell", append([]string{"mount", n.uri(), dir}, flags...)...)
	n.t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }) // without root, the daemon does that
}

func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", program, args, err, out)
	}
	return string(out)
}
