//go:build overload

package e2e_test

import (
	"flag"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

var busyProcesses = flag.Int("busy", 40, "busy processes in TestOverloadExcludesNoOwner; 40 suit two cores")

// keepBusy runs processes that only use CPU time, until the test ends.
func keepBusy(t *testing.T, count int) {
	for range count {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", "while :; do :; done")
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		must(t, cmd.Start())
		t.Cleanup(func() { cmd.Wait() })
	}
}

// ownerExclusions returns the log lines in which a node has excluded an owner. Unlike the status, the logs also show
// exclusions that have expired.
func ownerExclusions(c *cluster.Cluster) (lines []string) {
	for _, n := range c.Nodes {
		for line := range strings.Lines(n.Proc.Output()) {
			if strings.Contains(line, "excluding a slow member") && !strings.Contains(line, "relay") {
				lines = append(lines, n.Name+": "+line)
			}
		}
	}
	return lines
}

// Three healthy nodes run two epochs and a restore on a machine that has far more work than cores.
func TestOverloadExcludesNoOwner(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Flags: []string{"--stripe-threshold", "16Mi"}})
	shards := put(t, c, "shards/", 32, 4<<20)
	model := put(t, c, "model/", 1, 32<<20)
	shardDirs := mount(t, c, "s3://"+bucket+"/shards")
	modelDirs := mount(t, c, "s3://"+bucket+"/model")
	c.Origin.Reset()
	keepBusy(t, *busyProcesses)
	for epoch := range 2 {
		readEpoch(t, shardDirs[c.Nodes[2*epoch]], shardDirs[c.Nodes[1]], shards)
	}
	must(t, readAll(modelDirs, "model/", model))
	t.Logf("the origin sent %.3f copies", float64(c.Origin.Requests().Bytes())/float64(sizeOf(shards)+sizeOf(model)))
	for _, line := range ownerExclusions(c) {
		t.Error(line)
	}
}

// readEpoch has one node read all shards at once, and another read them one by one. Such uneven work is the hardest
// case: the second node compares the first with an idle third.
func readEpoch(t *testing.T, busyDir, calmDir string, shards map[string]dataset.Random) {
	read := func(dir, key string) {
		if err := dataset.CompareFile(filepath.Join(dir, filepath.Base(key)), shards[key]); err != nil {
			t.Error(err)
		}
	}
	var workers sync.WaitGroup
	for key := range shards {
		workers.Go(func() { read(busyDir, key) })
	}
	for key := range shards {
		read(calmDir, key)
	}
	workers.Wait()
}
