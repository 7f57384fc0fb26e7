package e2e_test

import (
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// broadcastLink is slow enough to inject a fault during a broadcast.
var broadcastLink = cage.Link{RateMbit: 100, QueueMS: 50}

// Halfway through a broadcast, one node is killed and another starts to read.
func TestBroadcastWithKillAndLateReader(t *testing.T) {
	const size = 96 << 20
	c := start(t, cluster.Options{Nodes: 5, OriginLink: broadcastLink, NodeLink: broadcastLink, Flags: []string{"--stripe-threshold", "16Mi"}})
	objects := put(t, c, "model/", 1, size)
	dirs := mount(t, c, "s3://"+bucket+"/model")
	victim, late := c.Nodes[3], c.Nodes[4]
	c.Origin.Reset()
	before, _, err := c.Nodes[0].Host.Bytes()
	must(t, err)

	key := "model/0000"
	read := func(n *cluster.Node) error {
		return dataset.CompareFile(filepath.Join(dirs[n], strings.TrimPrefix(key, "model/")), objects[key])
	}
	var wg sync.WaitGroup
	for _, n := range c.Nodes[:4] {
		wg.Go(func() {
			if err := read(n); err != nil && n != victim {
				t.Errorf("%s: %v", n.Name, err)
			}
		})
	}
	eventually(t, time.Minute, "half of the object", func() (bool, string) {
		now, _, err := c.Nodes[0].Host.Bytes()
		return err == nil && now-before > size/2, "too few bytes"
	})
	must(t, victim.Kill())
	if err := read(late); err != nil {
		t.Errorf("%s: %v", late.Name, err)
	}
	wg.Wait()
	wantOriginAtMost(t, c.Origin, size*5/4, "a node killed, one late")
	s, err := late.Status()
	must(t, err)
	if len(s.Broadcasts) != 1 {
		t.Errorf("the status shows %d broadcasts: %+v", len(s.Broadcasts), s.Broadcasts)
	}
}

// Concurrent get commands share one origin copy without a mount.
func TestGetInAllNodes(t *testing.T) {
	const size = 40 << 20
	c := start(t, cluster.Options{Nodes: 3})
	objects := put(t, c, "models/ckpt/", 2, size)
	c.Origin.Reset()
	var wg sync.WaitGroup
	for _, n := range c.Nodes {
		wg.Go(func() {
			dir := filepath.Join(c.Cage.Dir, n.Name, "got")
			if _, err := n.Run("get", "s3://"+bucket+"/models/ckpt", dir); err != nil {
				t.Error(err)
				return
			}
			for key, want := range objects {
				if err := dataset.CompareFile(filepath.Join(dir, filepath.Base(key)), want); err != nil {
					t.Errorf("%s: %v", n.Name, err)
				}
			}
		})
	}
	wg.Wait()
	wantOrigin(t, c.Origin, 2*size, "three nodes download one object")
}

// SEMANTICS C7: When many nodes read one large object at the same time, the origin sends it once, and no node sends
// more than a few times as much as it received. This holds even if the caches are full, provided that the chunks in
// transit fit in `--relay-reserve`.
func TestBroadcastWithFullCaches(t *testing.T) {
	const (
		keptBytes = 64 << 20 // per node, excluding the relay reserve
		shards    = 300
		size      = 128 << 20
	)
	c := start(t, cluster.Options{Nodes: 4, CacheSize: "128Mi",
		Flags: []string{"--relay-reserve", "64Mi", "--stripe-threshold", "16Mi", "--memory", "64Mi"}})
	inUse := put(t, c, "shards/", shards, 1<<20)
	objects := put(t, c, "model/", 1, size)
	must(t, readAll(mount(t, c, "s3://"+bucket+"/shards"), "shards/", inUse))
	for _, n := range c.Nodes {
		s, err := n.Status()
		must(t, err)
		if used := s.Disks[0].UsedBytes; used < keptBytes*9/10 {
			t.Fatalf("%s is not full: %d bytes", n.Name, used)
		}
		must(t, n.Host.Shape(broadcastLink))
	}
	must(t, c.Origin.Host.Shape(broadcastLink))
	dirs := mount(t, c, "s3://"+bucket+"/model")
	c.Origin.Reset()
	must(t, readAll(dirs, "model/", objects))
	// Allow for hedged requests on a loaded machine. Without the relay reserve, the origin sends at
	// least 1.4 copies.
	wantOriginAtMost(t, c.Origin, size*11/10, "four full nodes restore at once")
}
