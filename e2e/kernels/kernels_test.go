//go:build kernels

package kernels_test

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

var restarts = flag.Int("restarts", 4, "the number of restarts with each signal")

// since reports whether the kernel has at least the given version.
func since(t *testing.T, version ...int) bool {
	var major, minor int
	_, err := fmt.Sscanf(run(t, "uname", "-r"), "%d.%d", &major, &minor)
	must(t, err)
	return slices.Compare([]int{major, minor}, version) >= 0
}

// The version is no oracle for entry expiry, which Debian's 6.1 offers too.
func TestProbes(t *testing.T) {
	dir := enter(t)
	t.Setenv("HOME", dir)
	report := run(t, "shardwell", "doctor")
	for effect, version := range map[string][]int{
		"more CPU": {6, 9}, "fetch more": {6, 6}, "CSI driver": {5, 12},
	} {
		if strings.Contains(report, effect) == since(t, version...) {
			t.Errorf("doctor is wrong about %q:\n%s", effect, report)
		}
	}
}

func TestReadsAndSaves(t *testing.T) {
	n := startNode(t, enter(t))
	must(t, os.WriteFile("origin/plain", content, 0o644))
	for name := range readers { // a file for each, so that all start cold
		if name != "plain" {
			must(t, os.Link("origin/plain", "origin/"+name))
		}
	}
	readAll := func(dir string, flags ...string) {
		n.mount(dir, flags...)
		for name, read := range readers {
			if err := read(dir+"/"+name, content); err != nil {
				t.Errorf("%s/%s: %v", dir, name, err)
			}
		}
	}
	readAll("cold")
	run(t, "shardwell", "warm", n.uri())
	readAll("rw", "--writable")
	must(t, save("whole", content, len(content)))
	must(t, save("odd", content, 70_001))
	if os.Getuid() != 0 {
		return // the other mounts differ only with root
	}
	readAll("verified", "--verify-reads", "always")
	readAll("cached")
	run(t, "shardwell", "plan", "cached", "plain")
	metrics := run(t, "wget", "-qO-", "http://127.0.0.1:7948/metrics")
	if used := passthroughUsed.MatchString(metrics); used != since(t, 6, 9) {
		t.Errorf("passthrough was used: %v", used)
	}
}

var passthroughUsed = regexp.MustCompile(`passthrough.*"used"\} [1-9]`)

func TestWithoutRoot(t *testing.T) {
	cmd := exec.Command(os.Args[0], "-test.run", "^TestReadsAndSaves$")
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 1000, Gid: 1000}}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// Listings and reads go on when the cache disk is full, on an existing mount and on a new one.
func TestFullDisk(t *testing.T) {
	const names = 500 // more than the directory log has allocated
	dir := enter(t)
	must(t, unix.Mount("tmpfs", "cache", "tmpfs", 0, "size=32m,mode=700"))
	t.Cleanup(func() { _ = unix.Unmount("cache", unix.MNT_DETACH) })
	must(t, os.WriteFile("origin/file", content, 0o644))
	must(t, os.Mkdir("origin/many", 0o755))
	for i := range names {
		must(t, os.WriteFile(fmt.Sprintf("origin/many/%x", content[i*100:][:100]), nil, 0o644))
	}
	n := startNode(t, dir)
	n.mount("before")
	if err := os.WriteFile("cache/filler", make([]byte, 33<<20), 0o644); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("filling the disk: %v", err)
	}
	n.mount("after")
	for _, mount := range []string{"before", "after"} {
		if entries, err := os.ReadDir(mount + "/many"); err != nil || len(entries) != names {
			t.Errorf("%s: %d names, %v", mount, len(entries), err)
		}
		must(t, readers["plain"](mount+"/file", content))
	}
}

// No call fails or stays without a reply when the daemon is stopped or killed under load.
func TestRestarts(t *testing.T) {
	dir := enter(t)
	keeper := exec.Command("shardwell-keeper", "--socket", dir+"/keeper.sock")
	must(t, keeper.Start())
	t.Cleanup(func() {
		_ = keeper.Process.Kill()
		_ = keeper.Wait()
	})
	until(t, "the keeper listens", func() bool { return unix.Access("keeper.sock", unix.F_OK) == nil })
	n := startNode(t, dir, "--keeper-socket", dir+"/keeper.sock")
	workloads := map[string]func() error{
		"large writes": func() error { return save("large", content[:2<<20], 1<<20) },
		"small writes": func() error { return save("small", content[:40_000], 4096) },
	}
	for name, size := range map[string]int{"plain": 8192, "sequential": 1 << 20, "direct": 1 << 20, "shared": 1 << 20} {
		must(t, os.WriteFile("origin/"+name, content[:size], 0o644))
		workloads[name] = func() error { return readers[name]("ro/"+name, content[:size]) }
	}
	n.mount("ro", "--verify-reads", "always") // passthrough would keep the reads from the daemon
	n.mount("rw", "--writable")
	idle, err := os.Create("rw/idle")
	must(t, err)
	_, err = idle.Write(content)
	must(t, err)

	awaitProgress, stop := repeat(t, workloads)
	for range *restarts {
		for _, signal := range []syscall.Signal{unix.SIGTERM, unix.SIGKILL} {
			awaitProgress()
			n.restart(signal)
		}
	}
	awaitProgress()
	stop()
	must(t, idle.Close())
	must(t, readers["plain"]("origin/idle", content))
	for _, mount := range []string{"ro", "rw"} {
		var st unix.Stat_t
		must(t, unix.Stat(mount, &st))
		until(t, "every request has a reply", func() bool {
			waiting, err := os.ReadFile(fmt.Sprintf("/sys/fs/fuse/connections/%d/waiting", unix.Minor(st.Dev)))
			must(t, err)
			return string(waiting) == "0\n"
		})
	}
}

// repeat runs each workload in a loop until stop is called. awaitProgress waits until each has ended once more.
func repeat(t *testing.T, workloads map[string]func() error) (awaitProgress, stop func()) {
	var running sync.WaitGroup
	var stopped atomic.Bool
	var ended sync.Map
	for name, work := range workloads {
		running.Go(func() {
			for !stopped.Load() && t.Context().Err() == nil {
				if err := work(); err != nil {
					t.Errorf("%s: %v", name, err)
				}
				ended.Store(name, true)
			}
		})
	}
	awaitProgress = func() {
		ended.Clear()
		for name := range workloads {
			until(t, name+" makes progress", func() bool {
				_, ok := ended.Load(name)
				return ok
			})
		}
	}
	return awaitProgress, func() {
		stopped.Store(true)
		running.Wait()
	}
}
