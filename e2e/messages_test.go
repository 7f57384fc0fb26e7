package e2e_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// awaitOutput repeats a command until its output matches pattern, whatever its exit code.
func awaitOutput(t *testing.T, n *cluster.Node, pattern string, args ...string) {
	t.Helper()
	eventually(t, verdictWait, strings.Join(args, " ")+" prints "+pattern, func() (bool, string) {
		r, _ := n.Run(args...)
		return regexp.MustCompile(pattern).MatchString(r.Stdout + r.Stderr), r.Stdout + r.Stderr
	})
}

func TestMessagesOfASmallCache(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, CacheSize: "24Mi", Flags: []string{"--min-free", "1Mi"}})
	n := c.Nodes[0]
	must(t, n.Stop())
	smallDisk(t, n.CacheDir, 48)
	must(t, n.Start())
	put(t, c, "d/", 9, 4<<20)
	dir := mountOn(t, n, bucketURI+"d")
	release := make(chan struct{})
	defer close(release)
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpGet {
			return &origin.Fault{Hang: release}
		}
		return nil
	})
	startJob(t, dir, "exec cat *")
	awaitOutput(t, n, `Change: +enlarge the cache, which holds only 2\d MiB of the dataset's 36 MiB`, "status", dir)

	const shrunk = `has shrunk from 24 MiB to [\d.]+ MiB`
	must(t, os.WriteFile(filepath.Join(n.CacheDir, "of-others"), make([]byte, 28<<20), 0o600))
	awaitOutput(t, n, `(?s) shrunk +\d.*`+shrunk, "status")
	awaitOutput(t, n, `Problem: .*`+shrunk, "status", dir)
	awaitOutput(t, n, `WARN +disk-space .*`+shrunk, "doctor")
}

// The status advises a warm-up only while the dataset fits beside the others.
func TestMessagesOfAContendedCache(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, CacheSize: "64Mi"})
	n := c.Nodes[0]
	put(t, c, "d/", 8, 4<<20)
	put(t, c, "other/", 9, 4<<20)
	dir := mountOn(t, n, bucketURI+"d")
	mountOn(t, n, bucketURI+"other")
	release := make(chan struct{})
	defer close(release)
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpGet && strings.HasPrefix(r.Key, "d/") {
			return &origin.Fault{Hang: release}
		}
		return nil
	})
	startJob(t, dir, "exec cat *")
	awaitOutput(t, n, `Change: +load the dataset`, "status", dir)
	_, err := n.Run("get", bucketURI+"other", t.TempDir())
	must(t, err)
	awaitOutput(t, n, `Change: +enlarge the cache, or .* warm --force`, "status", dir)
	if r, err := n.Run("warm", "--dry-run", bucketURI+"d/"); err == nil {
		t.Errorf("the dataset fits: %s", r.Stdout)
	}
}

func TestStatusNamesTheRateLimit(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--max-origin-rate", "2Mi"}})
	put(t, c, "d/", 24, 4<<20)
	dir := mountOn(t, c.Nodes[0], bucketURI+"d")
	startJob(t, dir, "exec cat *")
	awaitOutput(t, c.Nodes[0], `which --max-origin-rate limits to 2.0 MiB/s for the cluster\n`, "status", dir)
}

func TestMessagesForAnotherUser(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1})
	put(t, c, "d/sub/", 1, 1)
	dir := mountOn(t, c.Nodes[0], bucketURI+"d")
	link := filepath.Join(t.TempDir(), "link")
	must(t, os.Symlink(filepath.Join(dir, "sub"), link))
	for _, path := range []string{dir, link} {
		// The capability opens the test's private directories, but not a FUSE mount.
		out, err := exec.Command("setpriv", "--reuid=65534", "--inh-caps=+dac_override", "--ambient-caps=+dac_override",
			c.Tools.Shardwell, "status", path).CombinedOutput()
		if err == nil || !strings.HasSuffix(string(out), "--allow-other\n") {
			t.Errorf("status %s: %v: %s", path, err, out)
		}
	}
}

func TestMessagesOfDeniedCloses(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1})
	n := c.Nodes[0]
	w := newWriteTest(t, c, "--allow-other")
	w.faultWrites(func(int64, string) *origin.Fault { return &origin.Fault{Status: 403} })
	startJob(t, w.a, "exec dd if=/dev/zero of=a bs=1M count=2")
	startJob(t, w.a, "exec dd if=/dev/zero of=b bs=1M count=1")
	awaitOutput(t, n, `(?s)UPLOADING.* 2 +3.0 MiB `, "status")
	awaitOutput(t, n, `(?s)Change: +allow the write.*permissions.*2 changes, 3.0 MiB, the oldest for [1-9]`, "status", w.a)
}

// The disk fails while the daemon runs.
func TestMessagesOfADeadDisk(t *testing.T) {
	c, _, second := twoDiskNode(t, "")
	n := c.Nodes[0]
	// A random half of the objects belongs on each disk, and it takes twenty failures to mark a disk as down.
	objects := put(t, c, "d/", 140, 100<<10)
	dir := mountOn(t, n, bucketURI+"d")
	must(t, os.MkdirAll(second+"/open", 0o700))
	must(t, os.WriteFile(second+"/open/log", []byte("line"), 0o600)) // as a writable mount would stage it
	failDisk(t, second)
	must(t, readAll(map[int]string{0: dir}, "d/", objects))
	awaitOutput(t, n, regexp.QuoteMeta(second)+` +down `, "status")
	awaitOutput(t, n, `one of its disks has failed`, "warm", "--every-node", bucketURI+"d/")
	r, err := n.Run("drain")
	if err == nil || !strings.Contains(r.Stderr, "restart the daemon") {
		t.Errorf("drain: %v", err)
	}
}
