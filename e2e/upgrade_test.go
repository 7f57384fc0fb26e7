//go:build upgrade

package e2e_test

import (
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A cluster of the commit in testdata/upgrade-from is upgraded one node at a time. In every mix of
// versions, the mounts and the pin survive, peers serve the data, and each node can save files.
func TestRollingUpgrade(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Keeper: true, Binary: earlierBinary(t)})
	const steps = 3
	var checks []func()
	for step := range steps {
		// Each step reads a new dataset, which the readers must fetch from their peers. It has two
		// replicas because the others route around a restarted node until they rebuild their rings.
		prefix := fmt.Sprintf("d%d/", step)
		objects := put(t, c, prefix, 12, 300<<10)
		_, err := c.Nodes[0].Run("warm", "--pin", "--replicas", "2", bucketURI+prefix)
		must(t, err)
		dirs := mount(t, c, bucketURI+prefix)
		checks = append(checks, func() {
			c.Origin.Reset()
			must(t, readAll(dirs, prefix, objects))
			writeTest{T: t, c: c}.wantNoDownloads()
		})
	}
	outputs := mount(t, c, bucketURI+"out", "--writable", peerDurability)

	for step, upgraded := range c.Nodes {
		must(t, upgraded.Stop())
		upgraded.Binary = c.Tools.Shardwell
		must(t, upgraded.Start())
		must(t, c.WaitMembers(len(c.Nodes)))
		checks[step]()
		for _, n := range c.Nodes {
			saveAndReadEverywhere(t, n, outputs, fmt.Sprintf("%s-%d", n.Name, step))
			// The job's coordinator and workers have different versions, and the pin must reach all.
			prefix := fmt.Sprintf("new-%s-%d/", n.Name, step)
			put(t, c, prefix, 6, 1000)
			_, err := n.Run("warm", "--pin", bucketURI+prefix)
			must(t, err)
		}
		wantPins(t, c, steps+(step+1)*len(c.Nodes))
	}
}

// A node that has run this version goes back to the earlier one, and keeps its mounts, its cache and the pin.
func TestRollingUpgradeCanBeUndone(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true, Binary: earlierBinary(t)})
	replaceDaemons := func(binary string) {
		for _, n := range c.Nodes {
			must(t, n.Stop())
			n.Binary = binary
			must(t, n.Start())
			must(t, c.WaitMembers(len(c.Nodes)))
		}
	}
	replaceDaemons(c.Tools.Shardwell)
	objects := put(t, c, "d/", 12, 300<<10)
	_, err := c.Nodes[0].Run("warm", "--pin", "--replicas", "2", bucketURI+"d/")
	must(t, err)
	dirs := mount(t, c, bucketURI+"d/")
	outputs := mount(t, c, bucketURI+"out", "--writable", peerDurability)
	saveAndReadEverywhere(t, c.Nodes[0], outputs, "before")

	replaceDaemons(earlierBinary(t))
	c.Origin.Reset()
	must(t, readAll(dirs, "d/", objects))
	writeTest{T: t, c: c}.wantNoDownloads()
	saveAndReadEverywhere(t, c.Nodes[0], outputs, "after")
	wantPins(t, c, 1)
}

// A rollback keeps a team's pin and the saves that await upload. A program that holds a lock can still save its file.
// Once the nodes are upgraded again, the pin is still the team's, and an unmount frees the lock.
func TestRollingUpgradeCanBeUndoneWhileInUse(t *testing.T) {
	s := startSharedNodes(t)
	replaceDaemons := func(binary string) {
		for _, n := range s.Nodes {
			must(t, n.Stop())
			n.Binary = binary
			must(t, n.Start())
			must(t, s.WaitMembers(len(s.Nodes)))
		}
	}
	put(t, s.Cluster, "alice/train/", 8, 1<<20+3)
	s.alice.run(0, "pinned until", "mkdir data; shardwell mount s3://data/alice data; shardwell warm data/train --pin")

	locked := newWriteTest(t, s.Cluster)
	holder := locked.console(locked.a)
	holder.do(`f = open("state", "w"); flock(f, LOCK_EX); f.write("before"); f.flush()`)
	locked.console(locked.b).expect("EAGAIN", `flock(open("state", "a"), LOCK_EX|LOCK_NB)`)

	outputs := mount(t, s.Cluster, bucketURI+"out", "--writable", peerDurability)
	s.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpOther && r.Key == "out/pending" {
			return &origin.Fault{Status: 500}
		}
		return nil
	})
	content := randomText(600 << 10)
	must(t, os.WriteFile(outputs[s.Nodes[0]]+"/pending", []byte(content), 0o644))

	replaceDaemons(earlierBinary(t))
	s.Origin.SetFault(nil)
	waitFor(t, "the pending save is uploaded", func() bool {
		_, err := s.Nodes[1].Command("sync", outputs[s.Nodes[1]])
		return err == nil
	})
	uploaded := locked
	uploaded.prefix = "out/"
	if uploaded.stored("pending") != content {
		t.Error("the pending save has not reached the bucket")
	}
	holder.do(`f.write(" and after"); f.close()`)
	locked.want("state", "before and after")
	// The check waits until the ring includes the node that was restarted last. Until then, reads would avoid it.
	s.alice.run(0, "8.0 MiB cached", "shardwell warm data/train --check")
	s.Origin.Reset()
	s.alice.run(0, "", "cat data/train/* >/dev/null")
	wantOrigin(t, s.Origin, 0, "a rollback")

	replaceDaemons(s.Tools.Shardwell)
	s.alice.run(0, "pins? removed", "shardwell warm data/train --pin=0")
	holder.kill()
	must(t, s.Nodes[0].Umount(strings.TrimSuffix(locked.a, "/")))
	waitFor(t, "the lock is free", func() bool {
		rival := locked.console(locked.b)
		defer rival.kill()
		rival.send(`flock(open("state", "a"), LOCK_EX|LOCK_NB)`)
		return rival.result() == "ok"
	})
}

// Files that are open during an upgrade follow the default patterns, and an earlier peer holds the second copies of
// a mount that has its own.
func TestRollingUpgradeOfOpenFiles(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true, Binary: earlierBinary(t)})
	w := newWriteTest(t, c, peerDurability)
	w.save(w.a+"part", "good")
	w.save(w.a+"model.pt", "good")
	err := w.pausedAt(`def append():
    for line in "12":
        with open("log", "a") as f: f.write(line)
append()
for name in "part", "model.pt": os.write(os.open(name, os.O_WRONLY|os.O_TRUNC), bytes(1))
pause()
append()
os.kill(os.getpid(), 9)`, func() {
		c.Nodes[0].Binary = c.Tools.Shardwell
		w.upgrade()
		w.ok(c.WaitMembers(len(c.Nodes)))
	})
	if !strings.Contains(fmt.Sprint(err), "signal: killed") {
		t.Errorf("the program ended with %v", err)
	}
	w.want("log", "1212")
	w.want("part", "\x00")
	w.want("model.pt", "good")
	w.wantPrevious("good")

	dir := mountOn(t, c.Nodes[0], bucketURI+"patterns", "--writable", peerDurability, "--atomic-files=*", "--lazy-appends=none")
	fallbacks := func() float64 {
		m, err := c.Nodes[0].Metrics()
		w.ok(err)
		return m.Sum("shardwell_durability_fallbacks_total")
	}
	waitFor(t, "the earlier peer accepts a second copy", func() bool {
		before := fallbacks()
		w.save(dir+"/f", randomText(600<<10))
		return fallbacks() == before
	})
}

func earlierBinary(t *testing.T) string {
	earlier := os.Getenv("E2E_EARLIER_BIN")
	if earlier == "" {
		t.Fatal("E2E_EARLIER_BIN is not set; run make e2e-upgrade")
	}
	return earlier
}

// In every mix of versions across zones, also while a node is away, all nodes can read pinned, uncached and just
// saved files. Afterwards no read crosses zones.
func TestRollingUpgradeWithZones(t *testing.T) {
	zones := []string{"a", "b", "a", "c", "b"}
	c := start(t, cluster.Options{Nodes: len(zones), Zones: zones, Keeper: true, Binary: earlierBinary(t)})
	var reads []func(map[*cluster.Node]string) // each of files that no node has read
	for i := range 2*len(zones) + 1 {
		pinned := put(t, c, fmt.Sprintf("d/pinned/%d/", i), 6, 300<<10)
		cold := put(t, c, fmt.Sprintf("d/cold/%d/", i), 1, 9<<20) // large enough to be relayed
		reads = append(reads, func(dirs map[*cluster.Node]string) {
			must(t, readAll(dirs, "d/", pinned))
			must(t, readAll(dirs, "d/", cold))
		})
	}
	_, err := c.Nodes[0].Run("warm", "--pin", bucketURI+"d/pinned/")
	must(t, err)
	dirs := mount(t, c, bucketURI+"d/")
	outputs := mount(t, c, bucketURI+"out", "--writable", peerDurability)

	for step, upgraded := range c.Nodes {
		must(t, upgraded.Stop())
		others := maps.Clone(dirs)
		delete(others, upgraded)
		reads[2*step](others)
		upgraded.Binary = c.Tools.Shardwell
		must(t, upgraded.Start())
		must(t, c.WaitMembers(len(c.Nodes)))
		reads[2*step+1](dirs)
		for _, n := range []*cluster.Node{upgraded, c.Nodes[(step+1)%len(zones)]} {
			saveAndReadEverywhere(t, n, outputs, fmt.Sprintf("%s-%d", n.Name, step))
		}
		wantPins(t, c, 1)
	}

	before, err := c.Bytes()
	must(t, err)
	reads[2*len(zones)](dirs)
	after, err := c.Bytes()
	must(t, err)
	if after.CrossZone != before.CrossZone {
		t.Errorf("%d bytes crossed zones after the upgrade", after.CrossZone-before.CrossZone)
	}
	_, err = c.Nodes[0].Run("warm", "--pin=0", bucketURI+"d/pinned/")
	must(t, err)
	wantPins(t, c, 0)
}

// saveAndReadEverywhere saves a file through one node, reads it through all, and awaits its upload.
func saveAndReadEverywhere(t *testing.T, writer *cluster.Node, dirs map[*cluster.Node]string, name string) {
	t.Helper()
	content := randomText(600 << 10) // several pieces, so that a holder uploads it
	must(t, os.WriteFile(dirs[writer]+"/"+name, []byte(content), 0o644))
	for n, dir := range dirs {
		got, err := os.ReadFile(dir + "/" + name)
		if err != nil || string(got) != content {
			t.Errorf("%s read %d bytes of %s: %v", n.Name, len(got), name, err)
		}
	}
	_, err := writer.Command("sync", dirs[writer])
	must(t, err)
}

// wantPins waits until every node reports the given number of pinned datasets.
func wantPins(t *testing.T, c *cluster.Cluster, want int) {
	t.Helper()
	for _, n := range c.Nodes {
		waitFor(t, fmt.Sprintf("%s knows %d pins", n.Name, want), func() bool {
			status, err := n.Status()
			must(t, err)
			return len(status.Pins) == want
		})
	}
}
