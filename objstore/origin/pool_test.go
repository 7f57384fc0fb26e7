package origin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/s3"
)

var (
	asNode   = chunk.Access{Identity: chunk.NodeIdentity}
	nodeKeys = s3.Credentials{AccessKey: "node", SecretKey: "s"}
)

func newPool(t *testing.T, cfg Config) *Pool {
	t.Helper()
	cfg.S3.Credentials, cfg.Timeout, cfg.HasPeers = nodeKeys, time.Minute, func() bool { return true }
	p, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p
}

func register(t *testing.T, p *Pool, id chunk.Identity, endpoint string) (release func()) {
	t.Helper()
	release, err := p.Register(id, s3.Config{Endpoint: endpoint, Credentials: s3.Credentials{AccessKey: string(id), SecretKey: "s"}})
	if err != nil {
		t.Fatal(err)
	}
	return release
}

func TestCredentialsAreBoundToEndpointAndScope(t *testing.T) {
	p := newPool(t, Config{S3: s3.Config{Endpoint: "http://own"}, TenantEndpoints: []string{"http://listed"}})
	register(t, p, "alice", "http://own")
	register(t, p, "bob", "http://other")
	for _, c := range []struct {
		origin    string
		id        chunk.Identity
		presigned string
		ok        bool
	}{
		{"http://own", chunk.NodeIdentity, "", true},
		{"http://own#shared", chunk.NodeIdentity, "", true},
		{"http://own#shared", "alice", "", true},
		{"http://other#shared", "bob", "", true},
		{"http://listed#shared", "carol", "url", true},
		{"http://own", "", "", false},
		{"http://own#shared", "", "", false},
		{"http://own#shared", chunk.NoIdentity, "", false},
		{"http://own", "alice", "", false},
		{"http://own", chunk.Anonymous, "", false},
		{"http://own#shared", "bob", "", false},
		{"http://other", chunk.NodeIdentity, "", false},
		{"http://other#shared", chunk.NodeIdentity, "", false},
		{"http://other#shared", "alice", "", false},
		{"http://other#shared", "carol", "url", false},
		{"http://listed#shared", chunk.NodeIdentity, "", false},
		{"http://listed", chunk.NodeIdentity, "url", false},
	} {
		access := chunk.Access{Identity: c.id, Presigned: chunk.NewPresignedURL(c.presigned)}
		if _, err := p.Open(t.Context(), objstore.Bucket{Origin: c.origin, Name: "data"}, access); (err == nil) != c.ok {
			t.Errorf("%+v: Open: %v", c, err)
		}
	}
}

func TestStoresAreEvicted(t *testing.T) {
	p := newPool(t, Config{S3: s3.Config{Endpoint: "http://own"}})
	for i := range maxStores + 10 {
		if _, err := p.Open(t.Context(), objstore.Bucket{Origin: "http://own", Name: fmt.Sprint("bucket", i)}, asNode); err != nil {
			t.Fatal(err)
		}
	}
	if n := p.stores.Len(); n != maxStores {
		t.Errorf("%d stores, want %d", n, maxStores)
	}
}

func TestClientsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPool(t, Config{})
		has := func(i int) bool { return p.clients[clientKey{fmt.Sprint("http://host", i), "id"}] != nil }
		var releases []func()
		for len(p.clients) < maxClients {
			releases = append(releases, register(t, p, "id", fmt.Sprint("http://host", len(releases))))
		}
		if _, err := p.Register("extra", s3.Config{}); err == nil {
			t.Error("Register succeeded with every client in use")
		}
		if _, err := p.Register("id", s3.Config{Endpoint: "http://host0", Region: "other"}); !errors.Is(err, ErrConflict) {
			t.Errorf("Register with other options: %v, want ErrConflict", err)
		}
		for _, release := range releases[1:4] {
			release()
			time.Sleep(time.Second)
		}
		register(t, p, "first", "")
		if has(1) || !has(2) {
			t.Error("Register did not evict exactly the longest-idle client")
		}
		time.Sleep(clientLinger)
		register(t, p, "second", "")
		if !has(0) || has(2) || has(3) {
			t.Error("Register did not evict exactly the expired clients")
		}
	})
}

func TestTenantsShareConnections(t *testing.T) {
	addresses := make(chan string, 20)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		addresses <- r.RemoteAddr
		w.Header().Set("X-Amz-Request-Id", "1")
		w.WriteHeader(http.StatusNotFound)
	}))
	defer server.Close()
	p, err := New(Config{Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	for i, want := range []error{objstore.ErrNotExist, objstore.ErrNotExist, objstore.ErrInvalid} {
		id := chunk.Identity(fmt.Sprint(i))
		cfg := s3.Config{Endpoint: server.URL, RefuseLocal: i == 2, Credentials: s3.Credentials{AccessKey: string(id), SecretKey: "s"}}
		if _, err := p.Register(id, cfg); err != nil {
			t.Fatal(err)
		}
		q := objstore.Query{Bucket: objstore.Bucket{Origin: server.URL, Name: "data"}.Shared()}
		if _, _, err := p.Metadata().Head(t.Context(), chunk.Access{Identity: id}, q, "key"); !errors.Is(err, want) {
			t.Fatalf("identity %d: %v, want %v", i, err, want)
		}
	}
	if first, second := <-addresses, <-addresses; first != second {
		t.Errorf("requests came from %s and %s, want one connection", first, second)
	}
}

func TestCopiesOfCAFileShareGroup(t *testing.T) {
	group := func(dir, pem string) string { return new(Pool).Group("id", s3.Config{CAFile: dir + CAFileName(pem)}) }
	if group("/a/", "x") != group("/b/", "x") || group("/a/", "x") == group("/a/", "y") {
		t.Error("the group must depend on the bundle and not on its directory")
	}
}

// The reader of a broken body holds a receive buffer, so it must not wait for a slot again.
func TestBrokenBodyKeepsItsSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPool(t, Config{S3: s3.Config{Endpoint: "http://own"}, MaxRequests: 1})
		store := p.wrap(oneByteStore{}, objstore.Bucket{Origin: "http://own", Name: "data"}, chunk.NodeIdentity)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		body, err := store.Get(ctx, "first", "e", 0, 3)
		if err != nil {
			t.Fatal(err)
		}
		defer body.Close()
		go func() {
			if second, err := store.Get(ctx, "second", "e", 0, 1); err == nil {
				<-ctx.Done() // as if waiting for the first reader's buffer
				second.Close()
			}
		}()
		synctest.Wait()
		if _, err := io.ReadAll(body); err != nil {
			t.Error(err)
		}
	})
}

// A oneByteStore truncates every response after one byte.
type oneByteStore struct{ objstore.Store }

func (oneByteStore) Get(context.Context, string, string, int64, int64) (io.ReadCloser, error) {
	return io.NopCloser(strings.NewReader("x")), nil
}
