package simulation

import (
	"context"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// quantum is the shortest wait for a resource. Shorter ones accumulate, which saves most timers.
const quantum = 50 * time.Microsecond

// A resource serves its users in order at a fixed rate: one direction of a link, a disk or a set of
// cores. Each connection queues one write at a time, so connections share a link in turn.
type resource struct {
	mu     sync.Mutex
	rate   float64   // units per second; 0 is unlimited
	free   time.Time // when the queue will be empty
	served float64   // units so far
}

func (r *resource) setRate(rate float64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.rate = rate
}

// pause makes a resource with a limited rate serve nothing new for d.
func (r *resource) pause(d time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.free = time.Now().Add(d)
}

// use waits until the resource has served n units, of which the first arrived at since.
func (r *resource) use(n float64, since time.Time) {
	r.mu.Lock()
	r.served += n
	if r.rate > 0 {
		if r.free.Before(since) {
			r.free = since
		}
		r.free = r.free.Add(time.Duration(n / r.rate * float64(time.Second)))
	}
	wait := time.Until(r.free)
	r.mu.Unlock()
	if wait >= quantum {
		time.Sleep(wait)
	}
}

// timeSlice is how long the kernel lets one process of a shared machine run before the next.
const timeSlice = 3 * time.Millisecond

// A machine has cores that its processes take in turn. Within a process, jobs take turns too, as
// goroutines roughly do. A node that everyone calls thus falls far behind idle ones.
type machine struct{ cores chan struct{} }

func newMachine(cores int) *machine { return &machine{cores: make(chan struct{}, cores)} }

type job struct {
	left  time.Duration
	steps int           // of equal length, between which other jobs run
	step  time.Duration // what is left of the current one
	done  chan struct{}
}

// costs holds the processor time of each kind of work.
type costs struct {
	handshake time.Duration // at each end of a new connection
	message   time.Duration // at each end of a request, a response header or a gossip packet
	perByte   float64       // nanoseconds for each of: sending, receiving, storing and reading a byte
}

type hostState int

const (
	running hostState = iota
	paused            // the process is stopped, but the kernel still accepts connections and data
	crashed
)

// A drive holds one cache directory. Its resources count bytes.
type drive struct{ writes, reads resource }

// A host is the hardware of one node.
type host struct {
	acceptDelay atomic.Int64 // nanoseconds that are added before each incoming connection
	originDelay atomic.Int64 // nanoseconds that are added before each response of the origin
	timerDelay  atomic.Int64 // nanoseconds that are added to each call of sleep

	network  *network
	ip       netip.Addr
	up, down resource // bytes
	drives   []drive
	reads    resource // bytes read from the disk for peers; unlimited unless the disk is faulty
	path     resource // bytes from the origin; likewise
	cpu      resource // seconds, unless the host is on a shared machine
	accepted atomic.Int64
	latency  atomic.Int64 // nanoseconds that a fault adds to each write

	mu       sync.Mutex
	state    hostState
	resumed  chan struct{} // closed at the end of the pause
	side     int           // of a partition
	shared   *machine      // nil if the host has its own cores
	jobs     []*job        // for the shared machine; the first one is running
	listener *listener
	gossip   *gossipTransport
	conns    map[*conn]struct{}
}

// share moves the host to a shared machine, or back to its own cores if m is nil.
func (h *host) share(m *machine) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.shared = m
}

// sleep waits for a timer, and then for a processor.
func (h *host) sleep(ctx context.Context, d time.Duration) error {
	return backoff.Sleep(ctx, d+time.Duration(h.timerDelay.Load()))
}

// compute waits until the process has spent d of processor time.
func (h *host) compute(d time.Duration) { h.computeInSteps(d, 1) }

func (h *host) computeInSteps(d time.Duration, steps int) {
	h.awaitResume(context.Background())
	h.mu.Lock()
	m := h.shared
	if m == nil {
		h.mu.Unlock()
		h.cpu.use(d.Seconds(), time.Now())
		return
	}
	j := &job{left: d, steps: steps, done: make(chan struct{})}
	h.jobs = append(h.jobs, j)
	if len(h.jobs) == 1 {
		go h.runJobs(m)
	}
	h.mu.Unlock()
	<-j.done
}

// runJobs competes for the cores of m until the host has no work.
func (h *host) runJobs(m *machine) {
	for more := true; more; {
		m.cores <- struct{}{}
		for slice := timeSlice; slice > 0 && more; {
			h.mu.Lock()
			j := h.jobs[0]
			h.mu.Unlock()
			slice -= j.run(slice)
			more = j.step > 0 || h.yield(j)
		}
		<-m.cores
	}
}

// run spends at most limit on the job's current step, and returns the time spent.
func (j *job) run(limit time.Duration) time.Duration {
	if j.step == 0 {
		j.step = j.left / time.Duration(j.steps)
		j.steps--
	}
	spent := min(limit, j.step)
	time.Sleep(spent)
	j.step -= spent
	j.left -= spent
	return spent
}

// yield ends a step of the first job, j, and reports whether the host has further work.
func (h *host) yield(j *job) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.jobs = h.jobs[1:]
	if j.steps > 0 {
		h.jobs = append(h.jobs, j)
	} else {
		close(j.done)
	}
	return len(h.jobs) > 0
}

// handle spends the processor time for one pass over n simulated bytes, a real block at a time.
func (h *host) handle(n int) {
	size := float64(n) * h.network.scale
	h.computeInSteps(time.Duration(size*h.network.costs.perByte), 1+int(size-1)/chunk.DefaultBlockBytes)
}

func (h *host) is(s hostState) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.state == s
}

// pause stops all I/O of the process for d. Unlike after SIGSTOP, its timers keep running.
func (h *host) pause(d time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.state != running {
		return
	}
	h.state = paused
	h.resumed = make(chan struct{})
	time.AfterFunc(d, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.state == paused {
			h.state = running
		}
		close(h.resumed)
	})
}

// awaitResume returns once the host is not paused or ctx is done.
func (h *host) awaitResume(ctx context.Context) {
	h.mu.Lock()
	state, resumed := h.state, h.resumed
	h.mu.Unlock()
	if state == paused {
		select {
		case <-resumed:
		case <-ctx.Done():
		}
	}
}

// crash resets the host's connections and refuses new ones.
func (h *host) crash() {
	h.mu.Lock()
	h.state = crashed
	conns := h.conns
	h.conns = map[*conn]struct{}{}
	h.mu.Unlock()
	for c := range conns {
		c.Close()
	}
}

func (h *host) setSide(side int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.side = side
}

// reaches reports whether no partition separates the hosts.
func (h *host) reaches(other *host) bool {
	h.mu.Lock()
	side := h.side
	h.mu.Unlock()
	other.mu.Lock()
	defer other.mu.Unlock()
	return side == other.side
}
