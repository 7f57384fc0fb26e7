package cache

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// An aclOrigin checks and records the credentials of each request.
type aclOrigin struct {
	mu        sync.Mutex
	data      []byte
	allow     func(chunk.Access) error
	pause     time.Duration
	requested []chunk.Access
}

func (o *aclOrigin) Fetch(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
	time.Sleep(o.pause)
	o.mu.Lock()
	o.requested = append(o.requested, req.Access)
	err := o.allow(req.Access)
	o.mu.Unlock()
	if err != nil {
		return fmt.Errorf("get: %w", err)
	}
	for b := req.Span.First; b < req.Span.End(); b++ {
		if err := deliver(blockOf(o.data, b)); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func newACLFixture(t *testing.T, allow func(chunk.Access) error) (*fixture, *aclOrigin, chunk.Object) {
	t.Helper()
	o := &aclOrigin{allow: allow, pause: time.Second}
	r := newFixture(t, 32, func(c *Config) { c.Origin = o })
	var obj chunk.Object
	obj, o.data = r.put("k", 512<<10)
	return r, o, obj
}

// openAs opens an object with the given identity.
func (r *fixture) openAs(t *testing.T, obj chunk.Object, identity chunk.Identity) *File {
	t.Helper()
	f, err := r.OpenAs(obj, func() chunk.Identity { return identity })
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func deny(ids ...chunk.Identity) func(chunk.Access) error {
	return func(a chunk.Access) error {
		if slices.Contains(ids, a.Identity) {
			return objstore.ErrPermission
		}
		return nil
	}
}

// A denial fails only the denied identity, and each identity is tried at most once.
func TestDenialAffectsOneIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, origin, obj := newACLFixture(t, deny("mallory", "trudy"))
		defer r.shutdown(t)
		errs := map[chunk.Identity][]error{}
		var mu sync.Mutex
		var wg sync.WaitGroup
		for _, identity := range []chunk.Identity{"mallory", "trudy", "mallory", "alice", ""} {
			f := r.openAs(t, obj, identity)
			wg.Go(func() {
				defer f.Close()
				p := make([]byte, 256<<10)
				_, err := f.ReadAt(t.Context(), p, 0)
				if err == nil && !bytes.Equal(p, origin.data[:len(p)]) {
					err = errors.New("wrong bytes")
				}
				mu.Lock()
				defer mu.Unlock()
				errs[identity] = append(errs[identity], err)
			})
			synctest.Wait() // start the readers in order
		}
		wg.Wait()
		for identity, all := range errs {
			for _, err := range all {
				// trudy succeeds if she joins a permitted fetch before starting her own.
				denied := errors.Is(err, objstore.ErrPermission)
				if (err != nil && !denied) || (identity != "trudy" && denied != (identity == "mallory")) {
					t.Errorf("%q: %v", identity, err)
				}
			}
		}
		seen := map[chunk.Identity]int{}
		for _, a := range origin.requested {
			seen[a.Identity]++
		}
		if seen["mallory"] != 1 || seen["trudy"] > 1 || len(origin.requested) > 3 {
			t.Errorf("origin requests used %v", origin.requested)
		}
	})
}

// An expired presigned URL does not fail another URL of the same identity.
func TestBadPresignedURLAffectsOneRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		good := chunk.Access{Identity: "alice", Presigned: chunk.NewPresignedURL("good")}
		bad := chunk.Access{Identity: "alice", Presigned: chunk.NewPresignedURL("expired")}
		r, origin, obj := newACLFixture(t, func(a chunk.Access) error {
			if a != good {
				return objstore.ErrCredentials
			}
			return nil
		})
		defer r.shutdown(t)
		var errs [3]error
		var wg sync.WaitGroup
		for i, a := range []chunk.Access{bad, good, bad} {
			wg.Go(func() {
				req := peerRequest(obj, fmt.Sprint("peer", i))
				req.Access = a
				got, err := r.collect(t.Context(), req)
				if err == nil && len(got) != 8 {
					err = fmt.Errorf("%d blocks", len(got))
				}
				errs[i] = err
			})
			synctest.Wait()
		}
		wg.Wait()
		if errs[1] != nil || !errors.Is(errs[0], objstore.ErrCredentials) || !errors.Is(errs[2], objstore.ErrCredentials) {
			t.Errorf("%v", errs)
		}
		if want := []chunk.Access{bad, good}; !slices.Equal(origin.requested, want) {
			t.Errorf("%d origin requests, want 2", len(origin.requested))
		}
		if n := r.Stats().AccessRetries.Load(); n != 1 {
			t.Errorf("AccessRetries = %d, want 1", n)
		}
	})
}

// A denied prefetch is retried for a reader that joined it, but not for an OnlyIfCached request.
func TestPrefetchUsesFileIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, origin, obj := newACLFixture(t, deny("mallory"))
		defer r.shutdown(t)
		m, a := r.openAs(t, obj, "mallory"), r.openAs(t, obj, "alice")
		defer m.Close()
		defer a.Close()
		m.Prefetch(0, 512<<10)
		synctest.Wait()
		wantRead(t, a, origin.data, 0, 512<<10)
		if want := []chunk.Access{{Identity: "mallory"}, {Identity: "alice"}}; !slices.Equal(origin.requested, want) {
			t.Errorf("origin requests used %v", origin.requested)
		}
		// The cache does not authorize reads of cached data.
		wantRead(t, m, origin.data, 0, 512<<10)
	})
	synctest.Test(t, func(t *testing.T) {
		r, origin, obj := newACLFixture(t, deny("mallory"))
		defer r.shutdown(t)
		m := r.openAs(t, obj, "mallory")
		defer m.Close()
		m.Prefetch(0, 512<<10)
		synctest.Wait()
		req := peerRequest(obj, "p")
		req.OnlyIfCached = true
		if _, err := r.collect(t.Context(), req); !errors.Is(err, chunk.ErrNotCached) {
			t.Errorf("OnlyIfCached request: %v", err)
		}
		time.Sleep(time.Minute)
		if want := []chunk.Access{{Identity: "mallory"}}; !slices.Equal(origin.requested, want) {
			t.Errorf("origin requests used %v", origin.requested)
		}
	})
}

// aliceOnly serves a store to the identity "alice".
type aliceOnly struct{ objstore.Store }

func (o aliceOnly) Open(_ context.Context, _ objstore.Bucket, a chunk.Access) (objstore.Store, error) {
	if a.Identity != "alice" {
		return nil, objstore.ErrPermission
	}
	return o.Store, nil
}

func TestOriginFetcherPassesIdentity(t *testing.T) {
	r := newFixture(t, 8, nil)
	defer r.shutdown(t)
	r.cfg.Origin = &OriginFetcher{Geometry: small, Origins: aliceOnly{r.origin}, Arena: r.arena}
	obj, data := r.put("k", block)
	node, alice := r.open(t, obj), r.openAs(t, obj, "alice")
	defer node.Close()
	defer alice.Close()
	if _, err := node.ReadAt(t.Context(), make([]byte, 1), 0); !errors.Is(err, objstore.ErrPermission) {
		t.Errorf("read as the node: got %v, want ErrPermission", err)
	}
	wantRead(t, alice, data, 0, len(data))
}

// A suffixOrigin records the user agent suffix of the latest request, and delivers nothing.
type suffixOrigin struct{ suffix string }

func (o *suffixOrigin) Fetch(ctx context.Context, _ chunk.Request, _ chunk.Deliver) error {
	o.suffix = objstore.UserAgentSuffix(ctx)
	return nil
}

func TestTestDownloadsAreMarked(t *testing.T) {
	origin := &suffixOrigin{}
	r := newFixture(t, 32, func(c *Config) { c.Origin = origin })
	defer r.shutdown(t)
	if err := r.TestOrigin(t.Context(), chunk.Request{}, nil); err != nil {
		t.Fatal(err)
	}
	if origin.suffix != " (test)" {
		t.Errorf("the user agent ends in %q", origin.suffix)
	}
}
