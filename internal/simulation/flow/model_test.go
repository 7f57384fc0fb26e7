package flow

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/window"
	"github.com/shardwell/shardwell/fuse/prefetch/pace"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	blockBytes = 256 << 10
	readBlocks = 4 // per read call
)

var (
	geometry = chunk.Geometry{ChunkBytes: 8 << 20, BlockBytes: blockBytes}
	block    = chunk.Block{Data: make([]byte, blockBytes)}
)

// An origin has rates in bytes per second.
type origin struct {
	link, stream float64
	latency      time.Duration
}

// A job is a synchronous training job. In each step, every node takes a batch from its next worker.
type job struct {
	origin
	path                objstore.Path // that the nodes measure; it has its Queue only while the link is full
	nodes, workers      int           // workers per node
	shards, shardBlocks int           // shards per worker
	batchBlocks         int
	step                time.Duration
	parseRate           float64 // bytes per second of a worker that does not wait
}

// A policy decides what a worker requests.
type policy int

const (
	paced      policy = iota // the production rule for shards
	restoring                // the production rule for weights
	noCache                  // one request per shard, with a socket buffer
	wholeShard               // every chunk at the first read
)

// socketBlocks is the buffer of a connection to the origin.
const socketBlocks = 16

// queuedBatches is how many batches a worker prepares in advance, as in PyTorch's DataLoader.
const queuedBatches = 2

type node struct {
	window   *window.Window
	inFlight int64
	requests int
	workers  []*worker
}

// A worker reads its shards in order. Positions count blocks through all of them.
type worker struct {
	node                    *node
	meter                   pace.Meter
	arrived                 []bool
	read, reading           int // the current read is [read, reading)
	requested, wanted       int
	requests                int // in flight
	taken                   int // by the training steps
	busyUntil, waitingSince time.Time
}

type request struct {
	worker    *worker
	stream    window.Stream
	next, end int
	charge    int64
	firstByte time.Time
	partial   float64
}

// A model is a running job.
type model struct {
	job
	policy   policy
	random   *rand.Rand
	now      time.Time
	tick     time.Duration
	cluster  []*node
	requests []*request
	result
}

type result struct {
	took         time.Duration
	gets         int
	peakRequests int // in flight
	peakAhead    int // blocks that one worker had requested and not read
}

// run returns when the last step has ended.
func (j job) run(p policy, seed uint64) result { return j.runAfter(nil, p, seed).result }

// runAfter is like run, on nodes that have just finished an earlier job, if that is not nil.
func (j job) runAfter(earlier *model, p policy, seed uint64) *model {
	start := time.Unix(1, 0)
	if earlier != nil {
		start = earlier.now
	}
	m := &model{job: j, policy: p, random: rand.New(rand.NewPCG(seed, 0)), now: start, tick: 2 * time.Millisecond}
	for i := range j.nodes {
		n := &node{window: window.New(geometry)}
		if earlier != nil {
			n.window = earlier.cluster[i].window
		}
		for range j.workers {
			n.workers = append(n.workers, &worker{node: n, arrived: make([]bool, j.shards*j.shardBlocks)})
		}
		m.cluster = append(m.cluster, n)
	}
	stepEnd := start
	for step := range j.workers * (j.shards * j.shardBlocks / j.batchBlocks) {
		lacksBatch := func(n *node) bool {
			w := n.workers[step%j.workers]
			return w.read < w.taken+j.batchBlocks
		}
		for m.now.Before(stepEnd) || slices.ContainsFunc(m.cluster, lacksBatch) {
			m.advance()
		}
		for _, n := range m.cluster {
			n.workers[step%j.workers].taken += j.batchBlocks
		}
		stepEnd = m.now.Add(j.step)
	}
	m.took = stepEnd.Sub(start)
	return m
}

func (m *model) advance() {
	for _, n := range m.cluster {
		for _, w := range n.workers {
			m.work(w)
		}
		m.dispatch(n)
	}
	m.now = m.now.Add(m.tick)
	m.transfer()
}

// work lets w read until it has to wait for data, for the CPU or for the next step.
func (m *model) work(w *worker) {
	for w.busyUntil.Before(m.now.Add(m.tick)) {
		if w.reading == w.read {
			if w.read >= min(len(w.arrived), w.taken+queuedBatches*m.batchBlocks) {
				return
			}
			m.startRead(w)
		}
		if slices.Contains(w.arrived[w.read:w.reading], false) {
			return
		}
		if m.now.After(w.waitingSince) {
			w.meter.Wait(w.waitingSince, m.now, w.node.window.Conditions(m.now))
		}
		parsing := seconds(float64(w.reading-w.read) * blockBytes / m.parseRate)
		w.busyUntil = m.now.Add(max(0, w.busyUntil.Sub(m.now)) + parsing)
		w.read = w.reading
	}
}

func (m *model) startRead(w *worker) {
	offset := w.read % m.shardBlocks
	shardStart := w.read - offset
	shardEnd := shardStart + m.shardBlocks
	w.reading = min(w.read+readBlocks, shardEnd)
	w.waitingSince = m.now
	needed := shardEnd
	w.wanted = max(w.wanted, w.reading)
	if m.policy == paced || m.policy == restoring {
		c := w.node.window.Conditions(m.now)
		w.meter.Consume(m.now, readBlocks*blockBytes, c)
		distance := min(w.meter.Distance(c, pace.LoaderBurst), pace.Limit(c))
		if m.policy == restoring {
			distance = max(distance, w.meter.DistantLookahead(c, m.workers == 1))
		}
		end := c.RequestEnd(int64(offset+readBlocks)*blockBytes + distance)
		w.wanted = max(w.wanted, min(shardEnd, shardStart+int(end/blockBytes)))
		needed = w.reading
	} else {
		w.wanted = shardEnd
	}
	for w.requested < needed {
		m.send(w)
	}
}

// dispatch starts readahead within the node's window, for the worker that has least first.
func (m *model) dispatch(n *node) {
	for {
		var best *worker
		for _, w := range n.workers {
			if w.requested < w.wanted && (best == nil || w.requested-w.read < best.requested-best.read) {
				best = w
			}
		}
		if best == nil || !n.window.HasRoom(n.requests, n.inFlight, 1) {
			return
		}
		m.send(best)
	}
}

func (m *model) send(w *worker) {
	n := w.node
	size := int(n.window.RequestBlocks())
	switch m.policy {
	case noCache:
		size = m.shardBlocks
	case wholeShard:
		size = int(geometry.BlocksPerChunk())
	case paced, restoring:
	}
	end := min(w.wanted, w.requested+size-w.requested%m.shardBlocks%size)
	latency := seconds(m.latency.Seconds() * (0.8 + 0.4*m.random.Float64()))
	r := &request{worker: w, next: w.requested, end: end, firstByte: m.now.Add(latency)}
	r.stream = n.window.Open(m.now, true)
	r.charge = n.window.Charge(uint32(end - w.requested))
	n.inFlight += r.charge
	n.requests++
	w.requests++
	w.requested = end
	m.gets++
	m.requests = append(m.requests, r)
	m.peakRequests = max(m.peakRequests, len(m.requests))
	m.peakAhead = max(m.peakAhead, w.requested-w.read)
}

func (n *node) fetchingWorkers() (count int) {
	for _, w := range n.workers {
		if w.requests > 0 {
			count++
		}
	}
	return count
}

func (m *model) flows(r *request) bool {
	return m.now.After(r.firstByte) && (m.policy != noCache || r.next < r.worker.reading+socketBlocks)
}

// transfer moves the bytes of one tick.
func (m *model) transfer() {
	flowing := 0.0
	for _, r := range m.requests {
		if m.flows(r) {
			flowing++
		}
	}
	share := min(m.stream, m.link/flowing) * m.tick.Seconds()
	path := m.path
	if flowing*m.stream <= m.link {
		path.Queue = 0
	}
	m.requests = slices.DeleteFunc(m.requests, func(r *request) bool {
		n := r.worker.node
		if m.flows(r) {
			r.partial += share
		}
		for ; r.partial >= blockBytes && r.next < r.end; r.partial -= blockBytes {
			r.worker.arrived[r.next] = true
			r.next++
			r.stream.Direct = true
			if r.stream.IsNew() {
				n.window.SetPath(m.now, path)
			}
			n.window.SetObjects(n.fetchingWorkers())
			n.window.Observe(&r.stream, m.now, block)
		}
		if r.next < r.end {
			return false
		}
		n.window.Close(&r.stream)
		n.inFlight -= r.charge
		n.requests--
		r.worker.requests--
		return true
	})
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
