package e2e_test

import (
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A small file costs one request, and mounts share its cached copy. One that is overwritten after the listing
// is copied in its new version.
func TestGetSendsOneRequestPerSmallFile(t *testing.T) {
	const files, size, overwritten = 40, 20_000, "small/0007"
	c := start(t, cluster.Options{Nodes: 1})
	objects := put(t, c, "small/", files, size)
	replacement := dataset.Random{Seed: seed, Size: size + 1}
	objects[overwritten] = replacement
	var overwrite sync.Once
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpGet && r.Key == overwritten {
			overwrite.Do(func() {
				if _, err := c.Origin.Put(t.Context(), bucket, overwritten, replacement.Reader(), replacement.Size); err != nil {
					t.Error(err)
				}
			})
		}
		return nil
	})
	c.Origin.Reset()
	dir := t.TempDir()
	_, err := c.Nodes[0].Run("get", bucketURI+"small/", dir)
	must(t, err)
	others := func() origin.Requests {
		return c.Origin.Requests().Where(func(r origin.Request) bool { return r.Key != overwritten && !r.Hedge })
	}
	if heads := others().Of(origin.OpHead); len(heads) > 0 {
		t.Errorf("get sent %v", heads)
	}
	must(t, readAll(map[int]string{0: dir, 1: mountOn(t, c.Nodes[0], bucketURI+"small/")}, "small/", objects))
	if gets := others().Of(origin.OpGet); len(gets) != files-1 {
		t.Errorf("get and a mount sent %v, want %d requests", gets, files-1)
	}
}

// The cluster caches the listing of a get, so another node can repeat the copy while the origin fails.
func TestGetReusesTheListingOfAnotherNode(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Flags: []string{"--origin-timeout", "15s"}})
	objects := put(t, c, "tree/", 2, 100)
	for _, dir := range []string{"tree/a/", "tree/a/b/", "tree/c/"} {
		maps.Copy(objects, put(t, c, dir, 2, 100))
	}
	_, err := c.Nodes[0].Run("get", bucketURI+"tree", t.TempDir())
	must(t, err)
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpList {
			return &origin.Fault{Status: http.StatusServiceUnavailable}
		}
		return nil
	})
	for i, flag := range []string{"--allow-stale", "--consistency=ttl=1h"} {
		dir := t.TempDir()
		_, err = c.Nodes[1+i].Run("get", bucketURI+"tree", dir, flag)
		must(t, err)
		must(t, readAll(map[int]string{0: dir}, "tree/", objects))
	}
}

// A get that accepts cached listings still sees which files a writable mount on its node has replaced or deleted.
func TestGetWithCachedListingsSeesSaves(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 2}))
	get := func(dir string) {
		t.Helper()
		_, err := w.c.Nodes[0].Run("get", bucketURI+w.prefix, dir, "--consistency", "ttl=1h")
		w.ok(err)
	}
	w.ok(w.shell("mkdir -p d/e; printf v0 >d/e/f; printf other >d/g"))
	kept := t.TempDir()
	get(kept)
	for _, change := range []string{
		"printf v1 >d/e/f", "printf v0 >d/e/f", "printf v1 >d/e/f", "printf v2 >d/e/new; mv d/e/new d/e/f", "rm d/g",
	} {
		w.ok(w.shell(change))
		empty := t.TempDir()
		get(kept)
		get(empty)
		w.ok(w.shell(fmt.Sprintf("cmp d/e/f %s/d/e/f && diff -r d %s/d", kept, empty)))
		get(kept) // replaces the mount's own listings, which no get would reuse
	}
	w.c.Origin.Reset()
	get(kept)
	if lists := w.c.Origin.Requests().Of(origin.OpList); len(lists) > 0 {
		t.Errorf("without a change, get sent %v", lists)
	}
}

// A copy into a writable mount stores each file once, takes no leases, and reports a file that cannot be stored.
func TestGetIntoAWritableMount(t *testing.T) {
	const files = 5
	c := start(t, cluster.Options{Nodes: 1})
	w := newWriteTest(t, c)
	objects := put(t, c, "source/", files, 100)
	for range 2 {
		c.Origin.Reset()
		_, err := c.Nodes[0].Run("get", bucketURI+"source/", w.a)
		must(t, err)
		puts := c.Origin.Requests().Where(func(r origin.Request) bool { return r.Method == http.MethodPut && !r.Hedge })
		if len(puts) != files {
			t.Errorf("a copy of %d files sent %v", files, puts)
		}
		must(t, readAll(map[int]string{0: w.a}, "source/", objects))
	}
	large := put(t, c, "large/", 1, 65<<20) // a copy at the origin would leave a second version in a versioned bucket
	c.Origin.Reset()
	_, err := c.Nodes[0].Run("get", bucketURI+"large/", w.a+"large")
	must(t, err)
	for _, r := range c.Origin.Requests() {
		if r.Method == http.MethodPut && (r.Copy || strings.HasSuffix(r.Key, ".shardwell-part")) {
			t.Errorf("the copy of a large file sent %+v", r)
		}
	}
	must(t, readAll(map[int]string{0: w.a + "large"}, "large/", large))
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Method == http.MethodPut && r.Key == w.prefix+"refused/0001" {
			return &origin.Fault{Status: http.StatusForbidden}
		}
		return nil
	})
	if _, err := c.Nodes[0].Run("get", bucketURI+"source/", w.a+"refused"); err == nil {
		t.Error("get succeeded, although the origin refused a file")
	}
}
