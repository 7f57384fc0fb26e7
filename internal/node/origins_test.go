package node

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore/hf/hftest"
)

// SEMANTICS H1: An `hf://` mount shows one commit for its whole lifetime.
func TestHubMount(t *testing.T) {
	needMounts(t)
	hub := hftest.New(t, hftest.Config{Repo: "datasets/org/data", Token: "secret", PageSize: 2, Wrap: delayHedges})
	t.Setenv("HF_ENDPOINT", hub.URL)
	t.Setenv("HF_TOKEN", "secret")
	old := map[string][]byte{"a": randomBytes(3<<20, 1), "train/b": randomBytes(5000, 2), "train/c": randomBytes(5000, 3)}
	hub.Commit(old)
	const uri = "hf://datasets/org/data"
	nodes := startCluster(t, "http://unused.invalid", 2, nil)
	dirs := []string{nodes[0].mountOn(t, uri), nodes[1].mountOn(t, uri)}

	current := map[string][]byte{"a": []byte("new")}
	hub.Commit(current)
	if _, err := nodes[0].Refresh(t.Context(), uri, ""); err != nil {
		t.Fatal(err)
	}
	if reply, err := nodes[0].Mount(t.Context(), mount.Request{URI: uri, Dir: dirs[0]}); err != nil || !reply.Existing {
		t.Errorf("repeated mount: %+v, %v", reply, err)
	}
	everyNodeReads(t, dirs, old)
	if got, want := hub.CDNBytes.Load(), sizeOf(old); got != want {
		t.Errorf("the CDN sent %d bytes, want %d", got, want)
	}
	everyNodeReads(t, []string{nodes[1].mountOn(t, uri)}, current)

	latest := map[string][]byte{"a": []byte("newer")}
	hub.Commit(latest) // the cached revision has not expired
	everyNodeReads(t, []string{nodes[1].mountWith(t, uri, map[string]string{"consistency": "open"})}, latest)
}

// SEMANTICS H2: If an S3 server sends no ETags, or always the same ETag, reads never mix versions, provided that each
// overwrite advances Last-Modified by two seconds or more.
func TestConstantETag(t *testing.T) {
	needMounts(t)
	versions := [][]byte{randomBytes(8<<20, 1), randomBytes(8<<20, 2)}
	var current atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/data/f" {
			fmt.Fprint(w, "<ListBucketResult/>")
			return
		}
		v := current.Load()
		w.Header().Set("ETag", `"9e107d9d372bb6826bd81d3542a419d6"`)
		http.ServeContent(w, r, "", time.Unix(1e9+2*v, 0), bytes.NewReader(versions[v]))
	}))
	t.Cleanup(server.Close)
	n := start(t, testConfig(t, server.URL))
	dir := n.mountOn(t, "s3://data/")
	f, err := openFile(filepath.Join(dir, "f"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.close()
	if _, err := unix.Pread(f.fd, make([]byte, 100), 4<<20); err != nil {
		t.Fatal(err)
	}
	current.Store(1)
	if got, err := f.readAll(); err == nil && !bytes.Equal(got, versions[0]) {
		t.Error("an open file returned data of the new version")
	}
	if _, err := n.Refresh(t.Context(), "s3://data/", ""); err != nil {
		t.Fatal(err)
	}
	everyNodeReads(t, []string{dir}, map[string][]byte{"f": versions[1]})
}
