package node

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/peer/slow"
)

// SEMANTICS O13: During an origin outage, `shardwell get`, `warm` and `snapshot` fail once their cached metadata has
// expired. `get --allow-stale` accepts expired metadata within the age limits of O5.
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

func TestSlowMemberIsNamedOnOtherNodes(t *testing.T) {
	t.Parallel()
	needMounts(t)
	server := httptest.NewServer(proxyTo(t, newOrigin(t, map[string][]byte{"a": {1}})))
	t.Cleanup(server.Close)
	nodes := startCluster(t, server.URL, 3, func(_ int, cfg *config.Config) { cfg.MetricsBind = "127.0.0.1:0" })
	n, sick := nodes[1], nodes[2]
	n.mountOn(t, "s3://data")
	nodes[0].admin.Slow.Exclude(&slow.Exclusion{Member: sick.id, Scope: string(slow.AllReads), Cause: slow.Disk, Factor: 7})
	until(t, "status names the member", func() bool {
		return slices.ContainsFunc(n.admin.Status().Members, func(m *report.Member) bool {
			return m.Id == sick.id && m.SlowCause == "disk" && m.SlowFactor == 7
		})
	})
	if got := n.mountStatus(n.mounts.All()[0]); !strings.Contains(got, sick.name+" is 7.0 times slower") {
		t.Errorf("the status of the mount does not name the member: %s", got)
	}
	if got := value(scrape(t, n), "shardwell_peer_slow_factor", sick.name, sick.id, "disk"); got != 7 {
		t.Errorf("the metric is %v, want 7", got)
	}
}
