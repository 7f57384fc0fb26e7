//go:build apiserver

package main

import (
	"bytes"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

var (
	datasetCount = flag.Int("datasets", 500, "Datasets in BenchmarkIdleDatasets")
	nodeCount    = flag.Int("nodes", 1250, "additional Node objects in BenchmarkIdleDatasets")
)

// BenchmarkIdleDatasets reports the controller's peak memory. It fails if verifications, refreshes
// or a restart of the controller write to the API server.
func BenchmarkIdleDatasets(b *testing.B) {
	const rounds = 4 // of verification per controller
	c := newCluster(b)
	var objects strings.Builder
	for i := range *nodeCount {
		objects.WriteString(nodeYAML(fmt.Sprint("idle-", i), "east"))
	}
	for i := range *datasetCount {
		c.put(fmt.Sprintf("%d/a", i), 4096)
		objects.WriteString(datasetYAML(fmt.Sprint("d", i),
			fmt.Sprintf(`source: {uri: "s3://data/%d"}, credentials: {secretName: keys}, warm: {pin: true, refreshInterval: 20s}`, i)))
	}
	metrics := c.freeAddress()
	args := []string{"--metrics-bind=" + metrics, "--verify-interval=10s"}
	controller := c.startController(args...)
	c.mustRun("admin", objects.String(), "kubectl -n team create --validate=false -f -")
	c.eventually("alice", getDatasets+" -o jsonpath={..cachedPercent}", strings.TrimSpace(strings.Repeat("100 ", *datasetCount)))
	c.awaitReconciles(metrics, *datasetCount) // events are sent asynchronously
	initial := c.writes()

	var peakKiB int
	for restarted := range 2 {
		if restarted == 1 {
			controller = c.startController(args...)
		}
		c.awaitReconciles(metrics, rounds**datasetCount)
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", controller.Process.Pid))
		c.check(err)
		peakKiB = max(peakKiB, numberAfter(status, "VmHWM:"))
		c.check(controller.Process.Signal(syscall.SIGTERM))
		c.check(controller.Wait())
	}
	idle := c.writes() - initial
	fmt.Printf("\n"+`{"name":"idleDatasets","datasets":%d,"nodes":%d,"initialWrites":%d,"idleWrites":%d,"peakMiB":%d}`+"\n",
		*datasetCount, *nodeCount, initial, idle, peakKiB>>10)
	if initial < *datasetCount || idle != 0 {
		b.Errorf("%d initial and %d idle writes, want at least %d and 0", initial, idle, *datasetCount)
	}
}

// writes counts the controller's write requests, except for the events of leader election.
func (c *cluster) writes() int {
	log, err := os.ReadFile(c.path("audit.log"))
	c.check(err)
	return bytes.Count(log, []byte("\n")) - bytes.Count(log, []byte(`"requestURI":"/api/v1/namespaces/shardwell/events`))
}

// awaitReconciles waits for n more successful reconciliations.
func (c *cluster) awaitReconciles(metrics string, n int) {
	count := func() int {
		resp, err := http.Get("http://" + metrics + "/metrics")
		if err != nil {
			return 0 // still starting
		}
		defer resp.Body.Close()
		text, _ := io.ReadAll(resp.Body)
		return numberAfter(text, `controller_runtime_reconcile_total{controller="dataset",result="requeue_after"}`)
	}
	want := count() + n
	c.poll(func() error {
		if got := count(); got < want {
			return fmt.Errorf("%d reconciliations, want %d", got, want)
		}
		return nil
	})
}

func numberAfter(text []byte, label string) (n int) {
	if match := regexp.MustCompile(regexp.QuoteMeta(label) + `\s+(\d+)`).FindSubmatch(text); match != nil {
		n, _ = strconv.Atoi(string(match[1]))
	}
	return n
}
