package e2e_test

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// When all nodes read concurrently, the origin sends each byte once and peer uploads are balanced.
func TestEveryByteLeavesTheOriginOnce(t *testing.T) {
	const size = 48 << 20
	c := start(t, cluster.Options{Nodes: 3, Flags: []string{"--stripe-threshold", "16Mi"}})
	objects := put(t, c, "d/", 6, size) // large enough to be placed by chunk
	maps.Copy(objects, put(t, c, "d/small-", 40, 300_001))
	c.Origin.Reset()
	dirs := mount(t, c, "s3://"+bucket+"/d")
	must(t, readAll(dirs, "d/", objects))
	wantOrigin(t, c.Origin, sizeOf(objects), "three nodes that read everything at once")
	var sent []int64
	for _, n := range c.Nodes {
		s, err := n.Status()
		must(t, err)
		sent = append(sent, s.Bytes.SentToPeers)
	}
	sum := sent[0] + sent[1] + sent[2]
	if unique := sizeOf(objects); sum < unique*3/2 || sum > unique*5/2 {
		t.Errorf("nodes sent %v to each other, want about twice the data (%d) in all", sent, 2*unique)
	}
	for i, s := range sent {
		if s*3 > sum*2 {
			t.Errorf("node n%d sent %d of %d bytes: a hotspot", i+1, s, sum)
		}
	}
	checkBytes(t, c)
	c.Origin.Reset()
	must(t, readAll(dirs, "d/", objects))
	wantOrigin(t, c.Origin, 0, "second epoch")
}

// checkBytes compares the nodes' origin byte counters with the origin's own count.
func checkBytes(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	sum, err := c.Bytes()
	must(t, err)
	if got := c.Origin.Requests().WithoutHedges().Bytes(); sum.FetchedFromOrigin != got {
		t.Errorf("nodes report %d origin bytes, origin reports %d", sum.FetchedFromOrigin, got)
	}
}

// Reads succeed when a peer is killed during a transfer.
func TestPeerKilledInTheMiddle(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3})
	objects := put(t, c, "d/", 30, 9<<20)
	c.Origin.Reset()
	dirs := mount(t, c, "s3://"+bucket+"/d")
	victim := c.Nodes[1]
	delete(dirs, victim)
	unique := sizeOf(objects)
	killed := make(chan error, 1)
	go func() {
		deadline := time.Now().Add(time.Minute)
		for c.Origin.Requests().Bytes() < unique/2 && time.Now().Before(deadline) {
			time.Sleep(5 * time.Millisecond)
		}
		killed <- victim.Kill()
	}()
	if err := readAll(dirs, "d/", objects); err != nil {
		t.Errorf("readers on the other nodes: %v", err)
	}
	must(t, <-killed)
	// Only the killed node's share may be fetched twice.
	wantOriginAtMost(t, c.Origin, unique+unique/2, "a peer was killed half-way")
	c.Origin.Reset()
	if err := readAll(dirs, "d/", objects); err != nil {
		t.Errorf("second epoch without the killed peer: %v", err)
	}
	wantOrigin(t, c.Origin, 0, "second epoch on nodes with a full copy")
}

// After SIGKILL at a random time, every cached block is valid.
func TestCrashDuringCacheWrites(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1})
	objects := put(t, c, "d/", 12, 9<<20)
	n := c.Nodes[0]
	for i := range 5 {
		dir := mountOn(t, n, "s3://"+bucket+"/d")
		var wg sync.WaitGroup
		wg.Go(func() { _ = readAll(map[int]string{0: dir}, "d/", objects) }) // fails when the node is killed
		time.Sleep(time.Duration(20+i*60) * time.Millisecond)
		must(t, n.Kill())
		wg.Wait()
		must(t, n.Start())
	}
	if err := readAll(map[int]string{0: mountOn(t, n, "s3://"+bucket+"/d")}, "d/", objects); err != nil {
		t.Errorf("after 5 kills: %v", err)
	}
	m, err := n.Metrics()
	must(t, err)
	if corrupt := m.Sum("shardwell_corrupt_blocks_total"); corrupt > 0 {
		t.Errorf("%.0f corrupt blocks after 5 kills", corrupt)
	}
}

// Reads succeed while the cluster grows from 3 to 5 nodes and shrinks back. Data that is still
// cached is not refetched.
func TestMembersJoinAndLeaveDuringEpochs(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3})
	objects := put(t, c, "d/", 30, 4<<20)
	c.Origin.Reset()
	dirs := mount(t, c, "s3://"+bucket+"/d")
	stop := make(chan struct{})
	ended := make(chan error, 1)
	epochs := 0
	go func() {
		defer close(ended)
		for {
			select {
			case <-stop:
				return
			default:
			}
			if err := readAll(dirs, "d/", objects); err != nil {
				ended <- fmt.Errorf("epoch %d: %w", epochs, err)
				return
			}
			epochs++
		}
	}()
	var added []*cluster.Node
	for range 2 {
		n, err := c.AddNode()
		must(t, err)
		added = append(added, n)
	}
	must(t, c.WaitMembers(5))
	for _, n := range added {
		if err := readAll(map[int]string{0: mountOn(t, n, "s3://"+bucket+"/d")}, "d/", objects); err != nil {
			t.Errorf("joined node %s: %v", n.Name, err)
		}
	}
	// Nodes that join simultaneously may query each other instead of the previous owner, so each
	// may refetch one object.
	most := sizeOf(objects) + int64(len(added))*(sizeOf(objects)/int64(len(objects)))
	wantOriginAtMost(t, c.Origin, most, "3 nodes became 5")
	for _, n := range added {
		must(t, n.Stop())
	}
	must(t, readAll(dirs, "d/", objects))
	close(stop)
	if err := <-ended; err != nil {
		t.Error(err)
	}
	t.Logf("%d epochs during membership changes", epochs)
	wantOriginAtMost(t, c.Origin, most, "after shrinking back to 3 nodes")
}

// The epoch after a rolling restart reads no data from the origin.
func TestRollingRestartCostsNothing(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3})
	objects := put(t, c, "d/", 20, 9<<20)
	must(t, readAll(mount(t, c, "s3://"+bucket+"/d"), "d/", objects))
	for _, n := range c.Nodes {
		must(t, n.Stop())
		must(t, n.Start())
		must(t, c.WaitMembers(3))
	}
	c.Origin.Reset()
	must(t, readAll(mount(t, c, "s3://"+bucket+"/d"), "d/", objects))
	wantOrigin(t, c.Origin, 0, "epoch after a rolling restart")
}

// A non-owner node reads from its peers and has no share of the ring.
func TestNonOwnerNode(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2})
	objects := put(t, c, "d/", 12, 9<<20)
	must(t, readAll(mount(t, c, "s3://"+bucket+"/d"), "d/", objects))
	n, err := c.AddNode("--no-owner")
	must(t, err)
	must(t, c.WaitMembers(3))
	c.Origin.Reset()
	must(t, readAll(map[int]string{0: mountOn(t, n, "s3://"+bucket+"/d")}, "d/", objects))
	wantOrigin(t, c.Origin, 0, "non-owner reading data cached on two peers")
	s, err := n.Status()
	must(t, err)
	for _, m := range s.Members {
		if (m.Name == n.Name) != (m.OwnedShare == 0) {
			t.Errorf("member %s owns %.3f of the ring", m.Name, m.OwnedShare)
		}
	}
	if s.Bytes.FetchedFromPeers != sizeOf(objects) {
		t.Errorf("the reader took %d bytes from peers, want %d", s.Bytes.FetchedFromPeers, sizeOf(objects))
	}
}

// Nodes with a different geometry or secret cannot join. Both sides log the reason.
func TestIncompatibleNodesAreRejected(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2})
	objects := put(t, c, "d/", 2, 9<<20)
	wrongSecret := filepath.Join(t.TempDir(), "secret")
	must(t, os.WriteFile(wrongSecret, []byte(strings.Repeat("0123456789abcdef", 4)+"\n"), 0o600))
	for _, incompatible := range []struct {
		name  string
		flags []string
		word  string // expected in the rejected node's log
	}{
		{"other chunk size", []string{"--chunk-size", "4Mi"}, "chunk"},
		{"other secret", []string{"--secret-file", wrongSecret}, ""},
	} {
		n, err := c.AddNode(incompatible.flags...)
		if err != nil && n == nil {
			t.Fatal(err)
		}
		log := n.Proc.Output // the process may already have exited
		if incompatible.word != "" {
			eventually(t, 20*time.Second, incompatible.name+": the rejected node logs the reason", func() (bool, string) {
				return strings.Contains(strings.ToLower(log()), incompatible.word), tail(log(), 500)
			})
			eventually(t, 20*time.Second, incompatible.name+": the members log the reason", func() (bool, string) {
				message := strings.ToLower(c.Nodes[0].Proc.Output() + c.Nodes[1].Proc.Output())
				return strings.Contains(message, incompatible.word+" size") || strings.Contains(message, incompatible.word+"size"), tail(message, 500)
			})
		}
		for _, old := range c.Nodes[:2] {
			s, err := old.Status()
			must(t, err)
			if s.Alive() != 2 {
				t.Errorf("%s: node %s sees %d members alive, want 2: %+v", incompatible.name, old.Name, s.Alive(), s.Members)
			}
		}
		must(t, n.Kill())
	}
	for _, n := range c.Nodes[:2] {
		if err := readAll(map[int]string{0: mountOn(t, n, "s3://"+bucket+"/d")}, "d/", objects); err != nil {
			t.Error(err)
		}
	}
	wantOrigin(t, c.Origin, sizeOf(objects), "after rejecting incompatible nodes")
}

// Random small reads on all nodes return correct data and fetch each block once.
func TestRandomReads(t *testing.T) {
	const size = 40 << 20
	c := start(t, cluster.Options{Nodes: 3})
	objects := put(t, c, "d/", 3, size)
	c.Origin.Reset()
	var wg sync.WaitGroup
	for n, dir := range mount(t, c, "s3://"+bucket+"/d") {
		for key, want := range objects {
			wg.Go(func() {
				if err := randomReads(filepath.Join(dir, strings.TrimPrefix(key, "d/")), want, hash(n.Name+key)^seed); err != nil {
					t.Errorf("node %s: %v", n.Name, err)
				}
			})
		}
	}
	wg.Wait()
	wantOriginAtMost(t, c.Origin, sizeOf(objects), "random reads on three nodes")
	if twice := c.Origin.Requests().Twice(); len(twice) > 0 {
		t.Errorf("ranges were sent again: %q", head(twice, 5))
	}
}

func randomReads(path string, want dataset.Random, seed uint64) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	got, wanted := make([]byte, 20_000), make([]byte, 20_000)
	for i := range 60 {
		off := int64((seed*0x9e3779b97f4a7c15 + uint64(i)*0xbf58476d1ce4e5b9) % uint64(want.Size-20_000))
		if _, err := f.ReadAt(got, off); err != nil {
			return fmt.Errorf("%s at %d: %w", path, off, err)
		}
		_, _ = want.ReadAt(wanted, off)
		if string(got) != string(wanted) {
			return fmt.Errorf("%s at %d (seed %d): wrong bytes", path, off, seed)
		}
	}
	return nil
}

// A node without a cache directory reads through the others, saves files, and keeps its mounts over restarts.
func TestDisklessNode(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Keeper: true, Env: []string{"TMPDIR=" + t.TempDir()}})
	objects := put(t, c, "d/", 6, 9<<20)
	n := c.Nodes[2]
	_, err := n.Run("drain") // its successor has another ID
	must(t, err)
	_, err = n.Proc.Wait(30 * time.Second)
	must(t, err)
	n.CacheDir = ""
	n.SetFlags("--no-owner", "--memory=256Mi", "--staging-dir="+t.TempDir())
	must(t, n.Start())
	dir := mountOn(t, n, "s3://"+bucket+"/d")
	must(t, readAll(map[int]string{0: dir}, "d/", objects))
	wantOriginAtMost(t, c.Origin, sizeOf(objects), "the first epoch")
	saves := []string{
		mountOn(t, n, "s3://"+bucket+"/a", "--writable"),
		mountOn(t, n, "s3://"+bucket+"/b", "--writable", "--durability=peer"),
	}
	late := put(t, c, "d/late/", 2, 9<<20)
	_, err = c.Nodes[0].Run("warm", "s3://"+bucket+"/d/")
	must(t, err)
	for i, stop := range []func() error{n.Stop, n.Crash} {
		must(t, stop())
		must(t, n.Start())
		c.Origin.Reset()
		// A new mount waits for the ring. The inherited ones wait only briefly, and then use the origin.
		lateDir := mountOn(t, n, "s3://"+bucket+"/d/late")
		must(t, readAll(map[int]string{0: dir}, "d/", objects))
		must(t, readAll(map[int]string{0: lateDir}, "d/late/", late))
		isData := func(r origin.Request) bool { return strings.HasPrefix(r.Key, "d/") } // not the journal
		if got := c.Origin.Requests().Where(isData).Bytes(); got > 0 {
			t.Errorf("after a restart, the origin sent %d bytes", got)
		}
		for _, save := range saves {
			name := filepath.Join(save, fmt.Sprint(i))
			must(t, os.WriteFile(name, []byte("saved"), 0o644))
			if got, err := os.ReadFile(name); err != nil || string(got) != "saved" {
				t.Errorf("%s: %q, %v", name, got, err)
			}
		}
	}
}
