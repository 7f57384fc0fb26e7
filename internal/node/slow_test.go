package node

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/api/control"
)

func TestListWaitsForSlowOriginAndSurvivesOutage(t *testing.T) {
	t.Parallel()
	const listDelay = 3500 * time.Millisecond // longer than the fallback and FailFast wait before they probe
	origin := newOrigin(t, map[string][]byte{"d/a": {1}})
	proxy := proxyTo(t, origin)
	var slow atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if slow.Load() && r.URL.Query().Has("list-type") {
			time.Sleep(listDelay)
		}
		proxy.ServeHTTP(w, r)
	}))
	defer server.Close()
	n := start(t, testConfig(t, server.URL))
	wantNames := func(want ...string) {
		t.Helper()
		var got []string
		req := control.ListRequest{URI: "s3://data/d/", Options: map[string]string{"consistency": "ttl=1s"}}
		err := n.List(t.Context(), req, func(e control.Entry) error {
			got = append(got, e.Name)
			return nil
		})
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("List = %v, %v; want %v", got, err, want)
		}
	}
	wantNames("a")
	put(t, origin, "d/b", []byte{2})
	time.Sleep(time.Second) // the listing expires
	slow.Store(true)
	wantNames("a", "b")
	server.Close()
	wantNames("a", "b")
}
