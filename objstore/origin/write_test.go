package origin

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/s3"
)

type countingPace struct{ bytes atomic.Int64 }

func (p *countingPace) WaitN(_ context.Context, n int) error {
	p.bytes.Add(int64(n))
	return nil
}

func TestWritesShareTheLimitsOfReads(t *testing.T) {
	const writers, size = 8, 300 << 10
	var active, overlaps atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if active.Add(1) > 1 {
			overlaps.Add(1)
		}
		defer active.Add(-1)
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("ETag", `"v1"`)
	}))
	defer server.Close()
	p := newPool(t, Config{S3: s3.Config{Endpoint: server.URL, Region: "us-east-1"}, MaxRequests: 1})
	pace := new(countingPace)
	p.SetPace(func(string) objstore.Pace { return pace })
	w, err := p.Writer(objstore.Bucket{Origin: server.URL, Name: "data"}, chunk.NodeIdentity)
	if err != nil {
		t.Fatal(err)
	}
	content := io.NewSectionReader(strings.NewReader(strings.Repeat("x", size)), 0, size)
	var group sync.WaitGroup
	for i := range writers {
		group.Go(func() {
			if _, err := w.Put(t.Context(), fmt.Sprint(i), content, "", objstore.Saved{}); err != nil {
				t.Error(err)
			}
		})
	}
	group.Wait()
	if overlaps.Load() != 0 || pace.bytes.Load() != writers*size {
		t.Errorf("%d requests overlapped and %d bytes were charged, want 0 and %d",
			overlaps.Load(), pace.bytes.Load(), writers*size)
	}
}

// Stuck saves of one tenant leave slots to the others that use the node's identity in the same bucket.
func TestStuckWritesBlockOnlyTheirTenant(t *testing.T) {
	stuck := make(chan struct{}, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if strings.HasSuffix(r.URL.Path, "/stuck") {
			stuck <- struct{}{}
			<-r.Context().Done()
		}
		w.Header().Set("ETag", `"v1"`)
	}))
	defer server.Close()
	p := newPool(t, Config{S3: s3.Config{Endpoint: server.URL, Region: "us-east-1"}, MaxRequests: 1})
	var group sync.WaitGroup
	defer group.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	put := func(tenant, key string) error {
		w, err := p.TenantWriter(objstore.Bucket{Origin: server.URL, Name: "data"}, chunk.NodeIdentity, tenant)
		if err == nil {
			_, err = w.Put(ctx, key, io.NewSectionReader(strings.NewReader("x"), 0, 1), "", objstore.Saved{})
		}
		return err
	}
	group.Go(func() { _ = put("hostile", "stuck") })
	<-stuck
	for _, tenant := range []string{"ordinary", ""} {
		if err := put(tenant, "key"); err != nil {
			t.Errorf("tenant %q: %v", tenant, err)
		}
	}
}
