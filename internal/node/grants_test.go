package node

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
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

// newRememberedTenants is like newTenants, with --strict-auth=false.
func newRememberedTenants(t *testing.T, files map[string][]byte, count int, change func(int, *config.Config)) *tenants {
	t.Helper()
	return newTenants(t, files, count, func(i int, cfg *config.Config) {
		cfg.StrictAuth = false
		if change != nil {
			change(i, cfg)
		}
	})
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

// SEMANTICS T3: Once the origin has allowed a read or prefetch of an object of up to 1 MiB, the nodes remember that
// permission for all mounts with the same credentials.
func TestSmallFilesAreAuthorizedOnce(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := samples("s", 200)
	w := newTenants(t, files, 3, func(i int, cfg *config.Config) { cfg.StrictAuth = i == 2 })
	w.user("alice", nil)
	dirs := []string{w.mount(t, 0, "alice", "s3://data/"), w.mount(t, 1, "alice", "s3://data/")}
	for node, dir := range dirs {
		got := w.epoch(t, dir, files)
		if got[objstore.OpHead] > len(files)/4 || (node > 0 && got[objstore.OpGet] > 0) {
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
	for node, want := range []bool{true, false} {
		if got := w.nodes[node].conditionsOf(w.nodes[node].mounts.All()[0]).Names.KeysRenewed; got != want {
			t.Errorf("node %d: KeysRenewed = %v", node, got)
		}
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
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := samples("s", 100)
	w := newRememberedTenants(t, files, 2, func(i int, cfg *config.Config) {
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
		return countRefused(dirs[1], files) > len(files)/2 // it may reuse the HEAD responses for the first files for an hour
	})
}

// countRefused returns how many of the files cannot be opened in dir for lack of permission.
func countRefused(dir string, files map[string][]byte) (refused int) {
	for name, data := range files {
		if errors.Is(readAll(dir, map[string][]byte{name: data}), syscall.EACCES) {
			refused++
		}
	}
	return refused
}

// Only the second node knows the tenant's endpoint. The first merely keeps grants for it.
func TestRefreshCoversEveryEndpoint(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := samples("s", 40)
	w := newRememberedTenants(t, nil, 2, nil)
	w.Guard = objstoretest.NewGuard("data", proxyTo(t, newOrigin(t, files)))
	own := httptest.NewServer(w.Guard)
	t.Cleanup(own.Close)
	w.user("alice", nil)
	dir := mountpoint(t)
	req := mount.Request{URI: "s3://data/", Dir: dir, Credentials: keysOf("alice"), Options: map[string]string{"endpoint": own.URL}}
	if _, err := w.nodes[1].Mount(t.Context(), req); err != nil {
		t.Fatal(err)
	}
	w.epoch(t, dir, files)
	w.user("alice", onlyList)
	if _, err := w.nodes[0].Refresh(t.Context(), "s3://data/", ""); err != nil {
		t.Fatal(err)
	}
	m := w.nodes[1].mounts.All()[0]
	for key := range files {
		page, _, err := m.Principal.Metadata(w.nodes[1].metadata).List(t.Context(), objstore.Query{Bucket: m.Bucket}, objstore.ListRequest{Prefix: key})
		if err != nil || w.nodes[1].grants.Has(t.Context(), m.Principal.Identity(), m.Bucket.Object(page.Objects[0])) {
			t.Errorf("%s still has a grant: %v", key, err)
		}
	}
	if refused := countRefused(dir, files); refused != len(files) {
		t.Errorf("%d of %d revoked files are refused", refused, len(files))
	}
}

// A snapshot manifest can name any key, and the origin then reports that the version is gone.
func TestMissingKeyCostsNeighborsNothing(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := samples("d/s", 100)
	w := newRememberedTenants(t, files, 1, func(_ int, cfg *config.Config) {
		cfg.Consistency = config.Consistency{Mode: config.ConsistencyImmutable}
	})
	w.user("alice", nil)
	dir := w.mount(t, 0, "alice", "s3://data/")
	w.epoch(t, dir, files)
	m := w.nodes[0].mounts.All()[0]
	for _, key := range []string{"d", "d/", "d/s", "d/s1"} {
		w.nodes[0].objects.Overwritten(m.Bucket.Object(objstore.Info{Key: key, ETag: "forged", Size: 1}))
	}
	stats := m.Session.Stats()
	before := stats.ListPages.Load() + stats.Heads.Load()
	w.epoch(t, dir, files)
	if lookups := stats.ListPages.Load() + stats.Heads.Load() - before; lookups > 3 { // a spot check
		t.Errorf("a warm epoch took %d lookups", lookups)
	}
}

// The small file is refused at an open, and the large one only at a read.
func TestOutageDoesNotUndoRefusal(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	for name, revoke := range map[string]func(*tenants){
		"deleted key":    func(w *tenants) { w.RemoveUser("alice") },
		"removed policy": func(w *tenants) { w.user("alice", onlyList) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			small := samples("s", 20)
			files := maps.Clone(small)
			files["large"] = randomBytes(2<<20, 1)
			proxies, useProxy := withProxies(t, 1)
			w := newRememberedTenants(t, files, 1, func(i int, cfg *config.Config) {
				useProxy(i, cfg)
				shortTimers(i, cfg)
				cfg.AuthTTL = config.Duration(time.Second)
				cfg.OutageAuthTTL = config.Duration(time.Hour)
				cfg.Prefetch = "random" // the large file stays uncached
			})
			w.user("alice", nil)
			dir := w.mount(t, 0, "alice", "s3://data/")
			w.epoch(t, dir, small)
			large, err := openFile(filepath.Join(dir, "large"))
			if err != nil {
				t.Fatal(err)
			}
			defer large.close()
			revoke(w)
			if _, err := syscall.Pread(large.fd, make([]byte, 1), 3<<19); err == nil {
				t.Fatal("the read of uncached data has succeeded")
			}
			time.Sleep(time.Second) // the authorizations expire
			denied(t, "before the outage", filepath.Join(dir, "s19"))
			proxies[0].down.Store(true)
			for _, name := range []string{"s19", "large"} {
				f, err := openFile(filepath.Join(dir, name))
				if err == nil {
					f.close()
					t.Errorf("%s can be opened again", name)
				}
			}
		})
	}
}

func TestRevokedSmallFilesAreRefusedByDefault(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := samples("d/s", 100)
	const ttl = time.Second
	w := newTenants(t, files, 2, func(_ int, cfg *config.Config) { cfg.AuthTTL = config.Duration(ttl) })
	w.user("alice", nil)
	dir := w.mount(t, 0, "alice", "s3://data/")
	w.epoch(t, dir, files)
	w.epoch(t, dir, files)
	isRevoked := func(key string) bool { return strings.HasSuffix(key, "7") }
	w.user("alice", func(_ objstore.Op, key string) bool { return !isRevoked(key) })
	time.Sleep(ttl)
	if refused := countRefused(dir, files); refused != 10 {
		t.Errorf("%d files are refused, want 10", refused)
	}
}
