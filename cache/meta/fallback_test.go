package meta

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

var allowStale = objstore.Query{Bucket: bucket, MaxAge: time.Minute, AllowStale: true}

// detectionTime is how long the first caller waits before a stopped origin is down.
const detectionTime = 2 * time.Second

var stopped sync.Map // of *objstoretest.Mem

func isStopped(origin *objstoretest.Mem) bool {
	_, ok := stopped.Load(origin)
	return ok
}

// stopOrigin blocks all metadata requests until the returned function is called.
func stopOrigin(origin *objstoretest.Mem) (resume func()) {
	heads := origin.Hold(objstore.OpHead)
	lists := origin.Hold(objstore.OpList)
	stopped.Store(origin, true)
	return func() {
		stopped.Delete(origin)
		heads.Open()
		lists.Open()
	}
}

func wantHead(t *testing.T, c *Cache, q objstore.Query, key string, want error) {
	t.Helper()
	if info, _, err := c.Head(t.Context(), asNode, q, key); !errors.Is(err, want) || (err == nil && info.Key != key) {
		t.Errorf("Head(%q) = %v, %v; want error %v", key, info, err, want)
	}
}

// wantList checks the number of entries in a whole listing; -1 means an error.
func wantList(t *testing.T, c *Cache, prefix, delimiter string, want int) {
	t.Helper()
	got := 0
	for req := (objstore.ListRequest{Prefix: prefix, Delimiter: delimiter}); ; {
		page, _, err := c.List(t.Context(), asNode, allowStale, req)
		got += len(page.Objects) + len(page.Prefixes)
		if err != nil {
			got = -1
		}
		req.Token = page.Next
		if req.Token == "" {
			break
		}
	}
	if got != want {
		t.Errorf("List(%q, %q) has %d entries, want %d", prefix, delimiter, got, want)
	}
}

func pinned(t *testing.T, prefix string, n int) func(*Config) {
	return pinnedAs(t, manifest.Header{Origin: bucket.Origin, Bucket: bucket.Name}, prefix, n)
}

func pinnedAs(t *testing.T, header manifest.Header, prefix string, n int) func(*Config) {
	var buf bytes.Buffer
	header.Prefixes = []string{prefix}
	header.Created = time.Now()
	err := manifest.Write(&buf, header, func(yield func(objstore.Info, error) bool) {
		for i := range n {
			if !yield(objstore.Info{Key: fmt.Sprintf("%s%04d", prefix, i), ETag: "e"}, nil) {
				return
			}
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	m, err := manifest.Open(t.Context(), manifest.FromReaderAt(bytes.NewReader(buf.Bytes())), int64(buf.Len()))
	if err != nil {
		t.Fatal(err)
	}
	return func(c *Config) {
		c.Pinned = func(context.Context, objstore.Bucket) []*manifest.Reader { return []*manifest.Reader{m} }
	}
}

func TestPinnedManifestServesOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, pinned(t, "a/b/", 2500))
		defer c.Close()
		time.Sleep(time.Hour)
		wantHead(t, c, allowStale, "a/b/0000", objstore.ErrNotExist) // the origin takes precedence
		time.Sleep(time.Hour)
		resume := stopOrigin(origin)
		start := time.Now()
		wantHead(t, c, allowStale, "a/b/0001", nil)
		wantList(t, c, "a/b/", "/", 2500)
		page, age, err := c.List(t.Context(), asNode, allowStale, objstore.ListRequest{Prefix: "a/", Limit: 1})
		if len(page.Objects) != 1 || age < 2*time.Hour {
			t.Errorf("probe of a parent directory = %v, %v, %v", page, age, err)
		}
		if took := time.Since(start); took != detectionTime {
			t.Errorf("requests took %v in total, want %v", took, detectionTime)
		}

		wantHead(t, c, allowStale, "a/b/0000", objstore.ErrUnavailable) // deleted after the manifest was made
		wantHead(t, c, allowStale, "a/other", objstore.ErrUnavailable)
		start = time.Now()
		wantHead(t, c, allowStale, "a/b/none", objstore.ErrUnavailable)
		if took := time.Since(start); took != 0 {
			t.Errorf("a name that the manifest lacks took %v in a long outage", took)
		}
		wantList(t, c, "a/", "/", -1) // must not be silently incomplete
		strict := allowStale
		strict.AllowStale = false
		wantHead(t, c, strict, "a/b/0001", objstore.ErrUnavailable)
		if _, _, err := c.Head(t.Context(), chunk.Access{Identity: "tenant"}, allowStale, "a/b/0001"); err == nil {
			t.Error("a tenant read the node's manifest")
		}

		wantHead(t, c, allowStale, "a/b/0002", nil)
		resume()
		synctest.Wait()
		wantHead(t, c, allowStale, "a/b/0003", objstore.ErrNotExist)
	})
}

func TestSlowOriginIsWaitedFor(t *testing.T) {
	delays := []time.Duration{detectionTime + time.Millisecond, 15 * time.Second, DefaultTimeout - time.Second}
	for _, delay := range delays {
		synctest.Test(t, func(t *testing.T) {
			c, origin := newCache(t, func(c *Config) { c.OriginState = nil })
			defer c.Close()
			origin.Put("d/a", nil)
			wantList(t, c, "d/", "/", 1)
			origin.Put("d/b", nil)
			time.Sleep(time.Hour)
			time.AfterFunc(delay, stopOrigin(origin))
			wantHead(t, c, allowStale, "d/b", nil)
			time.AfterFunc(delay, stopOrigin(origin))
			wantList(t, c, "d/", "/", 2)
		})
	}
}

type memState map[string][]byte

func (m memState) ReadState(name string, _ int64) ([]byte, error) { return m[name], nil }
func (m memState) WriteState(name string, b []byte) error         { m[name] = b; return nil }

func TestSavedResponsesServeOutageAfterRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		state := memState{}
		persist := func(c *Config) { c.State, c.StateBytes = state, 1<<20 }
		c, origin := newCache(t, persist)
		for i := range 1500 {
			origin.Put(fmt.Sprintf("flat/%d/%d", i%3, i), nil)
		}
		for _, key := range []string{"dir/f", "dir/sub/f", "single", "refreshed"} {
			origin.Put(key, nil)
		}
		wantList(t, c, "flat/", "", 1500)
		wantList(t, c, "dir/", "/", 2)
		wantHead(t, c, allowStale, "single", nil)
		wantHead(t, c, allowStale, "refreshed", nil)
		c.Invalidate(objstore.Refresh{Bucket: bucket, Prefix: "refreshed"})
		c.save()
		c.Close()

		c, origin = newCache(t, persist)
		defer c.Close()
		resume := stopOrigin(origin)
		for key, want := range map[string]error{
			"single": nil, "dir/f": nil, "flat/2/1499": nil, "dir/none": objstore.ErrUnavailable,
			"dir/sub/f": objstore.ErrUnavailable, "refreshed": objstore.ErrUnavailable,
		} {
			wantHead(t, c, allowStale, key, want)
		}
		wantList(t, c, "flat/", "/", 3)
		wantList(t, c, "flat/1/", "/", 500)
		wantList(t, c, "dir/", "", -1)
		wantList(t, c, "dir/sub/", "/", -1)
		c.Invalidate(objstore.Refresh{Bucket: bucket, Prefix: "flat/2/"})
		wantHead(t, c, allowStale, "flat/2/1499", objstore.ErrUnavailable)

		resume()
		anyAge := allowStale
		anyAge.MaxAge = 1000 * time.Hour
		wantHead(t, c, anyAge, "single", objstore.ErrNotExist) // saved responses never count as fresh

		state[stateName][len(state[stateName])/2] ^= 1
		if _, err := decodeState(state[stateName]); err == nil {
			t.Error("damaged state was accepted")
		}
	})
}

func FuzzDecodeResponses(f *testing.F) {
	f.Add(appendResponse(nil, &response{request: request{name: "k"}, info: objstore.Info{Key: "k"}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		all, _ := decodeResponses(b)
		for _, resp := range all {
			if got, err := decodeResponses(appendResponse(nil, resp)); err != nil || got[0].request != resp.request {
				t.Errorf("round trip of %+v failed: %v", resp.request, err)
			}
		}
	})
}

// Every overdue lookup consults the cached listings, so an incomplete one must be cheap to reject.
func TestIncompleteListingIsDecodedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, func(*Config) {})
		defer c.Close()
		const objects = 1500
		for i := range objects {
			origin.Put(fmt.Sprint("dir/", i), nil)
		}
		if _, _, err := c.List(t.Context(), asNode, allowStale, objstore.ListRequest{Prefix: "dir/"}); err != nil {
			t.Fatal(err)
		}
		lookup := request{bucket: bucket, identity: asNode.Identity, name: "dir/7"}
		if n := testing.AllocsPerRun(5, func() { c.fallback.find(t.Context(), lookup) }); n > objects/10 {
			t.Errorf("a repeated lookup makes %v allocations, so it decodes the first page again", n)
		}
		wantList(t, c, "dir/", "", objects)
		if c.fallback.find(t.Context(), lookup) == nil {
			t.Error("the listing is not used after it was completed")
		}
	})
}
