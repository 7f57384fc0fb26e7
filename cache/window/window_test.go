package window

import (
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const chunkBytes, blockBytes = 8 << 20, 256 << 10

var (
	geometry = chunk.Geometry{ChunkBytes: chunkBytes, BlockBytes: blockBytes}
	data     = make([]byte, blockBytes)
)

// A path is a link that streams share equally, each with its own limit. Rates are bytes per second.
type path struct {
	link, stream float64
	latency      time.Duration
}

// route treats a path without noticeable latency as a warm peer.
func (p path) route() chunk.Route {
	if p.latency <= time.Millisecond {
		return chunk.RoutePeerCache
	}
	return chunk.RouteOrigin
}

// A simulation drives a Window in steps of one millisecond.
type simulation struct {
	*Window
	now         time.Time
	throughPeer bool
}

// transfer receives total bytes. It returns the time taken and the median number of streams.
func (s *simulation) transfer(p path, total int) (time.Duration, int) {
	type request struct {
		Stream
		firstByte time.Time
		left      int
		partial   float64
	}
	var open []*request
	var counts []int
	start := s.now
	for total > 0 || len(open) > 0 {
		flowing := 0.0
		for _, r := range open {
			if !s.now.Before(r.firstByte) {
				flowing++
			}
		}
		for total > 0 && int64(len(open))*s.Charge(chunkBytes/blockBytes) < s.Blocks() {
			open = append(open, &request{Stream: s.Open(s.now, true), firstByte: s.now.Add(p.latency), left: min(total, chunkBytes)})
			total -= chunkBytes
		}
		s.now = s.now.Add(time.Millisecond)
		counts = append(counts, len(open))
		for _, r := range open {
			if s.now.After(r.firstByte) {
				r.partial += min(p.stream, p.link/flowing) / 1000
			}
			for ; r.partial >= blockBytes && r.left > 0; r.partial -= blockBytes {
				r.Direct = !s.throughPeer && p.route() == chunk.RouteOrigin
				s.Observe(&r.Stream, s.now, chunk.Block{Data: data, Route: p.route()})
				r.left -= blockBytes
				if r.left == 0 {
					s.Close(&r.Stream)
				}
			}
		}
		open = slices.DeleteFunc(open, func(r *request) bool { return r.left == 0 })
	}
	slices.Sort(counts)
	return s.now.Sub(start), counts[len(counts)/2]
}

func TestWindowFillsPath(t *testing.T) {
	warm := path{1e9, 1e9, ms}
	for _, tt := range []struct {
		name       string
		before     *path // used for 1 GiB first
		path       path
		chunks     int
		efficiency float64 // minimum, relative to requesting everything at once
		maxStreams int
	}{
		{"50 Mbit/s", nil, path{6.25e6, 80e6, 30 * ms}, 64, 0.98, 8},
		{"500 Mbit/s", nil, path{62.5e6, 80e6, 30 * ms}, 256, 0.98, 24},
		{"10 Gbit/s", nil, path{1.25e9, 80e6, 60 * ms}, 2048, 0.95, 160},
		{"100 Gbit/s", nil, path{12.5e9, 80e6, 100 * ms}, 16384, 0.9, 2048},
		// Reaching 0.9 would take a jump to 32 requests at the first response, which floods a limited link.
		{"slow streams, small object", nil, path{12.5e9, 4e6, 50 * ms}, 32, 0.75, 32},
		{"slow streams, large object", nil, path{12.5e9, 4e6, 50 * ms}, 256, 0.75, 256},
		{"very slow streams", nil, path{12.5e9, 0.4e6, 50 * ms}, 256, 0.75, 256},
		{"warm peer", nil, warm, 256, 0.98, 12},
		{"warm peers at 100 Gbit/s", nil, path{12.5e9, 1e9, ms}, 4096, 0.95, 128},
		{"cold after warm", &warm, path{1e9, 4e6, 50 * ms}, 256, 0.7, 256},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
			if tt.before != nil {
				s.transfer(*tt.before, 1<<30)
			}
			s.transfer(tt.path, blockBytes) // the first read of a file
			took, streams := s.transfer(tt.path, tt.chunks*chunkBytes)
			ideal := tt.path.latency.Seconds() + max(float64(tt.chunks)*chunkBytes/tt.path.link, chunkBytes/tt.path.stream)
			if e := ideal / took.Seconds(); e < tt.efficiency || streams > tt.maxStreams {
				t.Errorf("efficiency %.2f with %d streams, want at least %.2f with at most %d", e, streams, tt.efficiency, tt.maxStreams)
			}
		})
	}
}

func TestBroadcastKeepsEveryRelayBusy(t *testing.T) {
	for relays, want := range map[int]int64{1: MinRequests, 2: 4, 4: 16, 1000: maxTurns} {
		w := New(geometry)
		start := time.Unix(0, 0)
		s := w.Open(start, true)
		w.Observe(&s, start.Add(time.Second), chunk.Block{Data: data, Route: chunk.RouteRelay, Relays: relays})
		if got := w.Conditions(start).Requests; got != want {
			t.Errorf("%d relays: %d requests, want %d", relays, got, want)
		}
	}
}

// A broadcast slows every response. Small requests for the next shard would then fill the window with one relay's
// chunk, and those that started earlier would fill a window that has shrunk with them.
func TestSlowBroadcastKeepsWholeChunks(t *testing.T) {
	s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
	s.transfer(path{20e9, 4e6, 50 * time.Millisecond}, 16*chunkBytes)
	relayed := s.Open(s.now, true)
	s.Observe(&relayed, s.now, chunk.Block{Data: data, Route: chunk.RouteRelay, Relays: 7})
	whole := geometry.BlocksPerChunk()
	if got := s.UncachedRequestBlocks(); got != whole {
		t.Errorf("requests of %d blocks, want %d", got, whole)
	}
	if got, want := s.Blocks(), int64(maxTurns*whole); got < want || s.Charge(whole) != int64(whole) {
		t.Errorf("window of %d blocks, want at least %d; a chunk uses %d", got, want, s.Charge(whole))
	}
}

// Nodes must agree on the window. While their links are the limit, it therefore depends on the group alone, however
// slow the responses seem. A fast link gets what it carries during an origin request.
func TestBroadcastChunks(t *testing.T) {
	for relays := 2; relays <= 100; relays++ {
		slow := broadcastPath{relays: relays, rate: 0.75, capacity: 1}
		want, _ := broadcastChunks(slow)
		for slow.originTime = time.Millisecond; slow.originTime < time.Hour; slow.originTime *= 2 {
			if got, ahead := broadcastChunks(slow); got != want || ahead != want+spareTurns(relays) {
				t.Fatalf("%+v: %d chunks and %d ahead, want %d and one more turn of each relay", slow, got, ahead, want)
			}
		}
		fast := broadcastPath{relays: relays, rate: 1500, capacity: 1500, originTime: time.Second / 2}
		if got, ahead := broadcastChunks(fast); got != 750 || ahead != 1500 {
			t.Fatalf("%+v: %d chunks and %d ahead, want 750 and 1500", fast, got, ahead)
		}
	}
}

// At 1 Gbit/s, a chunk waits two seconds behind the others, and arrives in bursts. On free links, the origin is that slow.
func TestBroadcastDoesNotMistakeItsQueueForTheOrigin(t *testing.T) {
	p := broadcastPath{relays: 31, rate: 30, meanRate: 15, capacity: 15, originTime: 4 * time.Second, congested: true}
	if got, _ := broadcastChunks(p); got != maxTurns {
		t.Errorf("%d chunks in flight, want %d", got, maxTurns)
	}
	p.congested = false
	if got, _ := broadcastChunks(p); got != 120 {
		t.Errorf("%d chunks in flight from a slow origin, want 120", got)
	}
}

// Requests follow the speed of one response in both directions.
func TestRequestSize(t *testing.T) {
	s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
	for _, step := range []struct {
		stream float64
		want   int64
	}{{80e6, chunkBytes}, {4e6, chunkBytes / maxSplit}, {20e6, chunkBytes}} {
		for range 3 {
			s.transfer(path{20e9, step.stream, 50 * time.Millisecond}, 64*chunkBytes)
		}
		if got := s.Conditions(s.now).RequestBytes; got != step.want {
			t.Errorf("%g bytes/s: requests of %d bytes, want %d", step.stream, got, step.want)
		}
	}
}

// After a node is lost, a job finds an uncached shard now and then. What peers have sent meanwhile says nothing
// about the origin.
func TestSlowOriginIsRemembered(t *testing.T) {
	s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
	s.transfer(path{20e9, 4e6, 50 * time.Millisecond}, 16*chunkBytes)
	s.throughPeer = true
	s.transfer(path{20e9, 200e6, 50 * time.Millisecond}, 16*chunkBytes)
	s.transfer(path{200e6, 200e6, time.Millisecond}, 200*chunkBytes)
	if got := s.UncachedRequestBlocks() * blockBytes; got != chunkBytes/maxSplit {
		t.Errorf("requests of %d bytes for uncached data, want %d", got, chunkBytes/maxSplit)
	}
	if got := s.RequestBlocks() * blockBytes; got != chunkBytes {
		t.Errorf("requests of %d bytes for cached data, want whole chunks", got)
	}
}

// A new node first restores a model, most of which relays pass on faster than the origin sends it.
func TestSlowOriginOverridesFastPeers(t *testing.T) {
	for _, stream := range []float64{3e6, 5e6, 7e6} {
		s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
		for _, s.throughPeer = range []bool{true, false, true} {
			p := path{20e9, stream, 50 * time.Millisecond}
			if s.throughPeer {
				p.stream = 200e6
			}
			s.transfer(p, 2*chunkBytes)
		}
		if got := s.UncachedRequestBlocks() * blockBytes; got > chunkBytes/4 {
			t.Errorf("requests of %d bytes at %g bytes/s per response, want at most %d", got, stream, chunkBytes/4)
		}
	}
}

func TestWindowOpensAfterOneFastResponse(t *testing.T) {
	for stream, want := range map[float64]int64{80e6: initialRequests, 30e6: MinRequests} {
		s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
		s.transfer(path{20e9, stream, 50 * time.Millisecond}, (1+minSampleBlocks)*blockBytes)
		if got := s.Conditions(s.now).Requests; got != want {
			t.Errorf("%d requests at %g bytes/s per response, want %d", got, stream, want)
		}
	}
}

// observeRound runs n concurrent requests of one block that each take d, and returns their end.
func observeRound(w *Window, now time.Time, n int, d time.Duration, route chunk.Route) time.Time {
	streams := make([]Stream, n)
	for i := range streams {
		streams[i] = w.Open(now, true)
	}
	for i := range streams {
		w.Observe(&streams[i], now.Add(d), chunk.Block{Data: data, Route: route})
	}
	for i := range streams {
		w.Close(&streams[i])
	}
	return now.Add(d)
}

// Header reads and page faults between two large transfers must not close the window.
func TestWindowSurvivesSmallReads(t *testing.T) {
	s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
	s.transfer(path{12.5e9, 20e6, 50 * time.Millisecond}, 1<<30)
	before := s.rate
	for _, ms := range []time.Duration{50, 45, 100, 60, 90} {
		s.now = observeRound(s.Window, s.now, 1, ms*time.Millisecond, chunk.RouteOrigin)
	}
	if got := s.rate; got < before {
		t.Errorf("rate fell from %.0f to %.0f blocks per second", before, got)
	}
}

// A transfer that starts without a small first read must still detect a slow link.
func TestWindowStartsOnSlowLink(t *testing.T) {
	s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
	if _, streams := s.transfer(path{6.25e6, 80e6, 30 * time.Millisecond}, 32*chunkBytes); streams > 16 {
		t.Errorf("%d streams, want at most %d", streams, 16)
	}
}

// Two rounds would take a jump to 32 requests before the window can tell a fast link from a limited one.
func TestWindowOpensQuicklyOnFastLink(t *testing.T) {
	s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
	const latency, chunkTime = 30 * time.Millisecond, 105 * time.Millisecond
	if took, _ := s.transfer(path{12.5e9, 80e6, latency}, 32*chunkBytes); took > 3*(latency+20*time.Millisecond)+chunkTime {
		t.Errorf("32 chunks took %v, which is more than three rounds of requests", took)
	}
}

func TestBandwidth(t *testing.T) {
	for _, link := range []float64{60e6, 300e6, 5e9} {
		s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
		s.transfer(path{link, 80e6, 30 * time.Millisecond}, 256*chunkBytes)
		for _, ms := range []time.Duration{50, 45, 100, 60, 90} { // small reads say nothing about the link
			s.now = observeRound(s.Window, s.now, 8, ms*time.Millisecond, chunk.RouteOrigin)
		}
		if got := s.Conditions(s.now).Bandwidth; got < link*2/3 || got > link*3/2 {
			t.Errorf("estimated %.3g bytes/s on a link of %.3g", got, link)
		}
	}
}

// Neither a crowd of readers nor a queue that has drained may keep the requests of a single reader whole.
func TestOnlyAPresentQueueKeepsRequestsWhole(t *testing.T) {
	s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
	s.transfer(path{16e6, 2e6, 50 * time.Millisecond}, 32*chunkBytes)
	for _, queue := range []time.Duration{0, time.Second, 0} {
		s.SetPath(s.now, objstore.Path{Queue: queue})
		if whole := s.Conditions(s.now).RequestBytes == chunkBytes; whole != (queue > 0) {
			t.Errorf("with a queue of %v, whole is %t", queue, whole)
		}
	}
}

func TestOnlyAFreeDistantPathGetsMoreRequests(t *testing.T) {
	const far = 70 * time.Millisecond
	for _, tt := range []struct {
		path objstore.Path
		link float64
		want int64
	}{
		{objstore.Path{RoundTrip: far}, 400e6, 2 * maxDistantRequests},
		{objstore.Path{RoundTrip: far}, 90e6, maxDistantRequests},
		{objstore.Path{RoundTrip: far}, 0.5e6, 0},
		{objstore.Path{RoundTrip: far, Queue: time.Second}, 100e6, 0},
		{objstore.Path{RoundTrip: far, Throttled: true}, 100e6, 0},
		{objstore.Path{RoundTrip: time.Millisecond}, 100e6, 0},
	} {
		s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
		s.transfer(path{tt.link, 80e6, far}, max(32, int(3*tt.link/chunkBytes))*chunkBytes)
		s.SetPath(s.now, tt.path)
		if got := s.distantRequests(); max(got, MinRequests) != max(tt.want, MinRequests) {
			t.Errorf("%+v: %d requests", tt, got)
		}
		if s.HasRoom(1, s.Blocks(), 2*maxDistantRequests) || !s.HasRoom(1, s.Blocks()-1, 2*maxDistantRequests) {
			t.Errorf("%+v: each of many windows must have exactly %d blocks", tt, s.Blocks())
		}
		relayed := s.Open(s.now, true)
		s.Observe(&relayed, s.now, chunk.Block{Data: data, Route: chunk.RouteRelay, Relays: 2})
		if got, want := s.Conditions(s.now).RelayTurns, tt.want; got < want {
			t.Errorf("%+v: %d chunks of a broadcast, want %d", tt, got, want)
		}
	}
}

// When the fast connections fall idle, the slow ones that remain must not keep the window shut.
func TestChargesOfFastTimesDoNotBlockDistantRequests(t *testing.T) {
	s := newSimulation()
	s.SetPath(s.now, objstore.Path{RoundTrip: 90 * ms})
	s.transfer(path{100e6, 30e6, 90 * ms}, 32*chunkBytes)
	const open = 8
	charged := open * s.Charge(geometry.BlocksPerChunk())
	s.uncached.interval = best{value: 200 * ms}
	s.uncached.updateSplit()
	s.meanRate /= 4
	if !s.HasRoom(open, charged, 1) {
		t.Errorf("%d slow responses fill the window", open)
	}
}

// On a full distant link, some responses are very slow, and others arrive in bursts. Neither shows that more requests
// would help.
func TestUnequalResponsesDoNotEnlargeTheWindow(t *testing.T) {
	const link = 40e6
	s := simulation{Window: New(geometry), now: time.Unix(0, 0)}
	s.SetPath(s.now, objstore.Path{RoundTrip: 70 * time.Millisecond})
	s.transfer(path{link, 80e6, 70 * time.Millisecond}, 32*chunkBytes)
	s.uncached.interval = best{value: 500 * time.Millisecond}
	s.uncached.updateSplit()
	s.rate *= 5
	if got := s.Blocks() * blockBytes; got > link*5/4 {
		t.Errorf("%d MB in flight on a link of %g MB/s", got/1e6, link/1e6)
	}
}
