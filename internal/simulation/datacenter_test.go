//go:build simulation

package simulation

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/ring"
)

var (
	rowMemory = flag.Int64("memory-mib", 0, "--memory in TestDatacenter; 0 for that of each row")
	rowDrives = flag.Int("drives", 0, "drives per node in TestDatacenter, each with its own cache directory; 0 for those of each row")
)

const (
	// ranks is the number of processes that read on a node with eight GPUs.
	ranks = 8
	// rankRate is how many bytes per second one process can read from a mount.
	rankRate = 2e9
	// trainShardBytes is the size of each file of a dataset.
	trainShardBytes = 128 * mib
)

// chartNodes returns nodes with the chart's defaults, one drive and 25 Gbit/s. Each simulated block stands
// for one real block, so that all limits that count blocks or buffers are real.
func chartNodes(nodes int) options {
	opts := gpuCluster(nodes)
	opts.chunkBlocks = chunkBlocks
	opts.linkRate = 25e9 / 8
	opts.diskRate = 3e9
	opts.diskReadRate = 6e9
	opts.originLatency = 50 * time.Millisecond
	opts.steadyOrigin = true
	opts.loaders = true
	return opts
}

// largeNodes returns nodes with 16 GiB, four drives as RAID 0, and 100 Gbit/s.
func largeNodes(nodes int) options {
	opts := chartNodes(nodes)
	opts.linkRate = 100e9 / 8
	opts.memory = 16 * gib
	opts.diskRate *= 4
	opts.diskReadRate *= 4
	return opts
}

// simulateRow is like simulate, with the flags applied to opts.
func simulateRow(t *testing.T, opts options, f func(*cluster)) {
	if *scaleNodes > 0 {
		opts.nodes = *scaleNodes
	}
	if *rowMemory > 0 {
		opts.memory = *rowMemory * mib
	}
	if *rowDrives > 0 {
		opts.drives = *rowDrives
		opts.diskRate = chartNodes(0).diskRate
		opts.diskReadRate = chartNodes(0).diskReadRate
	}
	simulate(t, opts, func(c *cluster) {
		time.Sleep(time.Second) // for the services to start
		f(c)
	})
}

// atLeast prints a figure and checks its bound.
func atLeast(t testing.TB, measure string, value, bound float64) {
	t.Helper()
	t.Logf("%s %.3f", measure, value)
	if value < bound {
		t.Errorf("want %s of at least %.2f", measure, bound)
	}
}

// TestDatacenter guards the rows of make bench RUN=datacenter. A bound that is below its target says so.
func TestDatacenter(t *testing.T) {
	t.Run("restore_25", func(t *testing.T) {
		atLeast(t, "dc_restore_efficiency", restoreScenario(t, chartNodes(4), 12*gib), 0.90)
	})
	t.Run("restore_100", func(t *testing.T) {
		atLeast(t, "dc_restore_efficiency", restoreScenario(t, largeNodes(4), 28*gib), 0.80)
	})
	t.Run("warm_100", func(t *testing.T) {
		efficiency, busiest := warmScenario(t, largeNodes(3), 32*gib)
		atLeast(t, "dc_warm_efficiency", efficiency, 0.80)
		// The ring gives a node up to ring.LoadBound times its share, and all wait for that node.
		atLeast(t, "efficiency of the busiest node", efficiency*busiest, 0.88)
	})
	t.Run("first_epoch_100", func(t *testing.T) {
		atLeast(t, "dc_first_epoch_utilization", firstEpochScenario(t, largeNodes(1)), 0.95)
	})
	t.Run("first_epoch_uncached", func(t *testing.T) {
		opts := largeNodes(1)
		opts.memory = chartNodes(1).memory
		opts.cachePolicyNone = true
		atLeast(t, "dc_first_epoch_utilization", firstEpochScenario(t, opts), 0.95)
	})
	t.Run("job_beside_warm", func(t *testing.T) {
		alone := besideWarmScenario(t, chartNodes(4), "other", 0)
		for _, dir := range []string{"other", secondBucketDir} {
			beside := besideWarmScenario(t, chartNodes(4), dir, 16*gib)
			atLeast(t, "dc_job_beside_warm_over_alone, "+dir, beside/alone, 0.95)
		}
	})
	t.Run("rebalance_idle", func(t *testing.T) {
		atLeast(t, "dc_rebalance_link_share", idleRebalanceScenario(t, chartNodes(3), 8*gib), 0.3)
	})
	t.Run("rebalance_job", func(t *testing.T) {
		atLeast(t, "dc_rebalance_job_utilization", busyRebalanceScenario(t, chartNodes(3), 24*gib), 0.95)
	})
	t.Run("rebalance_job_100_senders", func(t *testing.T) {
		atLeast(t, "dc_rebalance_job_utilization", busyRebalanceScenario(t, chartNodes(100), 24*gib), 0.95)
	})
}

// restoreScenario has the ranks of every node read one slice each of a cold file. It returns the efficiency.
func restoreScenario(t *testing.T, opts options, bytes int64) (efficiency float64) {
	simulateRow(t, opts, func(c *cluster) {
		file := c.putNamed("model/model-%d.bin", 1, bytes)[0]
		var read atomic.Int64
		shares := c.sampleLinkShare(len(c.nodes), read.Load)
		times := c.run(c.nodes, func(n *node) error {
			m := n.mount()
			defer m.close()
			var processes sync.WaitGroup
			for i := range int64(ranks) {
				speed := &resource{rate: rankRate}
				consume := func(bytes int64) {
					read.Add(bytes)
					speed.use(float64(bytes), time.Now().Add(-time.Millisecond)) // the kernel reads ahead
				}
				processes.Go(func() {
					c.report(m.readFile(file.Key, process{thread: uint32(i + 1), slice: i, slices: ranks, consume: consume}))
				})
			}
			processes.Wait()
			return nil
		})
		efficiency = c.efficiency(times, file)
		copies := c.originCopies(file)
		c.t.Logf("origin copies %.3f, share of the link %.2f", copies, shares())
		if copies > 1.03 {
			c.t.Error("want at most 1.03 origin copies")
		}
	})
	return efficiency
}

// report fails the test if err is not nil. Unlike check, it may be called on any goroutine.
func (c *cluster) report(err error) {
	if err != nil {
		c.t.Error(err)
	}
}

// sampleLinkShare records, for every 200 ms until stop is called, the growth of a count of bytes as a share of
// what some links carry.
func (c *cluster) sampleLinkShare(links int, count func() int64) (stop func() []float64) {
	const interval = 200 * time.Millisecond
	result := make(chan []float64)
	go func() {
		var shares []float64
		for before := count(); ; {
			select {
			case result <- shares:
				return
			case <-time.After(interval):
			}
			now := count()
			shares = append(shares, float64(now-before)/interval.Seconds()/c.linkRate/float64(links))
			before = now
		}
	}()
	return func() []float64 { return <-result }
}

// putShards creates a dataset of the given size.
func (c *cluster) putShards(dir string, bytes int64) []chunk.Object {
	return c.putNamed(dir+"/train-%06d.tar", int(bytes/trainShardBytes), trainShardBytes)
}

// storedBytes returns how much of the objects the nodes have on their disks.
func (c *cluster) storedBytes(nodes []*node, objects []chunk.Object) (sum int64) {
	for _, n := range nodes {
		for _, o := range objects {
			sum += n.disk.file(o, o.ID()).CachedBytes() * int64(c.network.scale)
		}
	}
	return sum
}

// fillRate returns how many bytes per second a node can receive and store.
func (c *cluster) fillRate() float64 { return min(c.linkRate, float64(max(1, c.drives))*c.diskRate) }

// warmScenario warms the given bytes for each node. It returns the rate as a share of fillRate, and the
// most that one node owns as a multiple of bytes.
func warmScenario(t *testing.T, opts options, bytes int64) (efficiency, busiest float64) {
	simulateRow(t, opts, func(c *cluster) {
		shards := c.putShards("data", bytes*int64(len(c.nodes)))
		shares := c.sampleLinkShare(len(c.nodes), func() int64 { return c.storedBytes(c.nodes, shards) })
		start := time.Now()
		c.report(c.nodes[0].loaders.warmUp(c.t.Context(), "data"))
		var most int64
		for _, n := range c.nodes {
			most = max(most, c.storedBytes([]*node{n}, shards))
		}
		busiest = float64(most) / float64(bytes)
		efficiency = float64(bytes) / c.fillRate() / time.Since(start).Seconds()
		c.t.Logf("origin copies %.3f, share of the link %.2f", c.originCopies(shards...), shares())
	})
	return efficiency, busiest
}

// A trainingJob is a synchronous job. Each of its readers reads its share of the shuffled shards, at most two
// batches ahead.
type trainingJob struct {
	readers int     // per node
	rate    float64 // bytes per second that each node wants
	shards  int     // per reader
}

// trainingStep is the time that the GPUs take for a batch.
const trainingStep = 100 * time.Millisecond

// modestJob wants a fifth of 25 Gbit/s for about five seconds.
var modestJob = trainingJob{readers: ranks, rate: 25e9 / 8 / 5, shards: 3}

// datasetBytes returns how much the job reads on some nodes.
func (j trainingJob) datasetBytes(nodes int) int64 {
	return int64(nodes*j.readers*j.shards) * trainShardBytes
}

// run reads the shards once. It returns the share of the time after the first batch in which the GPUs were busy.
func (j trainingJob) run(c *cluster, nodes []*node, shards []chunk.Object) (utilization float64) {
	order := slices.Clone(shards)
	rand.New(rand.NewPCG(1, 1)).Shuffle(len(order), func(a, b int) { order[a], order[b] = order[b], order[a] })
	batchBytes := int64(j.rate*trainingStep.Seconds()) / int64(j.readers)
	var queues []chan struct{}
	var readers sync.WaitGroup
	for _, n := range nodes {
		m := n.mount()
		defer m.close()
		for range j.readers {
			files := order[len(queues)*j.shards:][:j.shards]
			queue := make(chan struct{}, 2)
			queues = append(queues, queue)
			thread := uint32(len(queues))
			readers.Go(func() { c.report(m.loadBatches(files, thread, batchBytes, queue)) })
		}
	}
	steps := int64(j.shards) * trainShardBytes / batchBytes
	var start time.Time
	for step := range steps {
		for _, queue := range queues {
			<-queue
		}
		if step == 0 {
			start = time.Now()
		}
		time.Sleep(trainingStep)
	}
	utilization = float64(steps) * trainingStep.Seconds() / time.Since(start).Seconds()
	readers.Wait()
	return utilization
}

// loadBatches reads the files, sends a value to queue for each complete batch, and closes queue.
func (m *mount) loadBatches(files []chunk.Object, thread uint32, batchBytes int64, queue chan<- struct{}) error {
	defer close(queue)
	speed := &resource{rate: rankRate}
	var loaded int64
	consume := func(bytes int64) {
		if loaded >= batchBytes {
			loaded -= batchBytes
			queue <- struct{}{}
		}
		loaded += bytes
		speed.use(float64(bytes), time.Now())
	}
	for _, f := range files {
		if err := m.readFile(f.Key, process{thread: thread, slices: 1, consume: consume}); err != nil {
			return err
		}
	}
	return nil
}

// firstEpochScenario returns the utilization of a job whose 32 readers want 9 GB/s of cold data on each node.
func firstEpochScenario(t *testing.T, opts options) (utilization float64) {
	simulateRow(t, opts, func(c *cluster) {
		job := trainingJob{readers: 32, rate: 9e9, shards: 12}
		shards := c.putShards("data", job.datasetBytes(len(c.nodes)))
		shares := c.sampleLinkShare(len(c.nodes), func() int64 { return c.origin.sent.Load() * chunk.DefaultBlockBytes })
		utilization = job.run(c, c.nodes, shards)
		c.t.Logf("origin copies %.3f, share of the link %.2f", c.originCopies(shards...), shares())
	})
	return utilization
}

// besideWarmScenario returns the utilization of modestJob in its first epoch, while dir is warmed. bytes is
// the size of its data for each node.
func besideWarmScenario(t *testing.T, opts options, dir string, bytes int64) (utilization float64) {
	simulateRow(t, opts, func(c *cluster) {
		shards := c.putShards("data", modestJob.datasetBytes(len(c.nodes)))
		other := c.putShards(dir, bytes*int64(len(c.nodes)))
		ctx, cancel := context.WithCancel(c.t.Context())
		defer cancel()
		if bytes > 0 {
			go c.nodes[0].loaders.warmUp(ctx, dir) // the result is checked below
		}
		shares := c.sampleLinkShare(len(c.nodes), func() int64 { return c.storedBytes(c.nodes, other) })
		utilization = modestJob.run(c, c.nodes, shards)
		c.t.Logf("utilization %.3f, the warm-up's share of the link %.2f", utilization, shares())
		if bytes > 0 && c.storedBytes(c.nodes, other) == 0 {
			c.t.Error("the warm-up made no progress")
		}
	})
	return utilization
}

// growWarm caches about the given bytes for each node, and adds a node. It returns that node and its shards when
// the first data has reached it.
func (c *cluster) growWarm(bytes int64) (added *node, moving []chunk.Object) {
	shards := c.putShards("cached", bytes*int64(len(c.nodes)+1))
	before := c.fixed.history.Current()
	added = c.grow()
	moving = slices.DeleteFunc(shards, func(o chunk.Object) bool { return !added.owns(o, o.ID(), 0) })
	for _, o := range moving { // the other shards would only cost time
		owner := before.Owner(ring.KeyOfObject(o.ID())).ID
		c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool { return n.id == owner })].disk.preload(o)
	}
	c.awaitStored(added, moving, 1)
	return added, moving
}

// awaitStored waits until a node has stored the given bytes of the objects.
func (c *cluster) awaitStored(n *node, objects []chunk.Object, bytes int64) {
	deadline := time.Now().Add(10 * time.Minute)
	for c.storedBytes([]*node{n}, objects) < bytes {
		if time.Now().After(deadline) {
			c.t.Fatalf("%s has not received its data", n.id)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// idleRebalanceScenario returns the share of a new node's link that the move of about the given bytes uses.
func idleRebalanceScenario(t *testing.T, opts options, bytes int64) (share float64) {
	simulateRow(t, opts, func(c *cluster) {
		added, moving := c.growWarm(bytes)
		start := time.Now()
		c.awaitStored(added, moving, int64(c.realBytes(moving...)))
		share = c.efficiency([]time.Duration{time.Since(start)}, moving...)
		if c.origin.sent.Load() > 0 {
			c.t.Error("the move read from the origin")
		}
	})
	return share
}

// busyRebalanceScenario returns the utilization of modestJob in its first epoch, on a new node to which about the
// given bytes are moving. The job starts when the move has had a second to gain speed.
func busyRebalanceScenario(t *testing.T, opts options, bytes int64) (utilization float64) {
	simulateRow(t, opts, func(c *cluster) {
		added, moving := c.growWarm(bytes)
		shares := c.sampleLinkShare(1, func() int64 { return c.storedBytes([]*node{added}, moving) })
		time.Sleep(time.Second)
		utilization = modestJob.run(c, []*node{added}, c.putShards("data", modestJob.datasetBytes(1)))
		c.t.Logf("the move's share of the link %.2f", shares())
	})
	return utilization
}

// grow adds a node to the shared ring and starts it.
func (c *cluster) grow() *node {
	n := c.addWith(c.fixed)
	c.setMembers(c.fixed, len(c.nodes))
	return n
}

// warmUp loads a directory as the command warm does.
func (l *loaders) warmUp(ctx context.Context, dir string) error {
	var last *warm.Status
	target := &warm.Target{Sources: []string{"s3://" + bucketOf(dir).Name + "/" + dir + "/"}}
	err := l.warm.Apply(ctx, warm.Load, target, func(s *warm.Status) error {
		last = s
		return nil
	})
	if err == nil && last.GetPhase() != warm.PhaseCached {
		return fmt.Errorf("warm %s: %v", dir, last)
	}
	return err
}

// The owners of a grown cluster ask the earlier ones once for a batch of small files, and download only the new files.
func TestWarmUpAsksEarlierOwnersOncePerBatch(t *testing.T) {
	opts := gpuCluster(2)
	opts.loaders = true
	simulate(t, opts, func(c *cluster) {
		time.Sleep(time.Second) // for the services to start
		cached := c.putNamed("data/cached-%d", 30, 2*mib)
		c.check(c.nodes[0].loaders.warmUp(c.t.Context(), "data"))
		all := append(c.putNamed("data/new-%d", 150, 2*mib), cached...)
		c.grow()
		time.Sleep(time.Second) // too short for rebalancing to start
		c.check(c.nodes[0].loaders.warmUp(c.t.Context(), "data"))
		var requests, hits int64
		for _, n := range c.nodes {
			requests += n.transfer.SmallRequests.Load()
			hits += n.peers.Stats().EarlierOwnerHits.Load()
		}
		if copies := c.originCopies(all...); copies != 1 || hits == 0 || requests != hits {
			t.Errorf("%.3f origin copies and %d requests for %d moved files, want one of each", copies, requests, hits)
		}
	})
}
