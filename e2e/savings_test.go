package e2e_test

import (
	"encoding/json"
	"io"
	"math"
	"net/http"
	"os/exec"
	"regexp"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

func consolePage(t *testing.T, n *cluster.Node) string {
	client := &http.Client{Transport: &http.Transport{DialContext: n.Host.Dial, DisableKeepAlives: true}}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://127.0.0.1:7952/", nil)
	must(t, err)
	response, err := client.Do(req)
	must(t, err)
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	must(t, err)
	return string(page)
}

// Data that was read once has saved nothing, even after a node that downloaded some of it has gone.
func TestSavingsOutlastANode(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Flags: []string{"--console-bind", "127.0.0.1:7952"}})
	n := c.Nodes[0]
	objects := put(t, c, "d/", 24, 2<<20)
	must(t, readAll(map[*cluster.Node]string{n: mountOn(t, n, bucketURI+"d/")}, "d/", objects))
	wantOrigin(t, c.Origin, sizeOf(objects), "one read")
	must(t, c.Nodes[2].Kill())
	savings := regexp.MustCompile(`saved</dt><dd>([^<]*)</dd><dd><small>of 48 MiB read`)
	var saved string
	eventually(t, time.Minute, "the console has counted the reads", func() (bool, string) {
		page := consolePage(t, n)
		match := savings.FindStringSubmatch(page)
		if match != nil {
			saved = match[1]
		}
		return match != nil, page
	})
	if saved != "0 B" {
		t.Errorf("%s count as saved", saved)
	}
}

// Reads that the kernel serves count as saved, as far as programs have really read.
func TestSavingsIncludeWhatTheKernelServes(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--console-bind", "127.0.0.1:7952"}})
	n := c.Nodes[0]
	size := float64(sizeOf(put(t, c, "d/large/", 4, 8<<20)) + sizeOf(put(t, c, "d/small/", 64, 128<<10)))
	dir := mountOn(t, n, bucketURI+"d/", "--allow-other")
	var read float64
	var r mountReport
	for _, step := range []struct {
		script string
		epochs float64
	}{
		{"cat */*", 1},
		{"cat */* | cksum; cksum */*", 2},
		{"head -c 8 */*; for f in large/*; do head -c 8 $f; done", 0},
		{"for f in large/*; do cksum $f; done; cksum small/*; head -c 8 */*", 1},
		{"cksum */*", 1},
	} {
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", `cd "$0"; `+step.script, dir)
		must(t, cmd.Run())
		read += step.epochs * size
		want := read - float64(c.Origin.Requests().Of(origin.OpGet).Bytes())
		awaitReport(t, c, dir, step.script, func(r mountReport) bool { return float64(r.Total.SavedBytes) > want-size/20 })
		must(t, json.Unmarshal([]byte(statusOf(t, c, dir, "--json")), &r))
		if got := float64(r.Total.SavedBytes); math.Abs(got-want) > size/20 {
			t.Fatalf("after %q, %.0f bytes count as saved; by the origin's count %.0f", step.script, got, want)
		}
	}
	metrics, err := n.Metrics()
	must(t, err)
	if got := metrics.Sum("shardwell_mount_estimated_read_bytes_total"); got == 0 ||
		math.Abs(got-float64(r.Total.EstimatedBytes)) > size/20 {
		t.Errorf("the metrics estimate %.0f bytes, and the status %d", got, r.Total.EstimatedBytes)
	}
	eventually(t, time.Minute, "the console marks the estimate", func() (bool, string) {
		page := consolePage(t, n)
		return regexp.MustCompile(`saved</dt><dd>≈ 1(5[89]|6[012]) MiB<`).MatchString(page), page
	})
}
