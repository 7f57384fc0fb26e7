package e2e_test

import (
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// wantMemoryWithin samples the node's anonymous memory while load runs.
func wantMemoryWithin(t *testing.T, n *cluster.Node, limit int64, what string, load func()) {
	t.Helper()
	done := make(chan struct{})
	var peak int64
	var sampler sync.WaitGroup
	sampler.Go(func() {
		for {
			used, _ := n.Proc.AnonymousMemory() // the load fails if the node has exited
			peak = max(peak, used)
			select {
			case <-done:
				return
			case <-time.After(10 * time.Millisecond):
			}
		}
	})
	defer func() {
		close(done)
		sampler.Wait()
		t.Logf("%s: peak of %d MiB", what, peak>>20)
		if peak == 0 || peak > limit {
			t.Errorf("%s took %d MiB, want at most %d", what, peak>>20, limit>>20)
		}
	}()
	load()
}

func TestMemoryStaysWithinLimit(t *testing.T) {
	const limit = 256 << 20
	m := origin.NewMemory()
	objects := putInMemory(m, "data/", 2, 8<<20)
	c := start(t, cluster.Options{Nodes: 1, Origin: origin.Options{Store: m}, Flags: []string{"--memory", "256Mi"}})
	n := c.Nodes[0]
	dirs := make(map[int]string)
	for i := range 100 {
		dirs[i] = mountOn(t, n, "s3://"+bucket+"/data")
	}
	wantMemoryWithin(t, n, limit, "reading 100 mounts", func() { must(t, readAll(dirs, "data/", objects)) })
}
