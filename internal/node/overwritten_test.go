package node

import (
	"bytes"
	"errors"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/internal/objects"
)

// SEMANTICS F5: After a read fails with ESTALE, the next `open` of that file on the same node finds the current
// version, in every consistency mode. The whole cluster queries the origin for the new version only once.
func TestReopenAfterOverwrite(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	old, now := randomBytes(24<<20, 1), randomBytes(24<<20, 2)
	o := newOrigin(t, map[string][]byte{"d/k": old, "d/deleted": old})
	nodes := startCluster(t, o.URL(), 3, nil)
	var dirs []string
	opened := make(map[string][]mounted)
	for i, n := range nodes {
		dir := mountpoint(t)
		mustMount(t, n, "s3://data/d", dir, map[string]string{"consistency": []string{"ttl=1h", "immutable", "ttl=1h"}[i]})
		dirs = append(dirs, dir)
		for _, name := range []string{"k", "deleted"} {
			f, err := openFile(filepath.Join(dir, name))
			if err != nil {
				t.Fatal(err)
			}
			defer f.close()
			opened[name] = append(opened[name], f)
			if _, err := unix.Pread(f.fd, make([]byte, 1000), 0); err != nil {
				t.Fatal(err)
			}
		}
	}
	// The changes come one after the other, because a mount that sees one checks its other files again.
	reopen := func(name string, maxHeads int64, check func(node int, dir string)) {
		heads := o.Counter.Heads.Load()
		for i, dir := range dirs {
			if _, err := unix.Pread(opened[name][i].fd, make([]byte, 1000), 20<<20); err != unix.ESTALE {
				t.Fatalf("%s on node %d: %v", name, i, err)
			}
			check(i, dir)
		}
		if got := o.Counter.Heads.Load() - heads; got > maxHeads {
			t.Errorf("%d HEAD requests for %s, want at most %d", got, name, maxHeads)
		}
	}
	put(t, o, "d/k", now)
	reopen("k", 1, func(i int, dir string) {
		if err := readAll(dir, map[string][]byte{"k": now}); err != nil {
			t.Errorf("node %d: %v", i, err)
		}
		var got bytes.Buffer
		err := nodes[i].Read(t.Context(), objects.ReadRequest{URI: "s3://data/d/k"}, func(objects.Entry) error { return nil },
			func(p []byte) error { got.Write(p); return nil })
		if err != nil || !bytes.Equal(got.Bytes(), now) {
			t.Errorf("get on node %d: %d bytes, %v", i, got.Len(), err)
		}
	})
	if err := o.Delete("data", "d/deleted"); err != nil {
		t.Fatal(err)
	}
	reopen("deleted", 3, func(i int, dir string) {
		if _, err := openFile(filepath.Join(dir, "deleted")); !errors.Is(err, unix.ENOENT) {
			t.Errorf("node %d: open of a deleted object: %v", i, err)
		}
	})
}

// SEMANTICS F7: A program that opens an uncached file normally gets the current version, even if the mount's cached
// metadata still describes an older one.
func TestOpenAfterOverwrite(t *testing.T) {
	t.Parallel()
	needMounts(t)
	old := map[string][]byte{"deleted": {1}}
	now := make(map[string][]byte)
	for i, size := range []int{1, 5000, 256 << 10, 1 << 20} {
		old[strconv.Itoa(i)] = randomBytes(size, 1)
		now[strconv.Itoa(i)] = randomBytes(size+i%2*1000, 2)
	}
	for _, name := range []string{"large", "large.tar", "large.parquet", "large.safetensors"} {
		old[name] = randomBytes(1<<20+1, 1)
		now[name] = randomBytes(2<<20, 2)
	}
	o := newOrigin(t, old)
	dir := startCluster(t, o.URL(), 2, nil)[0].mountOn(t, "s3://data/")
	for name := range old {
		if err := unix.Stat(filepath.Join(dir, name), new(unix.Stat_t)); err != nil {
			t.Fatal(err)
		}
	}
	for name, data := range now {
		put(t, o, name, data)
	}
	if err := o.Delete("data", "deleted"); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Second) // large files are not checked earlier, and a kernel mount cannot use synctest
	if err := readAll(dir, now); err != nil {
		t.Error(err)
	}
	if _, err := openFile(filepath.Join(dir, "deleted")); !errors.Is(err, unix.ENOENT) {
		t.Errorf("open of a deleted object: %v", err)
	}
}

func TestOpeningManyFilesChecksFew(t *testing.T) {
	t.Parallel()
	needMounts(t)
	shard := randomBytes(2<<20, 1)
	files := make(map[string][]byte)
	for i := range 40 {
		files[strconv.Itoa(i)+".tar"] = shard
	}
	o := newOrigin(t, files)
	n := startCluster(t, o.URL(), 1, nil)[0]
	for _, consistency := range []string{"immutable", "ttl=1h"} {
		dir := mountpoint(t)
		mustMount(t, n, "s3://data/", dir, map[string]string{"consistency": consistency})
		for name := range files {
			if err := unix.Stat(filepath.Join(dir, name), new(unix.Stat_t)); err != nil {
				t.Fatal(err)
			}
		}
		if err := readAll(dir, map[string][]byte{"0.tar": shard}); err != nil { // as an earlier job has
			t.Fatal(err)
		}
		time.Sleep(time.Second) // see TestOpenAfterOverwrite
		fetched := &n.cache.Stats().FetchedBytes[cache.FromOrigin]
		before := fetched.Load()
		start := time.Now()
		for name := range files {
			f, err := openFile(filepath.Join(dir, name))
			if err != nil {
				t.Fatal(err)
			}
			defer f.close()
		}
		checks := 8 + int64(time.Since(start)/(5*time.Second))
		if consistency == "immutable" {
			checks = 0
		}
		if got := fetched.Load() - before; got > checks*n.geometry.BlockBytes {
			t.Errorf("%s: the opens fetched %d bytes, want at most %d blocks", consistency, got, checks)
		}
	}
}
