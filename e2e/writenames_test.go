package e2e_test

import (
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

func (w writeTest) saveMany(dir string, count int) {
	w.Helper()
	w.ok(os.MkdirAll(w.a+dir, 0o755))
	for i := range count {
		w.save(fmt.Sprint(w.a, dir, "/", i), fmt.Sprint("content ", i))
	}
	w.sync()
}

// SEMANTICS D5: If `shardwell-keeper` is running, open files and their locks survive a kill, restart or upgrade of
// the daemon. Calls in progress, including a directory rename, block until the next daemon completes them.
func TestDirectoryRenameSurvivesKill(t *testing.T) {
	const files = 12
	c := start(t, cluster.Options{Nodes: 1, Keeper: true})
	w := newWriteTest(t, c)
	rng := rand.New(rand.NewPCG(seed, 0))
	w.saveMany("0/sub", files)
	w.save(w.a+"other", "unrelated")
	reader, err := os.Open(w.a + "0/sub/3")
	w.ok(err)
	defer reader.Close()
	// The kill falls among the copies, among the deletions, and at the last marker.
	for i, nth := range []int64{2 + rng.Int64N(files-1), files + 4 + rng.Int64N(files-1), 2*files + 4} {
		from, to := fmt.Sprint(i), fmt.Sprint(i+1)
		reached := make(chan struct{})
		w.faultWrites(func(n int64, _ string) *origin.Fault {
			if n != nth {
				return nil
			}
			close(reached)
			return &origin.Fault{Hang: t.Context().Done()}
		})
		result := make(chan error, 1)
		go func() { result <- w.shell(fmt.Sprintf("mv %s %s", from, to)) }()
		select {
		case <-reached:
		case err := <-result:
			t.Fatalf("mv returned %v before write request %d", err, nth)
		}
		w.wantMounted("other", "unrelated")
		w.ok(c.Nodes[0].Crash())
		w.ok(c.Nodes[0].Start())
		w.ok(<-result)
		for f := range files {
			w.want(fmt.Sprint(to, "/sub/", f), fmt.Sprint("content ", f))
		}
		w.ok(w.shell(fmt.Sprintf(`[ "$(echo * %[1]s/*)" = "%[1]s other %[1]s/sub" ]`, to)))
	}
	data := make([]byte, len("content 3"))
	_, err = reader.ReadAt(data, 0)
	if string(data) != "content 3" {
		t.Errorf("an open file reads %q, %v", data, err)
	}
}

func TestJournaledRenameSurvivesKill(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true})
	w := newWriteTest(t, c, peerDurability)
	w.saveMany("6.tmp", 3)
	reached, release := make(chan struct{}), make(chan struct{})
	signal := sync.OnceFunc(func() { close(reached) })
	w.failStores(func() *origin.Fault {
		signal()
		return &origin.Fault{Hang: release}
	})
	result := make(chan error, 1)
	go func() { result <- w.shell("mv 6.tmp 6") }()
	<-reached
	w.ok(c.Nodes[0].Crash())
	close(release)
	w.ok(c.Nodes[0].Start())
	w.ok(<-result)
	for i := range 3 {
		w.want(fmt.Sprint("6/", i), fmt.Sprint("content ", i))
	}
	w.ok(w.shell(`[ "$(echo * 6/*)" = "6 6/0 6/1 6/2" ]`))
}

func TestWritableRoundTrips(t *testing.T) {
	const files, dir = 40, "a/b/c/d/e"
	c := start(t, cluster.Options{Nodes: 2})
	w := newWriteTest(t, c)
	w.saveMany(dir, files)
	count := func(what string, perFile int, run func()) {
		c.Origin.Reset()
		run()
		if requests := c.Origin.Requests(); len(requests) >= (perFile+1)*files {
			t.Errorf("%s of %d files: %v", what, files, requests)
		}
	}
	count("opens", 1, func() {
		for i := range files {
			_, err := os.ReadFile(fmt.Sprint(w.a, dir, "/", i))
			w.ok(err)
		}
	})
	count("first opens", 1, func() { w.ok(w.shell("for i in $(seq 39 -1 0); do cat " + w.b + dir + "/$i; done")) })
	// Three requests take, use and release the lease that gives each deletion one winner.
	count("removal", 4, func() { w.ok(w.shell("rm -rf " + w.b + dir)) })
	_, err := os.Stat(w.a + dir)
	w.fails(err, syscall.ENOENT)

	// An open listing answers only for unlink, and only once.
	w.saveMany("listed", 2)
	listing, err := os.Open(w.b + "listed")
	w.ok(err)
	defer listing.Close()
	_, err = listing.Readdirnames(0)
	w.ok(err)
	w.ok(os.Remove(w.a + "listed/0"))
	w.wantMounted("listed/0", absent)
	w.ok(syscall.Unlink(w.b + "listed/1"))
	w.fails(syscall.Unlink(w.b+"listed/1"), syscall.ENOENT)
}

func TestDirectoryRenameCopiesMarkersLast(t *testing.T) {
	const files = 30
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 1}))
	w.saveMany("tmp", files)
	w.save(w.a+"tmp/-done", "")
	var mu sync.Mutex
	var order []string
	together := make(chan struct{})
	w.faultWrites(func(n int64, key string) *origin.Fault {
		mu.Lock()
		defer mu.Unlock()
		order = append(order, key)
		if n == files/2 {
			close(together)
		}
		return &origin.Fault{Hang: together} // sequential copies would never get here
	})
	w.ok(w.shell("mv tmp final"))
	mu.Lock()
	defer mu.Unlock()
	if order[files] != "final/-done" || order[files+2] != "tmp/-done" {
		t.Errorf("changes: %q", order)
	}
}

func TestRestoreThroughWritableMount(t *testing.T) {
	const shards, size = 8, 300 << 10
	c := start(t, cluster.Options{Nodes: 1, Keeper: true})
	n := c.Nodes[0]
	w := newWriteTest(t, c)
	shard := func(i int) string { return fmt.Sprintf("shard-%d", i) }
	for i := range shards {
		content := strings.NewReader(randomText(size + i))
		_, err := w.s3.PutObject(t.Context(), bucket, w.prefix+shard(i), content, content.Size(), minio.PutObjectOptions{})
		w.ok(err)
	}
	c.Origin.Reset()
	w.ok(w.shell("python3 -c 'for i in range(4): open(f\"shard-{i}\", \"rb\").read()'"))
	eventually(t, time.Minute, "the next shard is prefetched", func() (bool, string) {
		return c.Origin.Requests().PerKey()[w.prefix+shard(4)] > 0, c.Origin.Requests().String()
	})

	var reader *os.File
	eventually(t, time.Minute, "a cached file has passthrough", func() (bool, string) {
		before, err := n.Status()
		w.ok(err)
		reader, err = os.Open(w.a + shard(0))
		w.ok(err)
		after, err := n.Status()
		w.ok(err)
		used := after.Bytes.PassthroughOpens > before.Bytes.PassthroughOpens
		if !used {
			w.ok(reader.Close())
		}
		return used, fmt.Sprint(after.Bytes)
	})
	defer reader.Close()
	w.ok(n.Crash())
	w.ok(n.Start())
	w.ok(w.shell("chmod 700 shard-0 && printf more >>shard-0 && [ -x shard-0 ]"))
	w.want(shard(0), randomText(size)+"more")
	data, err := io.ReadAll(reader)
	if string(data) != randomText(size) {
		t.Errorf("the passthrough reader got %d bytes, %v; want the old version", len(data), err)
	}

	// The mount has now written the file, so its readers follow changes.
	follower, err := os.Open(w.a + shard(0))
	w.ok(err)
	defer follower.Close()
	w.ok(w.shell("printf again >>shard-0"))
	data, err = io.ReadAll(follower)
	if string(data) != randomText(size)+"moreagain" {
		t.Errorf("the second reader got %d bytes, %v; want the new version", len(data), err)
	}
}

// With peer durability, removing a tree takes few origin requests and outlasts a kill of the daemon.
func TestBatchedRemoval(t *testing.T) {
	const files, killAt = 120, 80
	c := start(t, cluster.Options{Nodes: 2, Keeper: true})
	w := newWriteTest(t, c, peerDurability)
	w.saveMany("old", files)
	listing, err := os.Open(w.a + "old")
	w.ok(err)
	defer listing.Close()
	names, err := listing.Readdirnames(0)
	w.ok(err)
	resume := w.holdUploads()
	c.Origin.Reset()
	for _, name := range names[:killAt] {
		w.ok(syscall.Unlinkat(int(listing.Fd()), name))
	}
	requests := c.Origin.Requests()
	w.ok(c.Nodes[0].Crash())
	w.ok(c.Nodes[0].Start())
	if len(requests) >= 2*killAt {
		t.Errorf("deleting %d files: %v", killAt, requests)
	}
	again := names[killAt-1]
	w.wantMounted("old/"+again, absent)
	w.save(w.b+"old/"+again, "content "+again)
	resume()
	w.want("old/"+again, "content "+again)
	w.want("old/"+names[killAt-2], absent)
	w.ok(w.shell("rm -rf old"))
	for _, name := range names[killAt:] {
		w.wantMounted("old/"+name, absent)
	}
	w.want("old/"+again, absent)
}
