package origin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/s3"
)

// tenantStore returns the store, without retries, of a tenant who has a token for endpoint.
func tenantStore(t *testing.T, p *Pool, scheme, endpoint, token string) objstore.Store {
	t.Helper()
	b := objstore.Bucket{Origin: endpoint, Name: "data"}
	var err error
	if scheme == "s3" {
		keys := s3.Credentials{Source: s3.SourceStatic, AccessKey: "a", SecretKey: "s", SessionToken: token}
		_, err = p.Register("mallory", s3.Config{Endpoint: endpoint, Region: "r", Credentials: keys})
	} else {
		quoted, _ := json.Marshal(token)
		format := `{"type":"access_token","access_token":%s}`
		if scheme == chunk.SchemeAzure {
			format = `{"access_token":%s}`
			endpoint += "/account"
		}
		cfg := cloud.Config{Scheme: scheme, Endpoint: endpoint, Key: cloud.Key(fmt.Sprintf(format, quoted))}
		b.Origin, _ = cfg.Origin()
		_, err = p.RegisterCloud("mallory", cfg)
	}
	if err != nil {
		t.Fatal(err)
	}
	p.SetTenant(b, "mallory", "hostile")
	store, err := p.newStore(b.Shared(), chunk.Access{Identity: "mallory"})
	if err != nil {
		t.Fatal(err)
	}
	return store
}

var schemes = []string{"s3", chunk.SchemeGCS, chunk.SchemeAzure}

func TestUnsendableTokenIsPermanent(t *testing.T) {
	for _, scheme := range schemes {
		for _, c := range "\x00\x01\n\r\x1f\x7f" {
			store := tenantStore(t, newPool(t, Config{}), scheme, "http://127.0.0.1:1", "a"+string(c)+"secret")
			_, headErr := store.Head(t.Context(), "k")
			_, listErr := store.List(t.Context(), objstore.ListRequest{})
			_, getErr := store.Get(t.Context(), "k", "1", 0, 1)
			for _, err := range []error{headErr, listErr, getErr} {
				if !errors.Is(err, objstore.ErrCredentials) || strings.Contains(err.Error(), "secret") {
					t.Errorf("%s, %q: %v", scheme, c, err)
				}
			}
		}
	}
}

// Whatever a listing repeats, and however often, decoding it allocates a bounded multiple of what a tenant
// may reserve. The multiple allows for garbage, which is counted too.
func FuzzListingAllocation(f *testing.F) {
	const reservation = 2 << 20
	const maxAllocation = 6 * reservation
	for _, unit := range []string{"<Contents/>", "<CommonPrefixes/>", "<a>", " ", "\x01"} {
		f.Add(uint8(0), "<ListBucketResult>", unit, "</ListBucketResult>")
	}
	f.Add(uint8(0), "<ListBucketResult", ` a=""`, "/>")
	f.Add(uint8(1), `{"kind":"storage#objects","items":[`, "{},", "{}]}")
	f.Add(uint8(1), `{"kind":"storage#objects","items":[`, "0,", "{}]}")
	f.Add(uint8(1), `{"kind":"storage#objects","prefixes":["`, "\xff", `"]}`)
	for _, unit := range []string{"<Blob/>", "<Blob><Properties/><Metadata><a/></Metadata></Blob>"} {
		f.Add(uint8(2), "<EnumerationResults><Blobs>", unit, "</Blobs></EnumerationResults>")
	}
	f.Fuzz(func(t *testing.T, scheme uint8, head, unit, tail string) {
		bodies := make(chan []byte, 1)
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = w.Write(<-bodies)
		}))
		defer server.Close()
		defer close(bodies)
		b := budget.New()
		b.SetLimit(budget.Memory, 3*reservation)
		store := tenantStore(t, newPool(t, Config{Budget: b}), schemes[int(scheme)%len(schemes)], server.URL, "t")
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		for size := 4 << 10; size <= 4<<20; size *= 2 {
			bodies <- []byte(head + strings.Repeat(unit, size/max(1, len(unit))) + tail)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			_, err := store.List(ctx, objstore.ListRequest{})
			runtime.ReadMemStats(&after)
			if n := after.TotalAlloc - before.TotalAlloc; n > maxAllocation {
				t.Fatalf("a listing of %d bytes allocated %d: %v", size, n, err)
			}
			if errors.Is(err, budget.ErrExhausted) {
				t.Fatalf("an earlier listing kept its memory: %v", err)
			}
		}
	})
}

// A stallingStore never answers a HEAD for the key "throttled".
type stallingStore struct{ objstore.Store }

func (stallingStore) Head(ctx context.Context, key string) (objstore.Info, error) {
	if key == "throttled" {
		<-ctx.Done()
	}
	return objstore.Info{}, ctx.Err()
}

// An owner knows only the identities of the tenants that have no volume on it.
func TestRemoteTenantsHaveSeparateQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPool(t, Config{MaxRequests: 16})
		b := objstore.Bucket{Origin: "http://own", Name: "data"}.Shared()
		for range 100 {
			go func() { _, _ = p.wrap(stallingStore{}, b, "mallory").Head(t.Context(), "throttled") }()
		}
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if _, err := p.wrap(stallingStore{}, b, "alice").Head(ctx, "k"); err != nil {
			t.Error(err)
		}
	})
}
