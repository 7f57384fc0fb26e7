package e2e_test

import (
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/faulty"
	"github.com/shardwell/shardwell/e2e/load"
	"github.com/shardwell/shardwell/e2e/origin"
)

// bucket is the bucket of every test.
const bucket = "data"

// seed determines all test data. E2E_SEED overrides it.
var seed = uint64(20260101)

func TestMain(m *testing.M) {
	load.Main() // does not return in a workload process
	faulty.Main()
	if s := os.Getenv("E2E_SEED"); s != "" {
		if _, err := fmt.Sscan(s, &seed); err != nil {
			fmt.Fprintln(os.Stderr, "E2E_SEED:", err)
			os.Exit(2)
		}
	}
	fmt.Fprintf(os.Stderr, "E2E_SEED=%d\n", seed)
	if _, err := cluster.Prepare(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	resetInterruptForChildren()
	os.Exit(m.Run())
}

// resetInterruptForChildren gives child processes the default action for SIGINT. A shell ignores that signal
// for a background command, and exec keeps an ignored signal ignored, but resets a handled one.
func resetInterruptForChildren() {
	if signal.Ignored(os.Interrupt) {
		signal.Notify(make(chan os.Signal, 1), os.Interrupt)
	}
}

// start starts a cluster for the duration of the test and creates the bucket. It prints the logs if
// the test fails.
func start(t *testing.T, opts cluster.Options) *cluster.Cluster {
	t.Helper()
	c, err := startCluster(t, opts)
	if c != nil {
		t.Cleanup(func() {
			if t.Failed() {
				t.Log("logs:\n" + c.Logs(25))
			}
			if err := c.Close(); err != nil {
				t.Errorf("clean-up: %v", err)
			}
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	// A busy machine makes requests late. TestCostOfHedges bounds the hedges without this delay.
	c.Origin.DelayHedges(time.Second)
	if opts.Origin.Store == nil {
		must(t, c.Origin.MakeBucket(t.Context(), bucket))
	}
	return c
}

// startCluster is cluster.Start. With E2E_FULL, it also fills the caches of a test that does not choose their size.
func startCluster(t *testing.T, opts cluster.Options) (*cluster.Cluster, error) {
	hasSize := opts.CacheSize != "" || opts.CacheSizes != nil
	if os.Getenv("E2E_FULL") == "" || hasSize || opts.Nodes == 0 {
		return cluster.Start(opts)
	}
	const cacheBytes = 160 << 20
	old := t.TempDir()
	opts.CacheSize = fmt.Sprint(cacheBytes)
	opts.Flags = append([]string{"--origin-dir", old, "--memory", "128Mi", "--relay-reserve", "16Mi"}, opts.Flags...)
	c, err := cluster.Start(opts)
	if err != nil {
		return c, err
	}
	return c, c.Fill(old, cacheBytes, false)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// put writes n random objects of size bytes as PREFIX0000, PREFIX0001, … and
// returns them by key.
func put(t *testing.T, c *cluster.Cluster, prefix string, n int, size int64) map[string]dataset.Random {
	t.Helper()
	objects := make(map[string]dataset.Random)
	for i := range n {
		key := fmt.Sprintf("%s%04d", prefix, i)
		r := dataset.Random{Seed: seed ^ uint64(len(objects)*7919) ^ hash(prefix), Size: size}
		_, err := c.Origin.Put(t.Context(), bucket, key, r.Reader(), size)
		must(t, err)
		objects[key] = r
	}
	return objects
}

func hash(s string) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(s) {
		h = (h ^ uint64(s[i])) * 1099511628211
	}
	return h
}

// mount mounts uri in every running node.
func mount(t *testing.T, c *cluster.Cluster, uri string, flags ...string) map[*cluster.Node]string {
	t.Helper()
	dirs := make(map[*cluster.Node]string)
	for _, n := range c.Nodes {
		if n.Running() {
			dirs[n] = mountOn(t, n, uri, flags...)
		}
	}
	return dirs
}

func mountOn(t *testing.T, n *cluster.Node, uri string, flags ...string) string {
	t.Helper()
	dir, err := n.Mount(uri, flags...)
	must(t, err)
	return dir
}

// readAll verifies all objects in all directories concurrently, starting at a different object in
// each. An object's path is its key without prefix.
func readAll[K comparable](dirs map[K]string, prefix string, objects map[string]dataset.Random) error {
	keys := slices.Sorted(maps.Keys(objects))
	var mu sync.Mutex
	var problems []string
	var wg sync.WaitGroup
	first := 0
	for _, dir := range slices.Sorted(maps.Values(dirs)) {
		at := first
		first += len(keys)/max(1, len(dirs)) + 1
		wg.Go(func() {
			for i := range keys {
				key := keys[(at+i)%len(keys)]
				if err := dataset.CompareFile(filepath.Join(dir, strings.TrimPrefix(key, prefix)), objects[key]); err != nil {
					mu.Lock()
					problems = append(problems, err.Error())
					mu.Unlock()
				}
			}
		})
	}
	wg.Wait()
	if len(problems) > 0 {
		return fmt.Errorf("%d of %d reads failed: %s", len(problems), len(keys)*len(dirs),
			strings.Join(problems[:min(5, len(problems))], "; "))
	}
	return nil
}

func sizeOf(objects map[string]dataset.Random) (sum int64) {
	for _, o := range objects {
		sum += o.Size
	}
	return sum
}

// wantOrigin fails the test unless the origin sent exactly want body bytes since the last Reset.
// Bytes that a hedged request repeated count once.
func wantOrigin(t *testing.T, o *origin.Origin, want int64, when string) {
	t.Helper()
	rs := o.Requests().WithoutHedges()
	if got := rs.Bytes(); got != want {
		t.Errorf("%s: the origin sent %d bytes, want %d (%.3f copies); %v; sent again: %q",
			when, got, want, float64(got)/float64(max(want, 1)), rs, head(rs.Twice(), 5))
	}
}

// wantOriginAtMost is like wantOrigin with an upper bound.
func wantOriginAtMost(t *testing.T, o *origin.Origin, most int64, when string) {
	t.Helper()
	rs := o.Requests().WithoutHedges()
	got := rs.Bytes()
	t.Logf("%s: the origin sent %d bytes, at most %d allowed; with hedges: %v", when, got, most, o.Requests())
	if got > most {
		t.Errorf("%s: the origin sent %d bytes, want at most %d; sent again: %q", when, got, most, head(rs.Twice(), 5))
	}
}

func head(s []string, n int) []string { return s[:min(n, len(s))] }

// command runs a program and returns its combined output.
func command(t *testing.T, wait time.Duration, name string, args ...string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), wait)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Env = append(os.Environ(), "LC_ALL=C.UTF-8", "PYTHONWARNINGS=ignore", "OMP_NUM_THREADS=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = wait // Python's fork server outlives its program, and needs seconds to unload torch
	out, err := cmd.CombinedOutput()
	if err != nil {
		return string(out), fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, tail(string(out), 4000))
	}
	return string(out), nil
}

func tail(s string, n int) string { return s[max(0, len(s)-n):] }

// dropPages drops the files in dir from the kernel's page cache. The machine-wide drop_caches would also make the
// mounts of concurrent tests forget their inodes.
func dropPages(t *testing.T, dir string) {
	t.Helper()
	for _, name := range filesBelow(t, dir) {
		f, err := os.Open(filepath.Join(dir, name))
		must(t, err)
		must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
		must(t, f.Close())
	}
}

// eventually polls ok until it returns true. On timeout it fails the test with ok's last message.
func eventually(t *testing.T, wait time.Duration, what string, ok func() (bool, string)) {
	t.Helper()
	deadline := time.Now().Add(wait)
	for {
		done, message := ok()
		if done {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%s: not within %v: %s", what, wait, message)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// cacheFile finds the data file of the only object of that size in a node's cache.
func cacheFile(t *testing.T, n *cluster.Node, size int64) string {
	t.Helper()
	path, err := n.CacheFile(size)
	must(t, err)
	return path
}

// flip inverts one byte of a file in place.
func flip(t *testing.T, path string, off int64) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	must(t, err)
	defer f.Close()
	var b [1]byte
	_, err = f.ReadAt(b[:], off)
	must(t, err)
	b[0] ^= 0xff
	_, err = f.WriteAt(b[:], off)
	must(t, err)
}

// readByte reads one byte to trigger a fetch.
func readByte(path string, off int64) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	var b [1]byte
	_, err = f.ReadAt(b[:], off)
	if err == io.EOF {
		return nil
	}
	return err
}
