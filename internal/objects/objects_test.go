package objects

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/cache/meta"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/origin"
)

const content = "private data"

// A fixture is a service in front of an origin that serves content under every key of the bucket
// "data". The user alice may read but not list, and carol may only list.
type fixture struct {
	*Service
	origin *objstoretest.Guard
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func onlyList(op objstore.Op, _ string) bool { return op == objstore.OpList }

func newFixture(t *testing.T, authTTL time.Duration) fixture {
	guard := objstoretest.NewGuard("data", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"v1"`)
		http.ServeContent(w, r, "", time.Unix(1e9, 0), strings.NewReader(content))
	}))
	guard.SetUser("alice", objstoretest.User{Secret: "s", Allow: func(op objstore.Op, _ string) bool { return op != objstore.OpList }})
	guard.SetUser("carol", objstoretest.User{Secret: "s", Allow: onlyList})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/missing") {
			http.Error(w, "<Error><Code>NoSuchBucket</Code></Error>", http.StatusNotFound)
			return
		}
		guard.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)

	cfg, log := config.Default(), slog.New(slog.DiscardHandler)
	cfg.Endpoint, cfg.Anonymous = server.URL, true
	cfg.Consistency = config.Consistency{Mode: config.ConsistencyImmutable}
	pool, err := origin.New(auth.PoolConfig(cfg, log))
	must(t, err)
	t.Cleanup(pool.Close)
	metadata, err := meta.New(meta.Config{Origins: pool})
	must(t, err)
	t.Cleanup(metadata.Close)
	geometry := chunk.Geometry{ChunkBytes: 1 << 20, BlockBytes: 128 << 10}
	arena, err := mem.New(int(geometry.BlockBytes), 32<<20)
	must(t, err)
	blocks, err := cache.New(cache.Config{Geometry: geometry, Arena: arena,
		Origin: &cache.OriginFetcher{Geometry: geometry, Origins: pool, Arena: arena}})
	must(t, err)
	t.Cleanup(func() {
		blocks.Close()
		must(t, arena.Close())
	})
	authConfig := cfg // not validated, so the TTL can be below the minimum
	authConfig.AuthTTL = config.Duration(authTTL)
	return fixture{&Service{
		ReplacedAt: neverReplaced,
		Config:     cfg, Auth: auth.New(authConfig, pool, log), Origins: pool, Metadata: metadata, Cache: blocks, Logger: log,
		Exempt:           func(context.Context, chunk.Object) func() { return func() {} },
		ForgetGrants:     func(objstore.Bucket) {},
		InvalidateMounts: func(context.Context, objstore.Refresh) error { return nil },
	}, guard}
}

type noPeers struct{}

func (noPeers) InvalidatePeers(context.Context, objstore.Refresh) (int, []string, error) {
	return 0, nil, nil
}

func keys(user string) auth.Credentials {
	return auth.Credentials{AccessKey: user, SecretKey: "s"}
}

// expectRead checks that a read returns content, or fails with want and reveals nothing.
func (f fixture) expectRead(t *testing.T, creds auth.Credentials, want error) {
	t.Helper()
	var size int64
	var data []byte
	err := f.Read(t.Context(), ReadRequest{URI: "s3://data/x.tar", Credentials: creds},
		func(e Entry) error { size = e.Size; return nil },
		func(p []byte) error { data = append(data, p...); return nil })
	wantData := content
	if want != nil {
		wantData = ""
	}
	if !errors.Is(err, want) || string(data) != wantData || size != int64(len(wantData)) {
		t.Errorf("read as %q = %q (size %d), %v; want %q, %v", creds.AccessKey, data, size, err, wantData, want)
	}
}

func TestCachedObjectRequiresAuthorization(t *testing.T) {
	f := newFixture(t, time.Hour)
	f.expectRead(t, keys("alice"), nil)
	f.expectRead(t, keys("carol"), objstore.ErrPermission)
	f.expectRead(t, auth.Credentials{}, objstore.ErrPermission)
	f.expectRead(t, auth.Credentials{AccessKey: "alice", SecretKey: "guess"}, objstore.ErrCredentials)
}

// A listing does not show that its reader may read the objects.
func TestListedEntryGrantsNoAccess(t *testing.T) {
	f := newFixture(t, time.Hour)
	req := ReadRequest{URI: "s3://data/x.tar", Credentials: keys("alice")}
	discard := func([]byte) error { return nil }
	must(t, f.Read(t.Context(), req, func(e Entry) error { req.Listed = e; return nil }, discard))
	req.Credentials = keys("carol")
	if err := f.Read(t.Context(), req, func(Entry) error { return nil }, discard); !errors.Is(err, objstore.ErrPermission) {
		t.Errorf("read of %+v = %v, want ErrPermission", req.Listed, err)
	}
}

func TestImmutableConsistencyDoesNotExtendAuthorization(t *testing.T) {
	f := newFixture(t, time.Nanosecond)
	f.expectRead(t, keys("alice"), nil)
	f.origin.SetUser("alice", objstoretest.User{Secret: "s", Allow: onlyList})
	f.expectRead(t, keys("alice"), objstore.ErrPermission)
}

func TestRefreshDropsAuthorizations(t *testing.T) {
	f := newFixture(t, time.Hour)
	f.expectRead(t, keys("alice"), nil)
	f.origin.SetUser("alice", objstoretest.User{Secret: "s", Allow: onlyList})
	_, err := f.Refresh(t.Context(), noPeers{}, "s3://data/", "")
	must(t, err)
	f.expectRead(t, keys("alice"), objstore.ErrPermission)
}

func TestMissingBucketsDoNotExhaustTables(t *testing.T) {
	f := newFixture(t, time.Hour)
	for i := range 2400 { // more than the origin pool's limit on identities
		req := ListRequest{URI: fmt.Sprint("s3://missing", i), Credentials: keys(fmt.Sprint("user", i))}
		if err := f.List(t.Context(), req, func(Entry) error { return nil }); !errors.Is(err, objstore.ErrNoBucket) {
			t.Fatalf("list %s: %v, want ErrNoBucket", req.URI, err)
		}
	}
	f.expectRead(t, keys("alice"), nil)
}

func neverReplaced(chunk.Object) time.Time { return time.Time{} }
