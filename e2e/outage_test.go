package e2e_test

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// During an outage longer than the TTL and the origin timeout, cached names and data remain
// available and lookups of unknown names time out. New names appear after the origin recovers.
func TestOutageLongerThanTTL(t *testing.T) {
	for name, way := range map[string]struct {
		stop, start func(*cluster.Cluster) error
		detection   time.Duration
	}{
		"hangs": {
			func(c *cluster.Cluster) error { return c.Origin.Gateway().Signal(syscall.SIGSTOP) },
			func(c *cluster.Cluster) error { return c.Origin.Gateway().Signal(syscall.SIGCONT) },
			6 * time.Second, // half of the origin timeout, and the wait before the first probe
		},
		"refuses": {
			func(c *cluster.Cluster) error { return c.Origin.Stop() },
			func(c *cluster.Cluster) error { return c.Origin.Resume() },
			2 * time.Second,
		},
	} {
		t.Run(name, func(t *testing.T) {
			const budget, ttl = 8 * time.Second, 10 * time.Second
			c := start(t, cluster.Options{Nodes: 3, Flags: []string{"--origin-timeout", budget.String()}})
			objects := put(t, c, "d/", 6, 3<<20)
			dirs := mount(t, c, "s3://"+bucket+"/", "--consistency", "ttl="+ttl.String())
			for _, dir := range dirs {
				_, err := os.ReadDir(filepath.Join(dir, "d"))
				must(t, err)
			}
			must(t, readAll(dirs, "", objects))
			must(t, way.stop(c))

			// Each node detects the outage separately, when it renews its entries.
			detection := time.Duration(len(dirs)) * way.detection
			for end := time.Now().Add(3 * budget); time.Now().Before(end); time.Sleep(time.Second) {
				began := time.Now()
				readNames(t, dirs, objects)
				took := time.Since(began)
				detection -= max(0, took-2*time.Second)
				if detection < 0 { // 2 s for a busy machine
					t.Errorf("cached reads took %v", took)
				}
			}
			dir := filepath.Join(dirs[c.Nodes[0]], "never-seen")
			began := time.Now()
			_, err := os.Stat(dir)
			if took := time.Since(began); !errors.Is(err, syscall.EIO) || took > budget+2*time.Second {
				t.Errorf("uncached name: %v after %v, want EIO after %v", err, took, budget)
			}

			for n, dir := range dirs {
				if _, err := os.Stat(filepath.Join(dir, "d", "0000.idx")); !errors.Is(err, syscall.EIO) {
					t.Errorf("node %s: name missing from an expired listing: %v, want EIO", n.Name, err)
				}
			}

			must(t, way.start(c))
			more := put(t, c, "e/", 1, 1<<20)
			eventually(t, 20*time.Second, "new names are seen", func() (bool, string) {
				err := readAll(dirs, "", more)
				return err == nil, errText(err)
			})
		})
	}
}

// readNames lists the objects' directory and reads each object on all nodes concurrently.
func readNames(t *testing.T, dirs map[*cluster.Node]string, objects map[string]dataset.Random) {
	t.Helper()
	for n, dir := range dirs {
		entries, err := os.ReadDir(filepath.Join(dir, "d"))
		if err != nil || len(entries) != len(objects) {
			t.Errorf("node %s lists %d names, %v; want %d", n.Name, len(entries), err, len(objects))
		}
	}
	if err := readAll(dirs, "", objects); err != nil {
		t.Error(err)
	}
}
