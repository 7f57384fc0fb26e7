package node

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/objects"
)

// SEMANTICS O13: The commands `get`, `warm` and `snapshot` fail rather than use an expired listing or object version.
// With `--allow-stale`, `get` accepts expired metadata in the same cases as a mount.
func TestListWaitsForSlowOriginAndSurvivesOutage(t *testing.T) {
	t.Parallel()
	const listDelay = 3500 * time.Millisecond // long enough for a probe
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
	cfg := testConfig(t, server.URL)
	cfg.OriginTimeout = config.Duration(20 * time.Second)
	n := start(t, cfg)
	wantNames := func(want ...string) {
		t.Helper()
		var got []string
		req := objects.ListRequest{URI: "s3://data/d/", Options: map[string]string{"consistency": "ttl=1s"}}
		err := n.List(t.Context(), req, func(e objects.Entry) error {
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
	req := objects.ListRequest{URI: "s3://data/d/", Options: map[string]string{"consistency": "ttl=1s"}, RefuseStale: true}
	err := n.List(t.Context(), req, func(objects.Entry) error { return nil })
	if !errors.Is(control.Classify(err), control.ErrUnreachable) {
		t.Errorf("List without stale metadata: %v, want ErrUnreachable", err)
	}
	st, err := n.Status(t.Context())
	if err != nil || len(st.Outages) != 1 || st.Outages[0].State != "down" || st.StaleAnswers != 1 {
		t.Errorf("Status: %+v, %d stale answers, %v", st.Outages, st.StaleAnswers, err)
	}
}
