package window

// Each test in this file shows what one or two constants are for. It uses figures of real networks on both sides of the
// constant, and never the constant itself, so that a large change of it fails.

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const ms = time.Millisecond

func newSimulation() *simulation { return &simulation{Window: New(geometry), now: time.Unix(0, 0)} }

// respond receives one response alone, whose blocks follow the given gaps.
func (s *simulation) respond(route chunk.Route, gaps ...time.Duration) {
	stream := s.Open(s.now, true)
	for _, gap := range gaps {
		s.now = s.now.Add(gap)
		s.Observe(&stream, s.now, chunk.Block{Data: data, Route: route})
	}
	s.Close(&stream)
}

// steady returns the gaps of some blocks that arrive at a rate in bytes per second.
func steady(blocks int, rate float64) []time.Duration {
	gaps := make([]time.Duration, blocks)
	for i := range gaps {
		gaps[i] = time.Duration(blockBytes / rate * float64(time.Second))
	}
	return gaps
}

func wantBetween[T int64 | float64 | time.Duration](t *testing.T, what string, got, least, most T) {
	t.Helper()
	if got < least || got > most {
		t.Errorf("%s is %v, want %v to %v", what, got, least, most)
	}
}

// maxTurns, MinRequests
func TestBroadcastHasATurnForEachNodeOfARack(t *testing.T) {
	chunks, _ := broadcastChunks(broadcastPath{relays: 999, capacity: 100})
	wantBetween(t, "the window of 1,000 nodes", chunks, 31, 64)
	chunks, _ = broadcastChunks(broadcastPath{relays: 1, capacity: 100})
	wantBetween(t, "the window of two nodes", chunks, 2, 4)
}

// maxTurnsTime
func TestBroadcastFitsTheTimeoutsOfASlowLink(t *testing.T) {
	const capacity = 20e6 / 8 / chunkBytes
	chunks, _ := broadcastChunks(broadcastPath{relays: 31, capacity: capacity})
	wantBetween(t, "the seconds in flight at 20 Mbit/s", float64(chunks)/capacity, 30, 60)
}

// maxOriginTime, maxCongestedTime
func TestBroadcastAllowsForASlowOriginButNotForItsOwnQueue(t *testing.T) {
	p := broadcastPath{relays: 3, rate: 100, meanRate: 100, capacity: 100, originTime: time.Minute}
	chunks, _ := broadcastChunks(p)
	wantBetween(t, "the seconds in flight", float64(chunks)/p.rate, chunkBytes/4e6, 8)
	p.congested = true
	chunks, _ = broadcastChunks(p)
	wantBetween(t, "the seconds in flight on a congested path", float64(chunks)/p.rate, 2*chunkBytes/25e6, 2)
}

// objstore.Path.IsDistant
func TestOnlyAnotherRegionIsDistant(t *testing.T) {
	for roundTrip, want := range map[time.Duration]bool{2 * ms: false, 4 * ms: false, 20 * ms: true} {
		s := newSimulation()
		s.SetPath(s.now, objstore.Path{RoundTrip: roundTrip})
		if s.IsDistant() != want {
			t.Errorf("with a round trip of %v, distant is %t", roundTrip, !want)
		}
	}
}

// maxQueue
func TestOnlyALongQueueIsCongestion(t *testing.T) {
	for queue, want := range map[time.Duration]bool{40 * ms: false, 250 * ms: true} {
		s := newSimulation()
		s.SetPath(s.now, objstore.Path{Queue: queue})
		s.respond(chunk.RouteOrigin, ms)
		if s.Conditions(s.now).Congested != want {
			t.Errorf("with a queue of %v, congested is %t", queue, !want)
		}
	}
}

// congestionTTL
func TestCongestionOutlastsADrainedQueue(t *testing.T) {
	for pause, want := range map[time.Duration]bool{5 * time.Second: true, 30 * time.Second: false} {
		s := newSimulation()
		s.SetPath(s.now, objstore.Path{Queue: time.Second})
		s.SetPath(s.now, objstore.Path{})
		s.respond(chunk.RouteOrigin, pause)
		if s.Conditions(s.now).Congested != want {
			t.Errorf("%v after a queue, congested is %t", pause, !want)
		}
	}
}

// meanTime
func TestMeanRateBridgesALossAndFollowsALink(t *testing.T) {
	s := newSimulation()
	s.respond(chunk.RouteOrigin, steady(480, 40e6)...)
	wantBetween(t, "the rate after three seconds", s.meanRate*blockBytes, 30e6, 40e6)
	s.respond(chunk.RouteOrigin, 300*ms)
	wantBetween(t, "the rate after a pause of two round trips", s.meanRate*blockBytes, 25e6, 40e6)
}

// maxSplitQueueTime
func TestSlowDistantResponsesGetAboutASecondInFlight(t *testing.T) {
	s := newSimulation()
	s.respond(chunk.RouteOrigin, steady(32, 0.3e6)...)
	s.meanRate = 100
	const requestTime = 0.7 // of 1 MiB at 1.5 MB/s
	wantBetween(t, "the seconds in flight", s.maxDistantBlocks()/s.meanRate, requestTime, 2)
}

// maxDistantRequests, maxDistantTime
func TestDistantRequestsMatchBoto3UnlessTheLinkIsSlow(t *testing.T) {
	s := newSimulation()
	s.SetPath(s.now, objstore.Path{RoundTrip: 70 * ms})
	s.respond(chunk.RouteOrigin, steady(32, 1e6)...)
	s.meanRate = 10e6 / blockBytes
	wantBetween(t, "the requests at 10 MB/s", s.distantRequests(), 11, 20)
	s.meanRate = 1e6 / blockBytes
	wantBetween(t, "the requests at 1 MB/s", s.distantRequests(), 2, 6)
}

// limitRoundTrips
func TestALongerPathGetsMoreRequestsAtTheSameRate(t *testing.T) {
	requests := func(roundTrip time.Duration, rate float64) int64 {
		s := newSimulation()
		s.SetPath(s.now, objstore.Path{RoundTrip: roundTrip})
		s.respond(chunk.RouteOrigin, steady(32, 20e6)...)
		s.meanRate = rate / blockBytes
		return s.distantRequests()
	}
	wantBetween(t, "the requests at 100 MB/s and 90 ms", requests(90*ms, 100e6), 14, 20)
	wantBetween(t, "the requests at 100 MB/s and 150 ms", requests(150*ms, 100e6), 24, 40)
}

// maxBodyTime, maxChunkTime, maxSplit
func TestRequestsShrinkOnlyForSlowResponses(t *testing.T) {
	for rate, want := range map[float64]int64{15e6: 8 << 20, 7.5e6: 2 << 20, 0.1e6: 1 << 20} {
		s := newSimulation()
		s.respond(chunk.RouteOrigin, steady(32, rate)...)
		if got := s.Conditions(s.now).RequestBytes; got != want {
			t.Errorf("requests of %d bytes at %g bytes/s, want %d", got, rate, want)
		}
	}
}

// minOriginHorizon, minPeerHorizon, routeTTL
func TestHorizonAllowsForTheOriginWhileItIsInUse(t *testing.T) {
	s := newSimulation()
	s.respond(chunk.RouteOrigin, 10*ms)
	s.now = s.now.Add(2 * time.Second)
	s.respond(chunk.RoutePeerCache, ms)
	wantBetween(t, "the horizon between two uncached shards", s.Conditions(s.now).Horizon, 200*ms, 600*ms)
	s.now = s.now.Add(10 * time.Second)
	s.respond(chunk.RoutePeerCache, ms)
	wantBetween(t, "the horizon of a cached epoch", s.Conditions(s.now).Horizon, 40*ms, 150*ms)
}

// minSampleBlocks
func TestSpeedIsKnownAfterAMiB(t *testing.T) {
	for blocks, want := range map[int]bool{2: false, 4: true} {
		s := newSimulation()
		s.respond(chunk.RouteOrigin, steady(blocks, 80e6)...)
		if known := s.Conditions(s.now).TransferTime > 0; known != want {
			t.Errorf("after %d blocks, the speed is known = %t", blocks, known)
		}
	}
}

// sampleBlocks
func TestSpeedSpansASocketBufferButNotAWholeResponse(t *testing.T) {
	s := newSimulation()
	s.respond(chunk.RouteOrigin, steady(32, 20e6)...)
	usual := s.Conditions(s.now).TransferTime
	for range 4 {
		s.respond(chunk.RouteOrigin, 52*ms, 0, 0, 0, 52*ms, 0, 0, 0) // the same rate in bursts of 1 MiB
	}
	wantBetween(t, "a chunk's time with bursts", s.Conditions(s.now).TransferTime, usual*3/4, usual)
	s.respond(chunk.RouteOrigin, append(steady(16, 40e6), steady(16, 5e6)...)...)
	wantBetween(t, "a chunk's time before others joined", s.Conditions(s.now).TransferTime, usual/4, usual*3/4)
}

// bestTTL
func TestOnlyLastingSlownessChangesTheSpeed(t *testing.T) {
	s := newSimulation()
	s.respond(chunk.RouteOrigin, steady(32, 80e6)...)
	usual := s.Conditions(s.now).TransferTime
	s.respond(chunk.RouteOrigin, steady(32, 4e6)...)
	wantBetween(t, "a chunk's time after one slow response", s.Conditions(s.now).TransferTime, usual, usual)
	for range 3 {
		s.respond(chunk.RouteOrigin, steady(32, 4e6)...)
	}
	wantBetween(t, "a chunk's time after four", 32*s.uncached.interval.value, 2*time.Second, 3*time.Second)
}

// initialRequests
func TestFirstFastResponseOpensAFewRequests(t *testing.T) {
	s := newSimulation()
	s.respond(chunk.RouteOrigin, steady(4, 80e6)...)
	wantBetween(t, "the window", s.Conditions(s.now).Requests, 6, 16)
}

// assumedBandwidth
func TestUnmeasuredLinkIsThatOfASmallServer(t *testing.T) {
	s := newSimulation()
	wantBetween(t, "the link in Gbit/s", s.Conditions(s.now).Bandwidth*8/1e9, 5, 10)
}

// minRound, probeGain
func TestRateDoublesAfterARoundButNotAfterABurst(t *testing.T) {
	s := newSimulation()
	s.respond(chunk.RouteOrigin, steady(4, 80e6)...)
	wantBetween(t, "the rate after a socket buffer", s.rate, 0, 0)
	s.respond(chunk.RouteOrigin, steady(32, 80e6)...)
	wantBetween(t, "the rate after a chunk", s.rate*blockBytes, 1.5*80e6, 3*80e6)
}
