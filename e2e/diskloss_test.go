package e2e_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// failDisk makes the ext4 file system on dir fail like one whose drive is gone.
func failDisk(t *testing.T, dir string) {
	t.Helper()
	const shutdown, withoutLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN
	f, err := os.Open(dir)
	must(t, err)
	defer f.Close()
	must(t, unix.IoctlSetPointerInt(int(f.Fd()), shutdown, withoutLogFlush))
}

// twoDiskNode starts a node with a keeper and two cache disks, and returns their directories.
func twoDiskNode(t *testing.T, binary string) (c *cluster.Cluster, first, second string) {
	c = start(t, cluster.Options{Nodes: 1, Keeper: true, Binary: binary, Flags: []string{"--min-free", "1Mi"}})
	first, second = addTwoDisks(t, c.Nodes[0])
	return c, first, second
}

// addTwoDisks restarts a node with two new cache disks.
func addTwoDisks(t *testing.T, n *cluster.Node) (first, second string) {
	must(t, n.Stop())
	first = n.CacheDir
	second = first + "2"
	must(t, os.Mkdir(second, 0o700))
	smallDisk(t, first, 96)
	smallDisk(t, second, 96)
	n.SetFlags("--cache-dir", second)
	must(t, n.Start())
	return first, second
}

func nodeID(t *testing.T, n *cluster.Node) string {
	t.Helper()
	s, err := n.Status()
	must(t, err)
	return s.ID
}

// SEMANTICS K7: A node with several cache disks keeps its ID and its read-only mounts if any one of the disks fails or
// is replaced, or if their order changes. `shardwell status` reports unsaved data that was on the disk.
func TestLossOfFirstDisk(t *testing.T) {
	for _, end := range []string{"stop", "kill"} {
		t.Run(end, func(t *testing.T) {
			c, first, second := twoDiskNode(t, "")
			n := c.Nodes[0]
			objects := put(t, c, "d/sub/", 8, 1<<20)
			dir := mountOn(t, n, bucketURI+"d", "--consistency", "immutable")
			held, err := os.Open(filepath.Join(dir, "sub", "0000")) // uncached, so it does not use passthrough
			must(t, err)
			defer held.Close()
			id := nodeID(t, n)
			check := func(when string) {
				t.Helper()
				must(t, n.Start())
				if got := nodeID(t, n); got != id {
					t.Errorf("%s: the ID has changed from %s to %s", when, id, got)
				}
				if r, err := n.Run("status"); err != nil || strings.Contains(r.Stdout, "NOT RESUMED") {
					t.Fatalf("%s: %v\n%s", when, err, r.Stdout)
				}
				if names, err := os.ReadDir(filepath.Join(dir, "sub")); len(names) != len(objects) {
					t.Errorf("%s: %d names, %v", when, len(names), err)
				}
				must(t, readAll(map[int]string{0: dir}, "d/", objects))
			}

			var wantErr error
			if end == "stop" {
				failDisk(t, first)
				must(t, n.Stop())
			} else { // the daemon gets no chance to notice
				must(t, n.Crash())
				failDisk(t, first)
				wantErr = syscall.ESTALE
			}
			check("after the failure")
			if _, err := io.Copy(io.Discard, held); !errors.Is(err, wantErr) {
				t.Errorf("read of a file that stayed open: %v, want %v", err, wantErr)
			}

			must(t, n.Crash())
			must(t, unix.Unmount(first, unix.MNT_DETACH))
			smallDisk(t, first, 96)
			check("after the replacement")

			must(t, n.Stop())
			n.CacheDir = second
			n.SetFlags("--cache-dir", first)
			check("after the reordering")
		})
	}
}

// A lost disk's unsaved data is reported, and the node does not count as drained.
func TestUnsavedDataOnLostDisk(t *testing.T) {
	c, first, second := twoDiskNode(t, "")
	n := c.Nodes[0]
	w := newWriteTest(t, c, "--lazy-appends=log")
	w.refuse("log")
	w.ok(w.shell("echo line >>log"))
	must(t, n.Crash())
	lost := first
	if staged, _ := filepath.Glob(second + "/open/*"); len(staged) > 0 {
		lost = second
	}
	failDisk(t, lost)
	must(t, n.Start())
	c.Origin.SetFault(nil)
	waitFor(t, "the status names the file and the disk", func() bool {
		r, _ := n.Run("status")
		return strings.Contains(r.Stdout, `"log" was dropped`) && strings.Contains(r.Stdout, lost+" could not be opened")
	})
	if _, err := n.Run("drain"); err == nil || !strings.Contains(err.Error(), "cannot check for unsaved files") {
		t.Errorf("drain: %v", err)
	}
}

// A file that awaits its upload on a lost disk arrives from its second copy.
func TestDrainAfterLossOfPendingFile(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--min-free", "1Mi"}})
	n := c.Nodes[0]
	lost, second := addTwoDisks(t, n)
	must(t, c.WaitMembers(2))
	w := newWriteTest(t, c, peerDurability)
	resume := w.holdUploads()
	w.save(w.a+"f", "saved")
	if held, _ := filepath.Glob(second + "/pending/*/*.*.*"); len(held) > 0 {
		lost = second
	}
	failDisk(t, lost)
	resume()
	r, err := n.RunWithin(2*time.Minute, "drain")
	t.Log(r.Stderr)
	// The exit code depends on whether the kernel can still list the disk's directories, to check for other files.
	if !strings.Contains(r.Stderr, "have reached the origin") || w.stored("f") != "saved" {
		t.Errorf("drain: exit code %d, %v; the bucket has %q", r.Code, err, w.stored("f"))
	}
}

// A disk that is missing at boot leaves an empty directory on the boot disk.
func TestDrainWithUnmountedDisk(t *testing.T) {
	c, _, second := twoDiskNode(t, "")
	n := c.Nodes[0]
	must(t, n.Stop())
	must(t, unix.Unmount(second, unix.MNT_DETACH))
	must(t, n.Start())
	want := second + " is on a new disk, or its disk is not mounted"
	waitFor(t, "the status names the disk", func() bool {
		r, _ := n.Run("status")
		return strings.Contains(r.Stdout, want)
	})
	if _, err := n.Run("drain"); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("drain: %v", err)
	}
}

// No read tells this node that a disk has failed.
func TestSavesAvoidFailedDisk(t *testing.T) {
	c, first, second := twoDiskNode(t, "")
	w := newWriteTest(t, c)
	must(t, os.WriteFile(first+"/ballast", make([]byte, 8<<20), 0o600)) // so that the second disk is preferred
	failDisk(t, second)
	w.save(w.a+"f", "data")
	if got := w.stored("f"); got != "data" {
		t.Errorf("the bucket has %q", got)
	}
}

// A writable mount that cannot resume is reported, and its closed appends keep the node from being drained.
func TestDrainWithUnresumedMount(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, Keeper: true})
	n := c.Nodes[0]
	keys := filepath.Join(t.TempDir(), "credentials")
	text := "[default]\naws_access_key_id=" + c.Origin.AccessKey + "\naws_secret_access_key=" + c.Origin.SecretKey + "\n"
	must(t, os.WriteFile(keys, []byte(text), 0o600))
	w := newWriteTest(t, c, "--lazy-appends=log", "--credentials-file", keys)
	w.refuse("log")
	w.ok(w.shell("for i in $(seq 20); do echo line >>log; done"))
	must(t, n.Crash())
	c.Origin.SetFault(nil)
	must(t, os.Rename(keys, keys+".away"))
	must(t, n.Start())
	dir := strings.TrimSuffix(w.a, "/")
	for _, command := range []string{"status", "doctor"} {
		waitFor(t, command+" names the mount and the cause", func() bool {
			r, _ := n.Run(command)
			return strings.Contains(r.Stdout, dir) && strings.Contains(r.Stdout, keys)
		})
	}
	if _, err := n.Run("drain"); err == nil || !strings.Contains(err.Error(), "only copy") {
		t.Fatalf("drain: %v", err)
	}
	if _, err := n.Mount(bucketURI+"new", "--writable"); err == nil || !strings.Contains(err.Error(), "being drained") {
		t.Errorf("a new writable mount: %v", err)
	}
	must(t, os.Rename(keys+".away", keys))
	w.ok(w.shell("mkdir later && echo line >>later/log")) // waits for the mount to resume
	waitFor(t, "the drain succeeds", func() bool {
		r, _ := n.Run("drain")
		return strings.Contains(r.Stderr, "the node is stopping") // the only node cannot migrate its cache
	})
	if got := strings.Count(w.stored("log"), "line\n"); got != 20 {
		t.Errorf("the log has %d of 20 lines after the drain", got)
	}
}
