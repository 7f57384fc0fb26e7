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
			if _, err := w.Put(t.Context(), fmt.Sprint(i), content, ""); err != nil {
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
