package e2e_test

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// putInMemory adds count objects of the given size under prefix.
func putInMemory(m *origin.Memory, prefix string, count int, size int64) map[string]dataset.Random {
	objects := make(map[string]dataset.Random)
	for i := range count {
		key := fmt.Sprintf("%s%05d", prefix, i)
		r := dataset.Random{Seed: seed + hash(key), Size: size}
		m.PutReader(key, r, r.Size, fmt.Sprintf("%032x", hash(key)))
		objects[key] = r
	}
	return objects
}

// Small files are admitted by the space that they take, and do not displace a mounted dataset.
func TestPinSmallFiles(t *testing.T) {
	m := origin.NewMemory()
	mounted := putInMemory(m, "mounted/", 4, 2<<20)
	putInMemory(m, "small/", 10000, 1000)
	putInMemory(m, "more/", 4000, 1000)
	c := start(t, cluster.Options{Nodes: 1, CacheSize: "64Mi", Origin: origin.Options{Store: m}})
	n := c.Nodes[0]
	dirs := map[int]string{0: mountOn(t, n, "s3://"+bucket+"/mounted")}
	must(t, readAll(dirs, "mounted/", mounted))
	wantWarm(t, n, "", "--pin=1h", "--dry-run", "s3://"+bucket+"/small/")
	wantWarm(t, n, "", "--pin=1h", "s3://"+bucket+"/small/")
	wantWarm(t, n, "FULL NODE", "--pin=1h", "--dry-run", "s3://"+bucket+"/more/")
	wantWarm(t, n, "does not fit", "--pin=1h", "s3://"+bucket+"/more/")
	dropPages(t, dirs[0])
	c.Origin.Reset()
	must(t, readAll(dirs, "mounted/", mounted))
	wantOrigin(t, c.Origin, 0, "reading the mounted dataset after the pin")
}

// On disks with few inodes, admission counts them, and a broadcast still finds some.
func TestFewInodes(t *testing.T) {
	const inodes = 4000
	m := origin.NewMemory()
	putInMemory(m, "fits/", inodes*2/3, 100)
	putInMemory(m, "more/", inodes/3, 100)
	model := putInMemory(m, "model/", 8, 8<<20)
	c := start(t, cluster.Options{Nodes: 2, Origin: origin.Options{Store: m}})
	for _, n := range c.Nodes {
		must(t, n.Stop())
		// The relay reserve holds the whole model, so it does not matter how far one node gets ahead of the other.
		must(t, unix.Mount("tmpfs", n.CacheDir, "tmpfs", 0, fmt.Sprintf("size=2g,nr_inodes=%d", inodes)))
		t.Cleanup(func() {
			_ = n.Kill()
			_ = unix.Unmount(n.CacheDir, unix.MNT_DETACH)
		})
	}
	for _, n := range c.Nodes {
		must(t, n.Start())
	}
	must(t, c.WaitMembers(2))
	n := c.Nodes[0]
	wantWarm(t, n, "", "--every-node", "--pin=1h", "s3://"+bucket+"/fits/")
	wantWarm(t, n, "inodes", "--every-node", "--pin=1h", "--dry-run", "s3://"+bucket+"/more/")
	wantWarm(t, n, "space", "--every-node", "--pin=1h", "--force", "s3://"+bucket+"/more/")
	c.Origin.Reset()
	must(t, readAll(mount(t, c, "s3://"+bucket+"/model"), "model/", model))
	wantOriginAtMost(t, c.Origin, sizeOf(model)*11/10, "a broadcast to disks that are full of small files")
	for _, n := range c.Nodes {
		var st unix.Statfs_t
		must(t, unix.Statfs(n.CacheDir, &st))
		if st.Ffree < inodes/20 {
			t.Errorf("node %s leaves %d of %d inodes free, want 5%%", n.Name, st.Ffree, inodes)
		}
	}
}

// wantWarm runs `shardwell warm`. It must succeed if failure is empty, and otherwise fail and print it.
func wantWarm(t *testing.T, n *cluster.Node, failure string, args ...string) {
	t.Helper()
	res, err := n.Run(append([]string{"warm"}, args...)...)
	output := res.Stdout + res.Stderr
	if (err != nil) != (failure != "") || !strings.Contains(output, failure) {
		t.Fatalf("warm %q: %v, want %q:\n%s", args, err, failure, tail(output, 2000))
	}
}
