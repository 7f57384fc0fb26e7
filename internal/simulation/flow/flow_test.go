package flow

import (
	"flag"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

var seeds = flag.Uint64("seeds", 20, "generated cases per test")

// generate calls test with a generator for each seed.
func generate(test func(seed uint64, r *rand.Rand)) {
	count := *seeds
	if testing.Short() {
		count = 1
	}
	for seed := range count {
		test(seed, rand.New(rand.NewPCG(seed, 0)))
	}
}

// between returns a number in [lo, hi] whose logarithm is uniform.
func between(r *rand.Rand, lo, hi float64) float64 { return lo * math.Pow(hi/lo, r.Float64()) }

// demand returns the bytes per second that the job reads if it never waits.
func (j job) demand() float64 { return float64(j.nodes*j.batchBlocks) * blockBytes / j.step.Seconds() }

// speedOverNoCache returns the speed of a first epoch relative to reading the origin directly.
func (j job) speedOverNoCache(p policy, seed uint64) float64 {
	return j.run(noCache, seed).took.Seconds() / j.run(p, seed).took.Seconds()
}

// The target of 0.96 is for a median, and this bound for each generated job. The worst of them has 0.95.
func TestFirstEpochKeepsUpWithNoCache(t *testing.T) {
	generate(func(seed uint64, r *rand.Rand) {
		j := job{
			stream: between(r, 40e6, 100e6), latency: seconds(between(r, 0.001, 0.3)),
			nodes: int(between(r, 1, 16)), workers: int(between(r, 1, 16)), shards: 4,
			batchBlocks: readBlocks * int(between(r, 2, 12)), parseRate: 300e6,
		}
		j.shardBlocks = j.batchBlocks * int(between(r, 10, 30))
		workerRate := between(r, 1e6, 40e6)
		j.step = seconds(float64(j.batchBlocks) * blockBytes / workerRate / float64(j.workers))
		j.link = j.demand() * between(r, 0.5, 4)
		got := j.speedOverNoCache(paced, seed)
		t.Logf("seed %d: %.2f at a load of %.2f: %+v", seed, got, j.demand()/j.link, j)
		if got < 0.94 {
			t.Errorf("seed %d: %.2f of the speed without a cache", seed, got)
		}
	})
}

// Nodes need no coordination to share an origin. Fetching whole shards shows that the model has the fault
// that pacing removes.
func TestManyNodesShareOneOrigin(t *testing.T) {
	for _, nodes := range []int{4, 1000} {
		if nodes > 4 && testing.Short() {
			break
		}
		j := job{
			stream: 80e6, latency: 50 * time.Millisecond, nodes: nodes, workers: 2,
			shards: 4, shardBlocks: 160, batchBlocks: 8, step: 100 * time.Millisecond, parseRate: 300e6,
		}
		j.link = j.demand() * 1.25
		got := j.speedOverNoCache(paced, 1)
		whole := j.speedOverNoCache(wholeShard, 1)
		t.Logf("%d nodes: %.2f paced, %.2f with whole shards", nodes, got, whole)
		if got < 0.96 || whole > 0.8 {
			t.Error("want at least 0.96 and at most 0.8")
		}
	}
}

// A fast reader loses a bounded number of round trips, and its lookahead follows bandwidth times delay.
func TestFastReaderFillsTheLink(t *testing.T) {
	for _, link := range []float64{1e6, 10e6, 100e6, 1e9, 10e9} {
		for _, latency := range []float64{0.001, 0.03, 0.1, 0.3} {
			blocks := int(max(8*link, 200e6) / blockBytes)
			j := job{
				origin: origin{link, 80e6, seconds(latency)}, nodes: 1, workers: 1,
				shards: 1, shardBlocks: blocks, batchBlocks: blocks, parseRate: max(4*link, 1e9),
			}
			got := j.run(paced, 1)
			request := latency + float64(geometry.ChunkBytes)/min(link, j.stream)
			lost := (got.took.Seconds() - float64(blocks)*blockBytes/link) / request
			ahead := float64(got.peakAhead) * blockBytes / link / request
			t.Logf("%+v: lost the time of %.1f requests, and was up to %.1f ahead", j.origin, lost, ahead)
			if lost > 6 || ahead > 10 {
				t.Error("want at most 6 and 10")
			}
		}
	}
}

// The job is that of the training benchmark, which has 144 chunks. Each time is that of a node which always splits slow
// requests, plus 2%, or 7% if both limits apply. Without a queue, a node tells a limit on the total from one on each
// response only after it has split some requests.
func TestRequestsAreSplitUnlessTheLinkIsCongested(t *testing.T) {
	const queue = 300 * time.Millisecond
	for _, c := range []struct {
		link, stream float64
		queue        time.Duration
		maxGets      int
		maxSeconds   float64
	}{
		{20e6, 80e6, queue, 220, 51 * 1.02},
		{40e6, 80e6, queue, 220, 26.5 * 1.02},
		{20e6, 80e6, 0, 300, 51 * 1.02},
		{40e6, 80e6, 0, 300, 26.5 * 1.02},
		{10e9, 6e6, queue, 904, 12.9 * 1.02},
		{10e9, 2e6, queue, 904, 17.2 * 1.02},
		{40e6, 6e6, 0, 300, 25.9 * 1.07},
		{100e6, 6e6, 0, 904, 13.7 * 1.07},
		{100e6, 2e6, 0, 904, 18.4 * 1.07},
	} {
		j := job{
			origin: origin{c.link, c.stream, 50 * time.Millisecond}, path: objstore.Path{Queue: c.queue}, nodes: 4, workers: 2,
			shards: 6, shardBlocks: 80, batchBlocks: 8, step: 100 * time.Millisecond, parseRate: 300e6,
		}
		got := j.run(paced, 1)
		t.Logf("%+v: %d requests in %v", c, got.gets, got.took)
		if got.gets > c.maxGets || got.took.Seconds() > c.maxSeconds {
			t.Errorf("%+v: over the limit", c)
		}
	}
}

// One reader needs many slow responses at once, also while they fill its link.
func TestSoleReaderOfSlowResponsesKeepsItsLinkFull(t *testing.T) {
	const blocks = 4096
	j := job{
		origin: origin{30e6, 4e6, 50 * time.Millisecond}, nodes: 1, workers: 1,
		shards: 1, shardBlocks: blocks, batchBlocks: blocks, parseRate: 1e9,
	}
	if overLink := j.run(paced, 1).took.Seconds() * j.link / (blocks * blockBytes); overLink > 1.1 {
		t.Errorf("%.2f of the link's time, want at most 1.1", overLink)
	}
}

// One response for each of eight readers fills the link, but a single reader needs split requests again.
func TestSoleReaderAfterACrowdKeepsItsLinkFull(t *testing.T) {
	const blocks = 256
	j := job{
		origin: origin{24e6, 3e6, 50 * time.Millisecond}, nodes: 1, workers: 8,
		shards: 1, shardBlocks: blocks, batchBlocks: blocks, parseRate: 1e9,
	}
	crowd := j.runAfter(nil, restoring, 1)
	j.workers = 1
	alone := j.run(restoring, 1).took
	if took := j.runAfter(crowd, restoring, 1).took; took > alone*11/10 {
		t.Errorf("the reader takes %v after the crowd, and %v without it", took, alone)
	}
}

// Many restores behind one distant link finish as soon as it allows. Even if no queue shows that it is full, each
// response gets a block within a fraction of the origin timeout.
func TestManyRestoresShareADistantLink(t *testing.T) {
	const roundTrip, blocks = 70 * time.Millisecond, 128
	for _, c := range []struct {
		nodes int
		link  float64
	}{{8, 12.5e6}, {8, 1.25e6}, {1000, 1.25e9}} {
		if c.nodes > 8 && testing.Short() {
			break
		}
		for _, queue := range []time.Duration{0, time.Second} {
			j := job{
				origin: origin{c.link, 20e6, roundTrip}, path: objstore.Path{RoundTrip: roundTrip, Queue: queue},
				nodes: c.nodes, workers: 1, shards: 1, shardBlocks: blocks, batchBlocks: blocks, parseRate: 1e9,
			}
			got := j.run(restoring, 1)
			overLink := got.took.Seconds() * c.link / float64(c.nodes*blocks*blockBytes)
			blockTime := seconds(float64(got.peakRequests) * blockBytes / c.link)
			t.Logf("%+v, queue %v: %.2f of the link's time, and up to %v for a block", c, queue, overLink, blockTime)
			if overLink > 1.05 || blockTime > 30*time.Second {
				t.Error("want at most 1.05 and 30 s")
			}
		}
	}
}
