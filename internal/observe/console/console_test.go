package console

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/observe/admin"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

// A fakeMember has a fixed report.
type fakeMember struct {
	report.UnimplementedReporterServer
	report *report.Report
	usage  *report.Usage // of any dataset
}

func (f fakeMember) GetReport(_ context.Context, req *report.Request) (*report.Report, error) {
	r := proto.CloneOf(f.report)
	r.Usage = slices.Repeat([]*report.Usage{f.usage}, len(req.Datasets))
	return report.ToValidUTF8(r), nil
}

// A scenario describes a cluster. Node i caches i+1 GiB of the dataset, and owns 1 GiB of that.
type scenario struct {
	nodes    int
	name     string // appears in every name; empty for a cluster without data
	degraded bool   // n1 is frozen, n2 is restarting and n3 has a failed disk
	cached   bool   // the kernel serves all reads
	outage   bool   // the origin is down and an upload is stuck
}

// start runs the cluster until the test ends and returns the collector of its first node.
func (sc scenario) start(t *testing.T) (*Collector, *rpctest.Cluster) {
	cluster := rpctest.New(sc.nodes)
	t.Cleanup(cluster.Close)
	status := &report.Status{Node: "n0"}
	ds := evict.Dataset{Origin: "https://s3", Bucket: "data", Prefix: sc.name + "/"}
	var warmUps []*warm.Status
	for i, n := range cluster.Nodes {
		m := &report.Member{Id: n.ID, Name: fmt.Sprintf("n%04d-%s", i, sc.name), Rack: sc.name, State: "alive", OwnedShare: 1 / float64(sc.nodes)}
		r := &report.Report{Version: "v1", Disks: []*report.Disk{{Path: "/" + sc.name, State: "normal", BudgetBytes: 2 << 40}}}
		if sc.name != "" {
			r.Disks[0].UsedBytes = int64(i+1) << 30
			recent := &report.Period{Bottleneck: accounting.Loader, Reason: "no waits", ReadBytes: 1 << 20}
			if i == sc.nodes-1 {
				recent = &report.Period{Bottleneck: accounting.Disk, Reason: "slow disk", ReadBytes: 1 << 20, WaitShare: 0.9}
			}
			r.Jobs = []*report.Job{{Dataset: evictpb.EncodeDataset(ds), ListedBytes: int64(sc.nodes) << 31, Namespace: sc.name, Dir: "/" + sc.name, Recent: recent}}
			rates := &report.Rates{Origin: 1 << 20, Peers: 2 << 20, Read: 4 << 20, Missed: 1 << 20, ActiveMillis: 1000, WaitedMillis: 200}
			if sc.cached {
				r.Jobs[0].Recent = &report.Period{Bottleneck: accounting.Idle, CachedOpens: 7}
				rates = &report.Rates{CachedOpensPerHour: 719} // one in a sample that ended late
			}
			r.History = []*report.Rates{rates, rates, rates}
			r.Transfers = []*report.Transfer{{Uri: "s3://models/" + sc.name, Size: 2, Received: 1, Sent: 1, Rate: 1 << 30}}
			// Only n0 reads this shard. The other nodes own parts of it.
			shard := &report.Transfer{Id: "shard", Uri: "s3://shard", Size: 1 << 20, Received: 2, FromOrigin: min(2, 2*int64(i)), Sent: 1, Rate: 1}
			r.Transfers = append(r.Transfers, shard)
			r.Uploads = &report.Uploads{InProgress: 2, StagedBytes: int64(i) << 20, Stored: 7, Failed: 1}
			warmUps = []*warm.Status{{Description: "s3://warm/" + sc.name, Phase: warm.PhaseWarming, Started: timestamppb.Now()}}
		}
		events := new(admin.Events)
		if sc.outage {
			r.Outages = []*report.Outage{{Origin: "https://s3", Bucket: sc.name, State: "down", Cause: sc.name, StaleAnswers: 3}}
			r.Backlogs = []*report.Backlog{{Uri: "s3://saves/" + sc.name, Bytes: 5 << 30, Error: "denied " + sc.name}}
			r.Jobs[0].Problems = []string{sc.name}
			slog.New(events.Record(slog.NewTextHandler(io.Discard, nil))).Warn("fetch failed", "object", sc.name)
		}
		switch {
		case !sc.degraded:
		case i == 1:
			n.Frozen.Store(true)
		case i == 2:
			m.State = "restarting"
		case i == 3:
			r.Disks[0].State = "down"
		}
		status.Members = append(status.Members, m)
		r.Events = events.List(nil)
		usage := &report.Usage{LocalBytes: int64(i+1) << 30, OwnedBytes: 1 << 30}
		report.RegisterReporterServer(n.Endpoint, fakeMember{report: r, usage: usage})
	}
	contents := new(report.Contents)
	var pins []dataset.Pin
	if sc.name != "" {
		contents.Directories = []*report.Directory{{Uri: "s3://data/" + sc.name + "/", Bytes: 7 << 20, PinnedBytes: 6 << 20, UsedBy: []string{sc.name}}}
		for i := range 60 { // as from a list of files
			prefix := ds
			prefix.Prefix += fmt.Sprint("part-", i)
			pins = append(pins, dataset.Pin{Dataset: prefix, Until: time.Date(2040, 3, 4, 5, 6, 0, 0, time.Local)})
		}
	}
	if sc.degraded {
		contents.Missing = []*report.MissingNode{{Name: "n1"}}
		status.Lost = []*report.LostMember{{Name: "gone-" + sc.name, Since: timestamppb.Now()}}
		status.LostTotal = 1
	}
	c := NewCollector(Config{
		Endpoint: cluster.Nodes[0].Endpoint,
		Status:   func() *report.Status { return status },
		Pins:     func() []dataset.Pin { return pins },
		Contents: func(context.Context) (*report.Contents, error) { return contents, nil },
		WarmUps:  func(context.Context) []*warm.Status { return warmUps },
	})
	cluster.Nodes[0].Go(c.Run)
	return c, cluster
}

// states lists the pages that both TestPages and the browser test check.
var states = map[string]struct {
	scenario
	want []string
}{
	"empty": {scenario{nodes: 1}, []string{"Nothing is cached yet", "No job is using a mount", "<svg"}},
	"degraded": {scenario{nodes: 5, name: "train", degraded: true}, []string{
		"Unhealthy nodes: 3", "omit the 1 ", "not responding", "restarting", "disk down", "≥ 5.0 GiB of 10 GiB",
		"4 of 6 up", ">n0001-train</bdi></a>.</p>", "gone-train</bdi> vanished on", "<td>≥ 6.0 MiB</td>",
	}},
	"outage": {scenario{nodes: 3, name: "train", outage: true}, []string{
		"Origin down:", "has not answered 3 nodes", "expired metadata: 9.", "Upload stuck:", "has 5.0 GiB to upload",
		">origin down<", "fetch failed", "object=train", "of 3 nodes",
	}},
	"hostile": {
		scenario{nodes: 5, name: "\"><img src=x onerror=alert(1)>\u202e\xff数据" + strings.Repeat("w", 900), degraded: true, outage: true},
		[]string{`&lt;img src=x onerror=alert(1)&gt;\u202e\xff数据`},
	},
	"large": {scenario{nodes: 1250, name: "train"}, []string{"1250 matching · page 1 of 25", "s3://models/train", "s3://warm/train"}},
}

func get(h http.Handler, query string) string {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "http://localhost/"+query, nil))
	return w.Body.String()
}

func checkPage(t *testing.T, html string, want ...string) {
	t.Helper()
	for _, text := range want {
		if !strings.Contains(html, text) {
			t.Errorf("page lacks %q; it starts with %.200q", text, html)
		}
	}
	if strings.Contains(html, "<img") {
		t.Error("a name was not escaped")
	}
	if strings.Contains(html, "s3://shard") {
		t.Error("a shard with one reader is listed as a shared download")
	}
	if rows := strings.Count(html, `class="node"`); rows > maxRows {
		t.Errorf("page has %d node rows, want at most %d", rows, maxRows)
	}
}

func TestPages(t *testing.T) {
	for name, tt := range states {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, _ := tt.start(t)
				html := get(Handler(c, ""), "")
				checkPage(t, html, tt.want...)
				t.Logf("%d bytes", len(html))
			})
		})
	}
}

func TestPinsOfFilesAppearInTheirDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := scenario{nodes: 2, name: "train"}.start(t)
		html := get(Handler(c, ""), "")
		checkPage(t, html, "<td>7.0 MiB</td><td>6.0 MiB</td>", "<td>Mar 4 05:06</td>")
		if strings.Contains(html, "part-") {
			t.Error("a pinned prefix is shown as a directory")
		}
	})
}

func TestSilentNodeHasNoFigures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := scenario{nodes: 4, name: "train", degraded: true}.start(t)
		html := get(Handler(c, ""), "?node=n1")
		checkPage(t, html, "Cache used</dt><dd>–<")
		if strings.Contains(html, "0 B") {
			t.Error("an unknown figure is shown as zero")
		}
	})
}

func TestUploadsShowLargestBacklogs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := scenario{nodes: 12, name: "train"}.start(t)
		checkPage(t, get(Handler(c, ""), ""), "66 MiB staged in total; 5 of 12 nodes",
			`<td>2</td><td>11 MiB</td><td>7</td><td class="bad">1</td>`)
	})
}

func TestPassthroughLooksHealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := scenario{nodes: 2, name: "train", cached: true}.start(t)
		checkPage(t, get(Handler(c, ""), ""), "Hit ratio</dt><dd>all cached<", "Passthrough opens</dt><dd>6<",
			"<td>all cached</td><td>14</td>", "saved</dt><dd>0 B<")
	})
}

func TestSelection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := scenario{nodes: 60, name: "train"}.start(t)
		h := Handler(c, "")
		checkPage(t, get(h, ""), "slow disk", "worst of 59")
		checkPage(t, get(h, "?q=N005"), ">10 matching", "n0059")
		checkPage(t, get(h, "?q=<img&page=-4"), ">0 matching")
		checkPage(t, get(h, "?page=99"), "page 2 of 2", "n0059")
		link := regexp.MustCompile(`\?dataset=\w+`).FindString(get(h, ""))
		checkPage(t, get(h, link), "n0059", "<td>60 GiB</td>", "slow disk", "through 60 mounts")
		checkPage(t, get(h, "?node=n59"), "slow disk", "through 1 mount<", "60 GiB of 2.0 TiB")
		if strings.Contains(get(h, "?node=n7"), "slow disk") {
			t.Error("the page of a node shows the mount of another")
		}
		checkPage(t, get(h, "?node=<img"), "not a member")
		checkPage(t, get(h, "?dataset=<img"), "no longer among")
	})
}

func TestViewersShareOnePoll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, cluster := scenario{nodes: 3, name: "train"}.start(t)
		h, calls := Handler(c, ""), &cluster.Nodes[1].Received
		get(h, "")
		calls.Store(0)
		time.Sleep(time.Hour + time.Second)
		if n := calls.Load(); n != 0 {
			t.Errorf("%d calls without viewers", n)
		}
		var viewers sync.WaitGroup
		for range 100 {
			viewers.Go(func() { checkPage(t, get(h, ""), "<dd>3.0 MiB/s", "<dd>12 MiB/s", "<dd>75%", "<dd>20%") })
		}
		viewers.Wait()
		if n := calls.Load(); n != 1 {
			t.Errorf("%d calls for 100 viewers, want 1", n)
		}
	})
}

// The owners of a dataset may be gone while another node has a copy.
func TestCopiesCountAsCached(t *testing.T) {
	s := snapshot{Self: &report.Status{Members: []*report.Member{{Id: "a"}, {Id: "b"}}}, Datasets: make([]datasetRow, 1)}
	s.addNodes(map[string]*report.Report{
		"a": {Usage: []*report.Usage{{LocalBytes: 100, OwnedBytes: 30}}},
		"b": {Usage: []*report.Usage{{LocalBytes: 40, OwnedBytes: 30}}},
	})
	if d := s.Datasets[0]; d.Cached != 100 || d.Total != 140 {
		t.Errorf("%d bytes are cached and %d stored, want 100 and 140", d.Cached, d.Total)
	}
}

func TestAccess(t *testing.T) {
	c, _ := scenario{nodes: 1}.start(t)
	for _, tt := range []struct {
		password, method, host, given string
		want                          int
	}{
		{"", "GET", "[::1]:80", "", 200},
		{"", "GET", "localhost.example.com", "", 403},
		{"", "POST", "localhost", "", 405},
		{"secret", "GET", "localhost", "", 401},
		{"secret", "GET", "example.com", "wrong", 401},
		{"secret", "GET", "example.com", "secret", 200},
	} {
		w, r := httptest.NewRecorder(), httptest.NewRequest(tt.method, "http://"+tt.host+"/", nil)
		r.SetBasicAuth("", tt.given)
		Handler(c, tt.password).ServeHTTP(w, r)
		if w.Code != tt.want {
			t.Errorf("%+v: status %d", tt, w.Code)
		}
	}
	if _, err := ReadPassword(os.DevNull); err == nil {
		t.Error("ReadPassword accepted an empty file")
	}
}

// Data that one mount has prefetched and another has read from the cache was still downloaded.
func TestPrefetchedDataIsNoHit(t *testing.T) {
	s := summarize([]*report.Rates{{Read: 200}, {Read: 200}, {Origin: 300}})
	job := groupJobs(mountRows([]nodeRow{{Member: new(report.Member), Report: &report.Report{Jobs: []*report.Job{
		{Recent: &report.Period{OriginBytes: 300}},
		{Recent: &report.Period{ReadBytes: 400, SavedBytes: 400}},
	}}}}))[0]
	if s.HitRatio != 0.25 || job.HitRatio() != 0.25 {
		t.Errorf("the hit ratio is %v for the cluster and %v for the job, want 0.25", s.HitRatio, job.HitRatio())
	}
}
