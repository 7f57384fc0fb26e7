package e2e_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	peerDurability = "--durability=peer"
	journalName    = ".shardwell-journal"
)

// wantNoDownloads checks that no file content was read from the origin since its last reset.
func (w writeTest) wantNoDownloads() {
	w.Helper()
	for _, r := range w.c.Origin.Requests() {
		if r.Op == origin.OpGet && !strings.HasSuffix(r.Key, journalName) {
			w.Errorf("origin request: %+v", r)
		}
	}
}

// holdUploads blocks all changes to the bucket, except those to the journal, until resume is called.
func (w writeTest) holdUploads() (resume func()) {
	release := make(chan struct{})
	w.faultWrites(func(int64, string) *origin.Fault { return &origin.Fault{Hang: release} })
	resume = sync.OnceFunc(func() { close(release) })
	w.Cleanup(resume)
	return resume
}

func (w writeTest) awaitMetric(n *cluster.Node, name string, want float64) {
	w.Helper()
	eventually(w.T, time.Minute, fmt.Sprint(name, " is ", want), func() (bool, string) {
		m, err := n.Metrics()
		return err == nil && m.Sum(name) == want, fmt.Sprint(m.Sum(name), err)
	})
}

// SEMANTICS D11: `shardwell sync` succeeds only when the origin has every change that was acknowledged before the
// command started. `shardwell drain` waits for the upload of the data that its node holds.
func TestSyncAndDrainWaitForUpload(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, CacheSize: "64Mi"})
	w := newWriteTest(t, c, peerDurability, "--allow-other")
	resume, content := w.holdUploads(), randomText(multipartBytes)
	w.save(w.a+"f", content)
	// Eviction must not touch data that awaits upload (Alluxio pull request 10206, JuiceFS issue 6161).
	objects := put(t, c, "other/", 10, 8<<20)
	w.ok(readAll(mount(t, c, bucketURI+"other"), "other/", objects))
	c.Origin.Reset()
	w.wantMounted("f", content)
	w.wantNoDownloads()
	w.awaitMetric(c.Nodes[1], "shardwell_upload_backlog_bytes", multipartBytes)

	// An unprivileged user cannot reach the test's directories, so it inherits what it needs.
	results := make(chan error)
	go func() {
		_, err := command(t, time.Minute, "sh", "-c",
			`cd "$1" && exec setpriv --reuid 65534 --regid 65534 --clear-groups /proc/self/fd/3 sync . 3<"$0"`, c.Tools.Shardwell, w.b)
		results <- err
	}()
	go func() {
		r, err := c.Nodes[0].Run("drain")
		if r.Code == 3 { // the other node's cache is full
			err = nil
		}
		results <- err
	}()
	eventually(t, time.Minute, "the status shows the drain and the backlog", func() (bool, string) {
		r, _ := c.Nodes[1].Run("status")
		return strings.Contains(r.Stdout, "draining") && strings.Contains(r.Stdout, "UPLOADING"), r.Stdout
	})
	select {
	case err := <-results:
		t.Fatalf("a command returned %v before the upload", err)
	default:
	}
	resume()
	for range 2 {
		w.ok(<-results)
		if w.stored("f") != content {
			t.Error("a command returned before the bucket had the file")
		}
	}
	w.awaitMetric(c.Nodes[1], "shardwell_staging_bytes", 0)
}

// The nodes have no credentials of their own, and all restart after the mounts are gone.
func TestUploadOutlastsMountsAndDaemons(t *testing.T) {
	const secret = "alice-secret-key-0123456789"
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--anonymous"}, Origin: origin.Options{Users: map[string]string{"alice": secret}}})
	must(t, c.Origin.SetPolicy(t.Context(), bucket, policy(statement("alice", "s3:*", bucket), statement("alice", "s3:*", bucket+"/*"))))
	flags := credentials(t, "alice", secret)
	w := newWriteTest(t, c, append(slices.Clone(flags), peerDurability)...)
	w.faultWrites(func(_ int64, key string) *origin.Fault {
		if key == "f" {
			return &origin.Fault{Status: 503}
		}
		return nil
	})
	content := randomText(1 << 20)
	w.save(w.a+"f", content)
	w.wantMounted("f", content)
	if _, err := c.Nodes[0].Mount(bucketURI+w.prefix, append(flags, "--writable")...); err == nil || !strings.Contains(err.Error(), "not uploaded yet") {
		t.Errorf("a mount with bucket durability would not see the file, but returned %v", err)
	}
	w.ok(errors.Join(c.Nodes[0].Umount(w.a), c.Nodes[1].Umount(w.b), c.Nodes[0].Kill(), c.Nodes[1].Kill()))
	c.Origin.SetFault(nil)
	w.ok(errors.Join(c.Nodes[0].Start(), c.Nodes[1].Start()))
	eventually(t, time.Minute, "the nodes upload and clean up", func() (bool, string) {
		left, err := filepath.Glob(c.Cage.Dir + "/*/cache/pending/*")
		return len(left) == 0 && w.stored("f") == content, fmt.Sprint(left, err)
	})
}

func TestDiscardStuckUpload(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true})
	w, n := newWriteTest(t, c, peerDurability), c.Nodes[0]
	w.save(w.a+"old", "good")
	w.sync()
	if _, err := n.Command("sync", "--discard", w.a); err == nil {
		t.Error("discarded an upload that is not stuck")
	}
	w.faultWrites(func(int64, string) *origin.Fault { return &origin.Fault{Status: 403} })
	w.save(w.a+"new", "denied")
	w.ok(os.Remove(w.a + "old"))
	w.awaitMetric(n, "shardwell_upload_stuck_prefixes", 1)
	if r, err := n.Run("status"); !strings.Contains(r.Stdout, "access denied") {
		t.Errorf("the status lacks the reason: %v\n%s", err, r.Stdout)
	}
	_, err := n.Command("sync", "--discard", w.b)
	w.ok(errors.Join(err, n.Crash(), n.Start()))
	c.Origin.SetFault(nil)
	w.fails(os.Remove(w.a+"old"), syscall.EIO)
	w = newWriteTest(t, c, peerDurability)
	w.save(w.a+"next", "saved")
	w.want("old", "good")
	w.want("new", absent)
}

// SEMANTICS D8: With peer durability, `close` and `fsync` return once a second node has a copy of the file, before the
// upload. Any change that has been reported as stored survives killed daemons, power cuts and the loss of one node. If
// no peer accepts a second copy, `close` and `fsync` wait until the origin has the data.
func TestPeerDurabilityWithoutPeer(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 1}), peerDurability)
	for _, content := range []string{"", "small", randomText(multipartBytes)} {
		w.save(w.a+"f", content)
		if w.stored("f") != content {
			t.Errorf("close returned before the bucket had %d bytes", len(content))
		}
	}
	n := w.c.Nodes[0]
	w.awaitMetric(n, "shardwell_durability_fallbacks_total", 2)
	_, umountErr := n.Run("umount", w.a)
	r, err := n.Run("mount", bucketURI+w.prefix, w.a, "--writable", peerDurability)
	if !strings.Contains(r.Stderr, "warning: using bucket durability") {
		t.Errorf("mount printed %q: %v, %v", r.Stderr, err, umountErr)
	}
}

// A walk may visit any number of files, but inodes that are in use count against --memory.
func TestWritableInodeBudget(t *testing.T) {
	const files = 7500
	shared := t.TempDir()
	name := func(i int) string { return fmt.Sprintf("/%d/%d", i/64, i) }
	for i := range files {
		must(t, errors.Join(os.MkdirAll(filepath.Dir(shared+name(i)), 0o755), os.WriteFile(shared+name(i), nil, 0o644)))
	}
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--origin-dir", shared, "--memory", "64Mi"}})
	dir := mountOn(t, c.Nodes[0], "file://"+shared, "--writable")
	for i := range files {
		_, err := os.Stat(dir + name(i))
		must(t, err)
	}
	for i := range files {
		f, err := os.OpenFile(dir+name(i), unix.O_PATH, 0)
		if errors.Is(err, syscall.ENFILE) {
			return
		}
		must(t, err)
		t.Cleanup(func() { f.Close() })
	}
	t.Error("the mount held all inodes")
}

// The writer has room for 22 MiB and its peer for 6 MiB.
func TestPeerDurabilityFullDisks(t *testing.T) {
	var dirs []string
	for _, size := range []string{"size=23m", "size=7m"} {
		dir := t.TempDir()
		must(t, unix.Mount("none", dir, "tmpfs", 0, size))
		t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
		dirs = append(dirs, dir)
	}
	c := start(t, cluster.Options{Flags: []string{"--min-free", "2Mi"}})
	for _, dir := range dirs {
		_, err := c.AddNode("--staging-dir", dir)
		must(t, err)
	}
	must(t, c.WaitMembers(len(dirs)))
	w, content := newWriteTest(t, c, peerDurability), randomText(4<<20)

	// Each file waits until the peer has freed the previous one.
	for i := range 8 {
		w.save(fmt.Sprint(w.a, i), content)
	}
	w.want("7", content)
	w.save(w.a+"f", content+content)
	if w.stored("f") != content+content {
		t.Error("close returned before the bucket had a file that the peer cannot hold")
	}

	w.faultWrites(func(int64, string) *origin.Fault { return &origin.Fault{Status: 403} })
	w.save(w.a+"pending", content)
	f := w.create(w.a+"f", "")
	_, err := f.WriteString(strings.Repeat(content, 5))
	w.fails(err, syscall.ENOSPC)
	w.fails(f.Close(), syscall.EIO)
	c.Origin.SetFault(nil)
	w.want("pending", content)
	w.want("f", content+content)
}

// The writer, which is also the leader, freezes with a request in flight and resumes after another
// node has taken over and the job has moved on.
func TestFrozenLeader(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3})
	w, content := newWriteTest(t, c, peerDurability), randomText(multipartBytes)
	reached, release := make(chan struct{}), make(chan struct{})
	var held atomic.Bool
	w.faultWrites(func(_ int64, key string) *origin.Fault {
		if key != "latest" || held.Swap(true) {
			return nil
		}
		close(reached)
		return &origin.Fault{Hang: release}
	})
	w.save(w.a+"latest", "0")
	w.save(w.a+"1.tmp", content)
	w.ok(os.Rename(w.a+"1.tmp", w.a+"1"))
	w.save(w.a+"latest", "1")
	<-reached
	w.ok(c.Nodes[0].Proc.Signal(syscall.SIGSTOP))
	resume := sync.OnceFunc(func() { close(release); w.ok(c.Nodes[0].Proc.Signal(syscall.SIGCONT)) })
	defer resume()

	w.ok(os.Rename(w.b+"1", w.b+"2"))
	w.save(w.b+"latest", "2")
	w.sync()
	if w.stored("2") != content {
		t.Error("the bucket lacks the file of the frozen node")
	}
	resume()
	w.save(w.a+"next", "saved")
	for name, content := range map[string]string{"next": "saved", "latest": "2", "2": content, "1": absent, "1.tmp": absent} {
		w.want(name, content)
	}
	for _, n := range c.Nodes {
		w.awaitMetric(n, "shardwell_staging_bytes", 0)
	}
}

// Open files follow a directory rename and outlast an upgrade while nothing is uploaded.
func TestUpgradeWithPendingChanges(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true})
	w := newWriteTest(t, c, peerDurability)
	resume := w.holdUploads()
	// The descriptors belong to a child; see TestWritableRestart.
	writer := exec.CommandContext(t.Context(), "python3", "-c", `import os, sys
os.chdir(sys.argv[1]); os.mkdir("tmp")
with open("tmp/data", "wb") as f: f.write(b"x" * 3000000)
reader, log = os.open("tmp/data", os.O_RDONLY), os.open("tmp/log", os.O_WRONLY|os.O_CREAT)
os.write(log, b"before"); os.fsync(log); os.rename("tmp", "1")
print(flush=True); sys.stdin.read()
os.write(log, b" after"); os.close(log)
assert os.read(reader, 4000000) == b"x" * 3000000 and os.listdir() == ["1"]`, w.a)
	writer.Stderr = t.Output()
	proceed, inErr := writer.StdinPipe()
	ready, outErr := writer.StdoutPipe()
	w.ok(errors.Join(inErr, outErr, writer.Start()))
	_, err := ready.Read(make([]byte, 1))
	w.ok(err)
	for _, n := range slices.Backward(c.Nodes) { // the writer last, so that it knows its peer
		w.ok(n.Proc.Signal(syscall.SIGTERM))
		_, err := n.Proc.Wait(time.Minute)
		w.ok(errors.Join(err, n.Start(), c.WaitMembers(len(c.Nodes))))
	}
	w.ok(errors.Join(proceed.Close(), writer.Wait()))
	resume()
	w.want("1/log", "before after")
	w.want("1/data", strings.Repeat("x", 3000000))
	w.want("tmp/data", absent)
}

// Ranks publish one file by rename, as the caches of compilers do.
func TestLastRenameWins(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2})
	w := newWriteTest(t, c, peerDurability)
	other := newWriteTest(t, c, peerDurability)
	for range 4 {
		mounts := []string{w.a, w.b, other.a, other.b}
		for rank, mount := range mounts {
			w.save(fmt.Sprint(mount, rank), "kernel")
		}
		results := make(chan error, len(mounts))
		for rank, mount := range mounts {
			go func() { results <- syscall.Rename(fmt.Sprint(mount, rank), mount+"published") }()
		}
		for range mounts {
			w.ok(<-results)
		}
	}
	w.want("published", "kernel")
}
