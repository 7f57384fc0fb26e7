package e2e_test

import (
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/faulty"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A node that is killed during a drain rejoins with its data. A completed drain migrates
// everything. A drain from a failed disk terminates, and fails because the disk may have unsaved files.
func TestDrainFailures(t *testing.T) {
	const size = 5 << 20
	c := start(t, cluster.Options{Nodes: 3})
	objects := put(t, c, "d/", 18, size)
	epoch := func(what string, most int64, nodes ...*cluster.Node) {
		t.Helper()
		dirs := make(map[*cluster.Node]string)
		for _, n := range nodes {
			dirs[n] = mountOn(t, n, "s3://"+bucket+"/d", "--prefetch-shards", "0")
		}
		c.Origin.Reset()
		if err := readAll(dirs, "d/", objects); err != nil {
			t.Errorf("%s: %v", what, err)
		}
		wantOriginAtMost(t, c.Origin, most, what)
		for n, dir := range dirs {
			must(t, n.Umount(dir))
		}
	}
	first, leaver, bad := c.Nodes[0], c.Nodes[1], c.Nodes[2]
	epoch("the first epoch", sizeOf(objects), leaver) // the other nodes cache only what they own
	// Slow links leave time to kill the drain. They would also drop packets of the first epoch, whose stalled downloads
	// could get an owner excluded.
	for _, n := range c.Nodes {
		must(t, n.Host.Shape(cage.Link{RateMbit: 50}))
	}

	m, err := leaver.Metrics()
	must(t, err)
	before := m.Sum("shardwell_peer_sent_bytes_total")
	drained := make(chan error, 1)
	go func() {
		_, err := leaver.Run("drain")
		drained <- err
	}()
	eventually(t, 30*time.Second, "the drain has begun", func() (bool, string) {
		s, err := first.Status()
		if err != nil {
			return false, err.Error()
		}
		for _, m := range s.Members {
			if m.State == "draining" {
				return true, ""
			}
		}
		return false, "no member drains"
	})
	eventually(t, 60*time.Second, "migration starts", func() (bool, string) {
		m, err := leaver.Metrics()
		must(t, err)
		return m.Sum("shardwell_peer_sent_bytes_total") > before+size/2, "no data was sent"
	})
	must(t, leaver.Kill())
	if err := <-drained; err == nil {
		t.Error("the drain was over before the kill")
	}
	must(t, leaver.Start())
	must(t, c.WaitMembers(3))
	// The receivers may still finish their interrupted moves from the origin, but the node itself lacks nothing.
	epoch("after a drain that was killed", sizeOf(objects), leaver)
	own := c.Origin.Requests().Where(func(r origin.Request) bool { return r.Client == leaver.Host.IP })
	if own.Bytes() > 0 {
		t.Errorf("the node that was killed read the origin again: %v", own)
	}

	r, err := leaver.Run("drain")
	if err != nil || !strings.Contains(r.Stderr, "migrated") {
		t.Errorf("drain: %d, %v, %q", r.Code, err, r.Stderr)
	}
	if code, err := leaver.Proc.Wait(30 * time.Second); err != nil || code != 0 {
		t.Errorf("the node that was drained exited with %d, %v", code, err)
	}
	epoch("after a drain", 0, first)

	must(t, bad.Stop())
	disk := faultyCache(t, c, bad)
	must(t, bad.Start())
	must(t, c.WaitMembers(2))
	epoch("on a new disk", sizeOf(objects), bad)
	must(t, disk.Set(faulty.EIO, 1))
	r, err = bad.Run("drain")
	if r.Code != 1 || !strings.Contains(r.Stderr, "cannot check for unsaved files") {
		t.Errorf("drain of a failing disk: %d, %v, %q", r.Code, err, r.Stderr)
	}
	must(t, bad.Stop())
	must(t, disk.Set(faulty.None, 0))
	epoch("after draining a failing disk", sizeOf(objects), first)
}

// Every node in turn gets SIGTERM and comes back as a new member with an empty disk, long before the restart
// grace period of its predecessor ends.
func TestReplacedNodesLoseNoReplicas(t *testing.T) {
	const uri = "s3://" + bucket + "/d/"
	c := start(t, cluster.Options{Nodes: 4})
	objects := put(t, c, "d/", 40, 300<<10)
	_, err := c.Nodes[0].Run("warm", uri, "--replicas=2", "--pin=1h")
	must(t, err)
	c.Origin.Reset()
	for i, n := range c.Nodes {
		witness := c.Nodes[(i+1)%len(c.Nodes)]
		must(t, n.Stop())
		must(t, n.Wipe())
		must(t, n.Start())
		eventually(t, 30*time.Second, "all replicas are restored", func() (bool, string) {
			if s, err := witness.Status(); err != nil || s.Alive() != len(c.Nodes) {
				return false, "the new member has not joined"
			}
			r, err := witness.Run("warm", uri, "--replicas=2", "--check")
			return err == nil, r.Stdout + r.Stderr
		})
	}
	must(t, readAll(map[*cluster.Node]string{c.Nodes[0]: mountOn(t, c.Nodes[0], uri)}, "d/", objects))
	wantOriginAtMost(t, c.Origin, 0, "after replacing all nodes")
}

// The machine may be turned off as soon as one of these commands has succeeded.
func TestDrainAndUmountKeepClosedLogs(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2})
	w := newWriteTest(t, c, "--lazy-appends=log")
	w.refuse("log")
	w.ok(w.shell("echo line >>log"))
	for _, args := range [][]string{{"umount", w.a}, {"drain"}} {
		if _, err := c.Nodes[0].Run(args...); err == nil || !strings.Contains(err.Error(), "unsaved logs") {
			t.Fatalf("%s with a log that cannot be stored: %v", args[0], err)
		}
	}
	c.Origin.SetFault(nil)
	waitFor(t, "the drain succeeds", func() bool {
		_, err := c.Nodes[0].Run("drain")
		return err == nil
	})
	if got := w.stored("log"); got != "line\n" {
		t.Errorf("the log has %q after the drain", got)
	}
}

// A job may go on writing for as long as the migration takes.
func TestDrainWaitsForLogsWrittenMeanwhile(t *testing.T) {
	for _, durability := range []string{"bucket", "peer"} {
		t.Run(durability, func(t *testing.T) {
			c := start(t, cluster.Options{Nodes: 2, Keeper: true})
			leaver := c.Nodes[0]
			w := newWriteTest(t, c, "--lazy-appends=log", "--durability="+durability)
			// A log of this size is not due for its next periodic upload during the test.
			w.ok(w.shell("head -c 8M /dev/zero >>log && sync log"))
			put(t, c, "d/", 40, 1<<20)
			_, err := leaver.Run("warm", bucketURI+"d/")
			must(t, err)
			must(t, leaver.Host.Shape(cage.Link{RateMbit: 8}))
			sent := func() float64 {
				m, err := leaver.Metrics()
				must(t, err)
				return m.Sum("shardwell_peer_sent_bytes_total")
			}
			before := sent()
			drained := make(chan error, 1)
			go func() {
				_, err := leaver.Run("drain")
				drained <- err
			}()
			waitFor(t, "the migration has begun", func() bool { return sent() > before })
			w.ok(w.shell("echo line >>log"))
			// The delay keeps an upload that starts after the command from overtaking the crash.
			c.Origin.SetFault(func(origin.Request) *origin.Fault { return &origin.Fault{Delay: time.Second / 2} })
			must(t, leaver.Host.Shape(cage.Link{RateMbit: 1000}))
			must(t, <-drained)
			must(t, leaver.Crash())
			c.Origin.SetFault(nil)
			if !strings.HasSuffix(w.stored("log"), "line\n") {
				t.Error("the log lacks its last line after the drain")
			}
		})
	}
}

func TestDrainEndsOnAHungDisk(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2})
	bad := c.Nodes[1]
	must(t, bad.Stop())
	disk := faultyCache(t, c, bad)
	must(t, bad.Start())
	must(t, c.WaitMembers(2))
	must(t, disk.Set(faulty.Hang, 1))
	r, err := bad.RunWithin(time.Minute, "drain")
	must(t, disk.Set(faulty.None, 0))
	if r.Code != 1 || !strings.Contains(r.Stderr, "cannot check for unsaved files") {
		t.Errorf("drain: exit code %d, %v, %q", r.Code, err, r.Stderr)
	}
}
