package simulation

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer"
	"github.com/shardwell/shardwell/peer/ring"
)

const (
	mib = 1 << 20
	gib = 1 << 30

	// blockBytes is the size of a simulated block. A simulated chunk has only a few and stands for
	// 8 MiB. Options, scenarios and results are all in real units.
	blockBytes = chunk.MinMemoryBlockBytes
)

func TestMain(m *testing.M) {
	// With huge pages, the first buffer of each of thousands of nodes would take 2 MiB.
	_ = unix.Prctl(unix.PR_SET_THP_DISABLE, 1, 0, 0, 0)
	debug.SetGCPercent(200)
	os.Exit(m.Run())
}

type options struct {
	nodes int
	// gossip runs the membership protocol. Without it, all nodes share one ring and member list that
	// never change, which is much cheaper.
	gossip bool
	// owners, if not zero, is the number of nodes that own data in the shared ring.
	owners int
	// zones, which requires gossip, holds the zone of each node in the order of their starts. It repeats.
	zones []string

	chunkBlocks     int64
	stripeThreshold int64
	memory          int64 // --memory
	cachePolicyNone bool  // mounts have --cache-policy none
	loaders         bool  // nodes can warm and rebalance; requires the shared ring

	linkRate     float64 // bytes per second in each direction
	drives       int     // per node; 0 means 1
	diskRate     float64 // bytes per second that a drive writes
	diskReadRate float64 // likewise for reads; 0 stands for the page cache
	cores        float64 // per node
	costs        costs

	originRequests    int           // --max-origin-requests
	originLatency     time.Duration // the first byte takes 30 to 100% of this
	steadyOrigin      bool          // it always takes 100%
	slowResponseShare float64       // of the responses have a fortieth of streamRate
	streamRate        float64       // bytes per second of one origin response
	originRate        float64       // bytes per second of all; 0 is unlimited
}

// gpuCluster returns the hardware that Shardwell is designed for. Its cost per byte is an assumption.
func gpuCluster(nodes int) options {
	return options{
		nodes: nodes, chunkBlocks: 4, stripeThreshold: gib, memory: 4 * gib,
		linkRate: 100e9 / 8, diskRate: 16e9, cores: 100,
		costs:         costs{handshake: 1500 * time.Microsecond, message: 50 * time.Microsecond, perByte: 1},
		originLatency: 100 * time.Millisecond, streamRate: 80e6,
	}
}

// smallMachine returns nodes with the cost that was measured on a two-core machine: 10.7 processor
// seconds for each GiB delivered. The nodes have such a machine each until they share one.
func smallMachine(nodes int) options {
	opts := gpuCluster(nodes)
	opts.chunkBlocks = 8
	opts.memory = 512 * mib
	opts.cores = 2
	opts.costs.perByte = 2.5
	return opts
}

// A cluster is a set of nodes, their network and an origin. Only the test's goroutine may add nodes.
type cluster struct {
	options
	t        testing.TB
	geometry chunk.Geometry
	network  network
	origin   origin
	fixed    view // without gossip

	failedReads atomic.Int64
	tolerant    bool // a failed read is only counted

	mu    sync.Mutex
	nodes []*node // including those that have ended
}

// A view is a node's picture of the cluster.
type view struct {
	ring    peer.Ring
	members peer.Members
	history *ring.History
}

// simulate runs f in virtual time on a cluster that has had time to settle.
func simulate(t *testing.T, opts options, f func(*cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, opts)
		defer c.close()
		c.add(opts.nodes)
		if opts.gossip {
			time.Sleep(settleTime)
		}
		f(c)
	})
}

// settleTime covers several exchanges of the full membership state.
const settleTime = 40 * time.Second

func newCluster(t testing.TB, opts options) *cluster {
	c := &cluster{options: opts, t: t}
	c.geometry = chunk.Geometry{ChunkBytes: opts.chunkBlocks * blockBytes, BlockBytes: blockBytes}
	c.network.scale = float64(chunk.DefaultChunkBytes / c.geometry.ChunkBytes)
	c.network.costs = opts.costs
	c.origin.objects = map[string]objstore.Info{}
	c.origin.uplink.rate = opts.originRate
	if !opts.gossip {
		c.fixed = c.fixedView()
	}
	return c
}

func (c *cluster) close() {
	c.stop(c.nodes...)
	time.Sleep(time.Minute) // memberlist does not wait for its goroutines
	for _, n := range c.nodes {
		c.check(n.arena.Close())
	}
}

func (c *cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// scaled converts real bytes to simulated ones.
func (c *cluster) scaled(bytes int64) int64 { return bytes / int64(c.network.scale) }

func nodeID(index int) string { return "n" + strconv.Itoa(index) }

func nodeIP(index int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, 1, byte(index >> 8), byte(index)})
}

func (c *cluster) fixedView() view {
	history := ring.NewHistory(0)
	v := view{ring: peer.RingOf(history, "", c.geometry, c.scaled(c.stripeThreshold)), members: new(peer.Directory), history: history}
	c.setMembers(v, c.options.nodes)
	return v
}

// setMembers makes the first count nodes the members of a view from fixedView.
func (c *cluster) setMembers(v view, count int) {
	var owners []ring.Member
	var members []peer.Member
	for i := range count {
		owners = append(owners, ring.Member{ID: nodeID(i), NoOwner: c.owners > 0 && i >= c.owners})
		members = append(members, peer.Member{ID: nodeID(i), Addr: netip.AddrPortFrom(nodeIP(i), peerPort).String()})
	}
	table, err := ring.Build(nil, owners)
	c.check(err)
	v.members.(*peer.Directory).Set(members)
	v.history.Push(table)
}

// add starts count nodes at once.
func (c *cluster) add(count int) (added []*node) {
	for range count {
		added = append(added, c.addWith(c.fixed))
	}
	return added
}

// addWith starts a node that has the given view, unless the cluster gossips.
func (c *cluster) addWith(v view) *node {
	n := newNode(c, len(c.nodes), v)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes = append(c.nodes, n)
	return n
}

// live returns the nodes that have not been stopped and have not crashed.
func (c *cluster) live() []*node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n.ctx.Err() != nil })
}

// LookupHost resolves the name of the seeds to all live nodes, as the chart's headless Service does.
func (c *cluster) LookupHost(context.Context, string) (addrs []string, err error) {
	for _, n := range c.live() {
		addrs = append(addrs, n.host.ip.String())
	}
	return addrs, nil
}

// stop ends nodes as SIGTERM does, and waits for them.
func (c *cluster) stop(nodes ...*node) {
	var wg sync.WaitGroup
	for _, n := range nodes {
		wg.Go(n.stop)
	}
	wg.Wait()
}

// overload moves nodes to one machine with the given number of cores, until undo is called.
func (c *cluster) overload(cores int, nodes ...*node) (undo func()) {
	m := newMachine(cores)
	for _, n := range nodes {
		n.host.share(m)
	}
	return func() {
		for _, n := range nodes {
			n.host.share(nil)
		}
	}
}

// put creates the count numbered files of a model in a directory. Their size is rounded down to whole blocks.
func (c *cluster) put(dir string, count int, bytes int64) []chunk.Object {
	return c.putNamed(fmt.Sprintf("%s/model-%%05d-of-%05d.safetensors", dir, count), count, bytes)
}

// putNamed is like put for keys that have the given format.
func (c *cluster) putNamed(format string, count int, bytes int64) (objects []chunk.Object) {
	c.origin.mu.Lock()
	defer c.origin.mu.Unlock()
	for i := range count {
		size := c.scaled(bytes) / blockBytes * blockBytes
		info := objstore.Info{Key: fmt.Sprintf(format, i+1), ETag: "e", Size: size}
		c.origin.objects[info.Key] = info
		objects = append(objects, bucketOf(info.Key).Object(info))
	}
	return objects
}

// realBytes returns the size that the objects stand for.
func (c *cluster) realBytes(objects ...chunk.Object) (sum float64) {
	for _, o := range objects {
		sum += float64(o.Size) * c.network.scale
	}
	return sum
}

// originCopies returns all that the origin has sent, as a multiple of the objects' size.
func (c *cluster) originCopies(objects ...chunk.Object) float64 {
	return float64(c.origin.sent.Load()) * blockBytes * c.network.scale / c.realBytes(objects...)
}

// efficiency returns the time that one link needs for the objects, divided by the longest of times.
func (c *cluster) efficiency(times []time.Duration, objects ...chunk.Object) float64 {
	return c.realBytes(objects...) / c.linkRate / slices.Max(times).Seconds()
}

// connections returns how many connections all peer ports have accepted, and the most of one port.
func (c *cluster) connections() (total, most int64) {
	for _, n := range c.nodes {
		total += n.host.accepted.Load()
		most = max(most, n.host.accepted.Load())
	}
	return total, most
}

// run calls read for each node concurrently and returns the time that each took. An error on a node
// that is still live is a failed read.
func (c *cluster) run(nodes []*node, read func(*node) error) []time.Duration {
	start, times := time.Now(), make([]time.Duration, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		wg.Go(func() {
			err := read(n)
			times[i] = time.Since(start)
			if err == nil || n.ctx.Err() != nil {
				return
			}
			c.failedReads.Add(1)
			if !c.tolerant {
				c.t.Errorf("%s after %v: %v", n.id, times[i], err)
			}
		})
	}
	wg.Wait()
	return times
}

// read has each node read the objects in order through its mount.
func (c *cluster) read(nodes []*node, objects ...chunk.Object) []time.Duration {
	return c.run(nodes, func(n *node) error { return n.readFiles(objects) })
}

// get has each node read an object as the command of that name does.
func (c *cluster) get(o chunk.Object, nodes ...*node) []time.Duration {
	return c.run(nodes, func(n *node) error { return n.get(o) })
}

func newLogger(id string) *slog.Logger {
	if os.Getenv("SIMULATION_LOG") == "" {
		return slog.New(slog.DiscardHandler)
	}
	return slog.New(slog.NewTextHandler(os.Stderr, nil)).With("node", id)
}

// forSeeds runs f as n subtests that are named after their seeds, which are 1 to n. SIMULATION_SEED
// replaces them with a number, or with new ones if it is "random".
func forSeeds(t *testing.T, n int, f func(*testing.T, uint64)) {
	choice := os.Getenv("SIMULATION_SEED")
	for i := range uint64(n) {
		seed, err := strconv.ParseUint(choice, 10, 64)
		switch {
		case choice == "":
			seed = i + 1
		case choice == "random":
			seed = rand.Uint64()
		case err != nil:
			t.Fatalf("SIMULATION_SEED: %v", err)
		}
		t.Run(fmt.Sprint(seed), func(t *testing.T) { f(t, seed) })
	}
}
