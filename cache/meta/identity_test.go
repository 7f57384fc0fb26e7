package meta

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// A guardedOrigin denies access to some identities.
type guardedOrigin struct {
	oneStore
	mu     sync.Mutex
	denied map[chunk.Identity]error
	opened []chunk.Access
}

func (d *guardedOrigin) Open(_ context.Context, _ objstore.Bucket, a chunk.Access) (objstore.Store, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.opened = append(d.opened, a)
	if err := d.denied[a.Identity]; err != nil {
		return nil, err
	}
	return d.Store, nil
}

// Responses and flights are shared within an identity and never across identities.
func TestIdentitiesAreIsolated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		origin := objstoretest.NewMem()
		d := &guardedOrigin{oneStore: oneStore{origin}, denied: map[chunk.Identity]error{"mallory": objstore.ErrPermission}}
		c, err := New(Config{Origins: d})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		info := origin.Put("d/k", []byte("abc"))
		check := func(identity chunk.Identity, grant string) (head, list error) {
			q := maxAge(time.Minute)
			access := chunk.Access{Identity: identity, Presigned: chunk.NewPresignedURL(grant)}
			got, _, head := c.Head(t.Context(), access, q, "d/k")
			if head == nil && got != info {
				t.Errorf("%q got %v", identity, got)
			}
			_, _, list = c.List(t.Context(), access, q, objstore.ListRequest{Prefix: "d/"})
			return head, list
		}
		gate := origin.Hold(objstore.OpHead)
		var wg sync.WaitGroup
		for _, grant := range []string{"one", "two", ""} {
			wg.Go(func() {
				if head, list := check("alice", grant); head != nil || list != nil {
					t.Errorf("alice: %v, %v", head, list)
				}
			})
		}
		synctest.Wait()
		gate.Open()
		wg.Wait()
		wantRequests(t, origin, objstore.OpHead, 1)
		wantRequests(t, origin, objstore.OpList, 1)
		for range 2 {
			if head, list := check("mallory", ""); !errors.Is(head, objstore.ErrPermission) || !errors.Is(list, objstore.ErrPermission) {
				t.Errorf("mallory: %v, %v", head, list)
			}
		}
		wantRequests(t, origin, objstore.OpHead, 1)
		if head, list := check("", ""); head != nil || list != nil {
			t.Errorf("node identity: %v, %v", head, list)
		}
		wantRequests(t, origin, objstore.OpHead, 2)
		wantRequests(t, origin, objstore.OpList, 2)
		if n := c.Invalidate(objstore.Refresh{Bucket: bucket, Prefix: "d/"}); n != 6 {
			t.Errorf("Invalidate = %d, want 6", n)
		}
	})
}

func TestUsersRefreshSparesTheNodesMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		origin := objstoretest.NewMem()
		origin.Put("d/k", []byte("abc"))
		d := &guardedOrigin{Store: origin}
		c, err := New(Config{Origins: d})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		requests := func(identity chunk.Identity) int {
			if _, _, err := c.Head(t.Context(), chunk.Access{Identity: identity}, maxAge(time.Minute), "d/k"); err != nil {
				t.Fatal(err)
			}
			return d.requests(identity)
		}
		requests(chunk.NodeIdentity)
		requests("alice")
		for _, spares := range []bool{true, false} {
			time.Sleep(time.Second)
			c.Invalidate(objstore.Refresh{Bucket: bucket, Prefix: "d/", SparesNode: spares})
			time.Sleep(time.Second)
			if node, alice := requests(chunk.NodeIdentity), requests("alice"); (node == 0) != spares || alice != 1 {
				t.Errorf("SparesNode %t: the node sent %d requests, and the tenant %d", spares, node, alice)
			}
		}
	})
}

// deny sets the error for an identity; nil allows access.
func (d *guardedOrigin) deny(identity chunk.Identity, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.denied[identity] = err
}

// requests returns the number of origin requests by an identity since the last call.
func (d *guardedOrigin) requests(identity chunk.Identity) (n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, a := range d.opened {
		if a.Identity == identity {
			n++
		}
	}
	d.opened = nil
	return n
}

// SEMANTICS T1: A mount with its own credentials returns an object's data, cached or not, only if the origin has
// allowed those credentials to read that version. Permission to list the object is not sufficient. The approval lasts for
// `--auth-ttl` (default 60 s), after which `open` asks again.
func TestDenialIsCachedBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		origin := objstoretest.NewMem()
		info := origin.Put("d/k", []byte("abc"))
		d := &guardedOrigin{oneStore: oneStore{origin}, denied: map[chunk.Identity]error{"mallory": objstore.ErrPermission}}
		nodes := make([]*Cache, 3)
		for i := range nodes { // node 2 is the owner
			nodes[i], _ = newCache(t, func(c *Config) { c.Origins, c.Peers = d, peers{nodes, []int{2, 2, 2}, i} })
			defer nodes[i].Close()
		}
		check := func(identity chunk.Identity, age time.Duration, want error) {
			t.Helper()
			q := maxAge(age)
			access := chunk.Access{Identity: identity, Presigned: chunk.NewPresignedURL("g")}
			for _, c := range nodes {
				time.Sleep(time.Millisecond) // age the previous response
				if got, _, err := c.Head(t.Context(), access, q, "d/k"); !errors.Is(err, want) || (err == nil && got != info) {
					t.Errorf("%s, head: %v, %v, want %v", identity, got, err, want)
				}
				if _, _, err := c.List(t.Context(), access, q, objstore.ListRequest{Prefix: "d/"}); !errors.Is(err, want) {
					t.Errorf("%s, list: %v, want %v", identity, err, want)
				}
			}
		}
		count := func(when string, want int) {
			t.Helper()
			if n := d.requests("mallory"); n != want {
				t.Errorf("%s: %d origin requests, want %d", when, n, want)
			}
		}
		for range 20 {
			check("mallory", time.Minute, objstore.ErrPermission)
			time.Sleep(100 * time.Millisecond)
		}
		check("alice", time.Minute, nil)
		count("for two seconds", 2)
		d.deny("mallory", nil)
		time.Sleep(2 * time.Second)
		check("mallory", time.Minute, objstore.ErrPermission)
		count("granted a moment ago", 0)
		time.Sleep(denialTTL - 4*time.Second)
		check("mallory", time.Minute, nil)
		count("granted", 2)
		d.deny("mallory", objstore.ErrPermission)
		check("mallory", time.Minute, nil) // still cached
		check("mallory", 0, objstore.ErrPermission)
		count("denied with MaxAge 0", 6)
		check("mallory", time.Minute, objstore.ErrPermission) // the denial supersedes the earlier success
		count("denied", 0)
		d.deny("mallory", objstore.ErrCredentials) // not cached
		time.Sleep(denialTTL)
		check("mallory", time.Minute, objstore.ErrCredentials)
		check("mallory", time.Minute, objstore.ErrCredentials)
		count("without credentials", 12)
	})
}

// A denial between two responses does not hide a replacement.
func TestDenialKeepsPreviousResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		origin := objstoretest.NewMem()
		d := &guardedOrigin{oneStore: oneStore{origin}, denied: make(map[chunk.Identity]error)}
		var stale []objstore.Info
		c, err := New(Config{Origins: d, Replaced: func(_ objstore.Bucket, old []objstore.Info) { stale = append(stale, old...) }})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		check := func(key string) {
			time.Sleep(time.Millisecond)
			q := maxAge(0)
			access := chunk.Access{Identity: "alice"}
			_, _, _ = c.Head(t.Context(), access, q, key)
			_, _, _ = c.List(t.Context(), access, q, objstore.ListRequest{Prefix: key})
		}
		first := origin.Put("k", []byte("abc"))
		check("k")
		for range 2 {
			d.deny("alice", objstore.ErrPermission)
			check("k")
			check("never known")
			d.deny("alice", nil)
		}
		if len(stale) > 0 {
			t.Errorf("denial reported as replacement: %v", stale)
		}
		origin.Put("k", []byte("next"))
		check("k")
		check("never known")
		if len(stale) != 2 || stale[0] != first || stale[1] != first {
			t.Errorf("replaced: %v, want %v by HEAD and by listing", stale, first)
		}
	})
}
