package admin

import (
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/report"
)

func get(h http.Handler, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w
}

func TestHandler(t *testing.T) {
	for _, tt := range []struct {
		health Health
		path   string
		code   int
		body   string
	}{
		{Health{Resuming: 2}, "/healthz", 200, "ok"},
		{Health{}, "/readyz", 503, "starting"},
		{Health{Ready: true, Resuming: 2}, "/readyz", 503, "resuming 2 mounts"},
		{Health{Ready: true, Seeds: &report.Seeds{Configured: 3}}, "/readyz", 200, "none of 3 seeds"},
		{Health{Ready: true}, "/readyz", 200, "ready\n"},
		{Health{}, "/metrics", 200, "go_goroutines"},
		{Health{}, "/debug/pprof/heap", 404, ""},
	} {
		w := get(Handler(prometheus.NewRegistry(), prometheus.NewRegistry(), "", func() Health { return tt.health }), tt.path)
		if w.Code != tt.code || !strings.Contains(w.Body.String(), tt.body) {
			t.Errorf("GET %s with %+v = %d %q, want %d %q", tt.path, tt.health, w.Code, w.Body, tt.code, tt.body)
		}
	}
}

func TestPprofHandler(t *testing.T) {
	for path, want := range map[string]int{
		"http://localhost:6060/debug/pprof/heap":        200,
		"http://[::1]:6060/debug/pprof/heap":            200,
		"http://127.0.0.1/debug/pprof/block":            400,
		"http://127.0.0.1/debug/pprof/cmdline":          404,
		"http://localhost.example.com/debug/pprof/heap": 403,
	} {
		if got := get(PprofHandler(), path).Code; got != want {
			t.Errorf("GET %s = %d, want %d", path, got, want)
		}
	}
}

func TestContentionIsSampledOnlyDuringARequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		code := make(chan int)
		go func() { code <- get(PprofHandler(), "http://localhost/debug/pprof/mutex?seconds=5").Code }()
		synctest.Wait()
		during := runtime.SetMutexProfileFraction(-1)
		status := <-code
		if after := runtime.SetMutexProfileFraction(-1); during == 0 || after != 0 || status != http.StatusOK {
			t.Errorf("status %d, with rate %d during the request and %d after it", status, during, after)
		}
	})
}

func TestDashboardUsesExistingMetrics(t *testing.T) {
	dashboard, err := os.ReadFile("../../../deploy/grafana/shardwell.json")
	if err != nil {
		t.Fatal(err)
	}
	names := regexp.MustCompile(`(shardwell_\w+?)(_bucket|_sum|_count)?\b`).FindAllStringSubmatch(string(dashboard), -1)
	if len(names) == 0 {
		t.Fatal("dashboard uses no metrics")
	}
	for _, name := range names {
		if !slices.ContainsFunc(Metrics(), func(m Metric) bool { return m.Name == name[1] }) {
			t.Errorf("dashboard uses unknown metric %s", name[0])
		}
	}
}

func TestBroadcasts(t *testing.T) {
	got := Broadcasts([]*report.Transfer{
		{Id: "1", Uri: "s3://b/a", Size: 100, Cached: 100, Received: 100, FromOrigin: 80, Sent: 100, Seconds: 10, Rate: 1},
		{Id: "one reader", Size: 100, Cached: 100, Received: 100, FromOrigin: 100, Sent: 100},
		{Id: "one reader", Size: 100, Received: 100, Rate: 1},
		{Id: "one node", Size: 100, Cached: 50, Received: 50, FromOrigin: 50},
		{Id: "1", Uri: "s3://b/a", Size: 100, Cached: 40, Received: 40, FromOrigin: 20, Sent: 20, Seconds: 10, Rate: 2},
		{Id: "idle", Size: 100, Cached: 100, Received: 100, Sent: 100, IdleSeconds: 60},
		{Id: "1", Uri: "s3://b/a", Size: 100},
		{Id: "idle", Size: 100, Cached: 100, Received: 100, IdleSeconds: 60},
	})
	want := &report.Broadcast{
		Object: "s3://b/a", NodesDone: 1, NodesReceiving: 1, BytesPerSecond: 3, OriginCopies: 1, MaxOverMeanSent: 100.0 * 2 / 120,
	}
	if len(got) != 1 || !proto.Equal(got[0], want) {
		t.Errorf("Broadcasts = %+v, want %+v", got, want)
	}
}

func TestOnlyUnfinishedTransfersAreReceiving(t *testing.T) {
	source := &report.Transfer{Size: 100, Cached: 100, Received: 100, Sent: 100}
	for name, tt := range map[string]struct {
		transfer        *report.Transfer
		done, receiving int
	}{
		"in progress":          {&report.Transfer{Size: 100, Cached: 40, Received: 40, Rate: 8}, 1, 1},
		"streaming":            {&report.Transfer{Size: 100, Received: 40, Rate: 8}, 1, 1},
		"streamed to the end":  {&report.Transfer{Size: 100, Received: 100, Rate: 8}, 2, 0},
		"read in part":         {&report.Transfer{Size: 100, Cached: 40, Received: 40, IdleSeconds: 6}, 1, 0},
		"sending its own part": {&report.Transfer{Size: 100, Cached: 40, Received: 40, Sent: 40}, 1, 0},
	} {
		got := Broadcasts([]*report.Transfer{source, tt.transfer})
		if len(got) != 1 || int(got[0].NodesDone) != tt.done || int(got[0].NodesReceiving) != tt.receiving {
			t.Errorf("%s: Broadcasts = %+v, want %d done and %d receiving", name, got, tt.done, tt.receiving)
		}
	}
}

func TestFinishedBroadcastReportsAverageRate(t *testing.T) {
	done := &report.Transfer{Id: "1", Size: 100, Cached: 100, Received: 100, Sent: 50, Seconds: 10, Rate: 1}
	if got := Broadcasts([]*report.Transfer{done, done}); len(got) != 1 || got[0].BytesPerSecond != 20 {
		t.Errorf("Broadcasts = %+v, want one at 20 B/s", got)
	}
}

func TestNamesNeedThePassword(t *testing.T) {
	named := prometheus.NewGauge(prometheus.GaugeOpts{Name: "confidential"})
	for _, password := range []string{"", "secret"} {
		h := Handler(prometheus.NewRegistry(), named, password, nil)
		for _, header := range []string{"", "Bearer ", "Bearer secre", "Bearer secrets", "secret", "Bearer secret"} {
			r := httptest.NewRequest(http.MethodGet, "/metrics", nil)
			r.Header.Set("Authorization", header)
			w := httptest.NewRecorder()
			h.ServeHTTP(w, r)
			want := password == "secret" && header == "Bearer secret"
			shown := strings.Contains(w.Body.String(), "confidential")
			if shown != want || (w.Code == http.StatusOK) != (want || header == "") {
				t.Errorf("password %q, header %q: status %d, names shown: %t", password, header, w.Code, shown)
			}
		}
	}
}

func TestHistoryHoldsRecentRates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h history
		start := time.Now()
		go h.record(t.Context(), func() *report.Rates {
			c := accounting.Counters{Active: time.Since(start)}
			n := int64(c.Active.Seconds())
			c.Waited[activity.Peers] = c.Active / 5
			c.Bytes[activity.FromOrigin] = n
			c.Bytes[activity.FromDisk] = 3 * n
			c.Bytes[activity.FromPassthrough] = 100 * n
			c.CachedOpens = n
			return totals(&report.Bytes{FetchedFromOrigin: n, FetchedFromPeers: 2 * n}, c)
		})
		time.Sleep(time.Hour)
		want := &report.Rates{Origin: 1, Peers: 2, Read: 4, Local: 3, Missed: 1, ActiveMillis: 1000, WaitedMillis: 200, CachedOpensPerHour: 3600}
		if got := h.list(); len(got) != report.HistorySamples || !proto.Equal(got[0], want) {
			t.Errorf("got %v, want %d times %v", got, report.HistorySamples, want)
		}
	})
}

func TestNodesSampleAtTheSameTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var nodes [2]history
		for i := range nodes {
			go nodes[i].record(t.Context(), func() *report.Rates { return new(report.Rates) })
			time.Sleep(2 * time.Second)
		}
		time.Sleep(2 * time.Second)
		if a, b := len(nodes[0].list()), len(nodes[1].list()); a != 1 || b != 1 {
			t.Errorf("the nodes have %d and %d samples, want one each", a, b)
		}
	})
}
