package node

import (
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore"
)

// samples returns small files of one to four blocks.
func samples(prefix string, count int) map[string][]byte {
	files := make(map[string][]byte)
	for i := range count {
		data := fmt.Sprintf("%20s%4d", prefix, i)
		if i%25 == 0 {
			data = strings.Repeat(data, 40_000)
		}
		files[fmt.Sprint(prefix, i)] = []byte(data)
	}
	return files
}

// epoch reads files, and returns the origin's requests by kind since the last call. It omits denied requests,
// because a spot check can draw a forbidden file, and a denied HEAD is followed by a GET of one byte.
func (w *tenants) epoch(t *testing.T, dir string, files map[string][]byte) (counts [objstore.NumOps]int) {
	t.Helper()
	if err := readAll(dir, files); err != nil {
		t.Fatal(err)
	}
	for _, r := range w.Requests() {
		if r.Status != http.StatusForbidden {
			counts[r.Op]++
		}
	}
	return counts
}

// SEMANTICS T3: Asking the origin for permission at every `open` would make small objects (up to 1 MiB) slow to read.
// Once the origin has allowed a read or prefetch of a small object, the nodes therefore remember that permission for
// all mounts with the same credentials.
func TestSmallFilesAreAuthorizedOnce(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := samples("s", 200)
	w := newTenants(t, files, 3, func(i int, cfg *config.Config) { cfg.StrictAuth = i == 2 })
	w.user("alice", nil)
	dirs := []string{w.mount(t, 0, "alice", "s3://data/"), w.mount(t, 1, "alice", "s3://data/")}
	for node, dir := range dirs {
		got := w.epoch(t, dir, files)
		if got[objstore.OpHead] > len(files)/4 || node > 0 && got[objstore.OpGet] > 0 {
			t.Errorf("node %d: GET, HEAD and LIST requests = %v for %d files", node, got, len(files))
		}
		session := w.nodes[node].mounts.All()[0].Session
		for op, want := range got {
			// The origin also sees a few requests of the node itself.
			if n := int(session.Requests().OriginRequests[op].Load()); n > want || n < want-3 {
				t.Errorf("node %d: the mount has counted %d of %d %v requests", node, n, want, objstore.Op(op))
			}
		}
	}
	if got := w.epoch(t, w.mount(t, 2, "alice", "s3://data/"), files); got[objstore.OpHead] < len(files)/2 {
		t.Errorf("with --strict-auth: GET, HEAD and LIST requests = %v for %d files", got, len(files))
	}

	// Other keys need their own permission, although the kernel has the pages.
	allButOne := func(_ objstore.Op, name string) bool { return name != "s7" }
	delete(files, "s7")
	w.user("bob", allButOne)
	if _, err := w.nodes[0].Mount(t.Context(), mount.Request{URI: "s3://data/", Dir: dirs[0], Credentials: keysOf("bob")}); err != nil {
		t.Fatal(err)
	}
	if got := w.epoch(t, dirs[0], files); got[objstore.OpHead] < len(files) || got[objstore.OpGet] > 0 {
		t.Errorf("new keys: GET, HEAD and LIST requests = %v for %d files", got, len(files))
	}
	denied(t, "new keys", filepath.Join(dirs[0], "s7"))

	w.user("alice", allButOne)
	if _, err := w.nodes[2].Refresh(t.Context(), "s3://data/", ""); err != nil {
		t.Fatal(err)
	}
	w.epoch(t, dirs[1], files)
	denied(t, "after a refresh", filepath.Join(dirs[1], "s7"))
}

// The second node makes no spot check of its own in time, and learns of the revocation from the first.
func TestSpotCheckRevokesGrantsOnAllNodes(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := samples("s", 100)
	w := newTenants(t, files, 2, func(i int, cfg *config.Config) {
		if i == 0 {
			cfg.AuthTTL = config.Duration(time.Second)
		}
	})
	w.user("alice", nil)
	dirs := []string{w.mount(t, 0, "alice", "s3://data/"), w.mount(t, 1, "alice", "s3://data/")}
	for _, dir := range dirs {
		w.epoch(t, dir, files)
	}
	w.user("alice", onlyList)
	until(t, "the first node refuses a file", func() bool { return errors.Is(readAll(dirs[0], files), syscall.EACCES) })
	until(t, "the second node refuses most files", func() bool {
		refused := 0
		for name, data := range files {
			if errors.Is(readAll(dirs[1], map[string][]byte{name: data}), syscall.EACCES) {
				refused++
			}
		}
		return refused > len(files)/2 // it may reuse the HEAD responses for the first files for an hour
	})
}
