package e2e_test

import (
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// Two replicas survive two failures without the origin if there is time for repair between them.
func TestReplicasAreRepairedDuringAnOutage(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 4})
	objects := put(t, c, "d/", 36, 300<<10)
	uri := "s3://" + bucket + "/d/"
	_, err := c.Nodes[0].Run("warm", "--replicas", "2", "--pin", uri)
	must(t, err)
	must(t, c.Origin.Stop())
	must(t, c.Nodes[0].Kill())
	var dir string
	for _, n := range c.Nodes[1:] {
		dir = mountOn(t, n, uri)
	}
	waitFor(t, "the survivors store two copies", func() bool {
		var stored int64
		for _, n := range c.Nodes[1:] {
			st, err := n.Status()
			must(t, err)
			stored += st.Datasets[0].LocalBytes
		}
		return stored == 2*sizeOf(objects)
	})
	must(t, c.Nodes[1].Kill())
	must(t, readAll(map[string]string{"": dir}, "d/", objects))
}

func TestCommandsWorkWithAFrozenMember(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3})
	put(t, c, "d/", 1, 1000)
	n, frozen, uri := c.Nodes[0], c.Nodes[2], "s3://"+bucket+"/d/"
	timed := func(what string, f func()) {
		begin := time.Now()
		f()
		t.Logf("%s: %v", what, time.Since(begin).Round(time.Millisecond))
	}
	timed("mount in a healthy cluster", func() { mountOn(t, n, "s3://"+bucket) })
	must(t, frozen.Proc.Signal(syscall.SIGSTOP))
	defer func() { must(t, frozen.Proc.Signal(syscall.SIGCONT)) }()
	timed("first mount", func() { mountOn(t, n, uri) })
	timed("second mount", func() { mountOn(t, n, uri, "--cache-policy", "lru") })
	timed("status", func() {
		if st, err := n.Status(); err != nil || !slices.Contains(st.Unresponsive, frozen.Name) {
			t.Errorf("unresponsive members = %q, %v; want %s", st.Unresponsive, err, frozen.Name)
		}
	})
	timed("refresh", func() {
		if r, err := n.Run("refresh", uri); err != nil || !strings.Contains(r.Stderr, frozen.Name) {
			t.Errorf("refresh printed %q, %v; want a warning about %s", r.Stderr, err, frozen.Name)
		}
	})
}

func TestAutomaticFillCoversOnlyTheSeries(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2})
	put(t, c, "d/ckpt-", 3, 5<<20)
	shards := put(t, c, "d/train-", 8, 5<<20)
	c.Origin.Reset()
	// Only a stream that mostly waits starts a download, and this latency ensures that on a busy machine too.
	c.Origin.SetProfile(origin.Profile{FirstByte: time.Second})
	dir := mountOn(t, c.Nodes[0], "s3://"+bucket+"/d", "--background-fill", "auto", "--prefetch-shards", "0")
	for _, key := range []string{"d/train-0005", "d/train-0001", "d/train-0003", "d/train-0007", "d/train-0000"} {
		must(t, readAll(map[string]string{"": dir}, "d/", map[string]dataset.Random{key: shards[key]}))
	}
	waitFor(t, "the series is cached", func() bool { return c.Origin.Requests().Bytes() >= sizeOf(shards) })
	must(t, readAll(map[string]string{"": dir}, "d/", shards))
	wantOrigin(t, c.Origin, sizeOf(shards), "filling one of two series")
}
