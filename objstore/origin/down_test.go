package origin

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/s3"
)

func respond(status int, code string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", code)
	}
}

// SEMANTICS O11: An origin is down if a HEAD request fails three times or gets no response within
// 7 s. An origin that is only slow or throttling is not down: mounts, `ls` and `get` use no expired
// metadata before the origin timeout.
func TestDown(t *testing.T) {
	var failed atomic.Bool
	failOnce := func(w http.ResponseWriter, _ *http.Request) {
		if !failed.Swap(true) {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		w.WriteHeader(http.StatusForbidden)
	}
	for name, tt := range map[string]struct {
		handler http.HandlerFunc
		want    bool
	}{
		"missing key":  {respond(404, "NoSuchKey"), false},
		"denied":       {respond(403, "AccessDenied"), false},
		"slow down":    {respond(503, "SlowDown"), false},
		"rate limited": {respond(429, ""), false},
		"one failure":  {failOnce, false},
		"no backends":  {respond(503, ""), true},
		"bad gateway":  {respond(502, ""), true},
		"reset":        {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, true},
		"hangs":        {func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := httptest.NewServer(tt.handler)
			defer server.Close()
			p := newPool(t, Config{S3: s3.Config{Endpoint: server.URL}})
			b := objstore.Bucket{Origin: server.URL, Name: "data"}
			if got := p.Down(t.Context(), b, chunk.NodeIdentity); got != tt.want {
				t.Errorf("Down = %v, want %v", got, tt.want)
			}
		})
	}
}

func TestSlowListingIsNotDiagnosedAsAFailure(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("list-type") {
			<-r.Context().Done()
		}
		w.WriteHeader(http.StatusForbidden)
	}))
	defer server.Close()
	p := newPool(t, Config{S3: s3.Config{Endpoint: server.URL}})
	b := objstore.Bucket{Origin: server.URL, Name: "data"}
	if err := p.diagnose(context.Background(), b, chunk.NodeIdentity, ""); err != nil {
		t.Error(err)
	}
}
