package node

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// List permission reveals neither the content of a cached object nor how much of it is cached.
func TestListPermissionLeaksNothing(t *testing.T) {
	t.Parallel()
	needMounts(t)
	data := randomBytes(150_000, 1)
	w := newTenants(t, map[string][]byte{"d/x.tar": data}, 2, func(_ int, cfg *config.Config) {
		cfg.PrefetchShards = 2
	})
	w.user("alice", nil)
	w.user("carol", onlyList)
	for node := range w.nodes {
		alices := w.mount(t, node, "alice", "s3://data/")
		if err := readAll(alices, map[string][]byte{"d/x.tar": data}); err != nil {
			t.Fatal(err)
		}
		carols := w.mount(t, node, "carol", "s3://data/")
		if got, err := namesIn(filepath.Join(carols, "d")); err != nil || len(got) != 1 {
			t.Fatalf("carol, who may list, sees %q, %v", got, err)
		}
		givePlan(t, carols, "d/x.tar")
		denied(t, "carol", filepath.Join(carols, "d/x.tar"))
		buf := make([]byte, 256)
		for _, attr := range []string{"user.shardwell.cached", "user.shardwell.cached_bytes"} {
			if n, err := unix.Getxattr(filepath.Join(carols, "d/x.tar"), attr, buf); !errors.Is(err, syscall.EACCES) {
				t.Errorf("carol reads %s: %q, %v", attr, buf[:max(0, n)], err)
			}
		}
	}
	if got := w.nodes[0].cache.Stats().AccessRetries.Load(); got != 0 {
		t.Errorf("%d fetches used carol's credentials", got)
	}
}

// A tenant that may write a volume's journal can name any object under its prefix in it.
func TestForgedJournalDoesNotReadCache(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := map[string][]byte{"secret": randomBytes(1000, 1)}
	w := newTenants(t, files, 1, nil)
	w.user("alice", nil)
	w.user("mallory", func(_ objstore.Op, name string) bool { return name != "secret" })
	if err := readAll(w.mount(t, 0, "alice", "s3://data/"), files); err != nil {
		t.Fatal(err)
	}
	n, dir := w.nodes[0], mountpoint(t)
	_, err := n.Mount(t.Context(), mount.Request{URI: "s3://data/", Dir: dir, Credentials: keysOf("mallory"),
		Options: map[string]string{"writable": "true", "durability": "peer"}})
	if err != nil {
		t.Fatal(err)
	}
	m, _ := n.mounts.Lookup(dir)
	listing, _, listErr := m.Principal.Metadata(n.metadata).List(t.Context(), objstore.Query{Bucket: m.Bucket}, objstore.ListRequest{Prefix: "s"})
	writer, err := n.origins.Writer(m.Bucket, m.Principal.Identity())
	err = errors.Join(listErr, err)
	if err != nil {
		t.Fatal(err)
	}
	secret := listing.Objects[0]
	forged := journal.State{Generation: m.Generation, Revision: 100, Ops: []journal.Op{
		{Kind: journal.Copy, ID: "forged", Key: "mine", From: secret.Key, FromVersion: secret.ETag, Size: secret.Size}}}
	_, version, err := writer.Load(t.Context(), objstore.JournalName, "", 1<<20)
	if err == nil {
		_, err = writer.Swap(t.Context(), objstore.JournalName, forged.Encode(journal.Config{}), version)
	}
	if err != nil {
		t.Fatal(err)
	}
	time.Sleep(journal.ReadLease) // the node may answer from its copy of the journal for so long
	if err := readAll(dir, map[string][]byte{"mine": files["secret"]}); !errors.Is(err, syscall.EACCES) {
		t.Errorf("read the forged copy: %v, want EACCES", err)
	}
}

func givePlan(t *testing.T, dir string, names ...string) {
	t.Helper()
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if err := (fuse.Plan{Names: names}).Submit(fd); err != nil {
		t.Fatal(err)
	}
}

// The node's identity reads manifest entries without authorizing them, so the fetch must fail.
func TestFalseSizeIsNotCached(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	if err := os.WriteFile(filepath.Join(root, "key"), []byte("data"), 0o600); err != nil {
		t.Fatal(err)
	}
	url := newOrigin(t, map[string][]byte{"key": []byte("data")}).URL()
	n := startCluster(t, url, 1, func(_ int, cfg *config.Config) { cfg.OriginDirs = []string{root} })[0]
	for _, b := range []objstore.Bucket{{Origin: url, Name: "data"}, {Origin: "file://" + root}} {
		info, _, err := n.metadata.Head(t.Context(), chunk.Access{Identity: chunk.NodeIdentity}, objstore.Query{Bucket: b}, "key")
		if err != nil {
			t.Fatal(err)
		}
		for size, want := range map[int64]error{3: objstore.ErrChanged, 4: nil} {
			info.Size = size
			if err := n.store.Fetch(t.Context(), b.Object(info), 0, evict.Arrival{}, chunk.NodeIdentity); !errors.Is(err, want) {
				t.Errorf("%s, size %d: error = %v, want %v", b.Origin, size, err, want)
			}
		}
	}
}
