package window

import "time"

const (
	// maxBodyTime bounds the transfer of a response on an idle path. A reader gets a request's blocks at
	// the speed of one response, so slow responses need small requests.
	maxBodyTime = 300 * time.Millisecond
	// maxSplit bounds the requests per chunk, which an origin bills.
	maxSplit = 8
	// If a chunk takes maxChunkTime to transfer, requests shrink to fit maxBodyTime. They grow again at half of this
	// time. The threshold is high because a busy link also slows responses, and more requests would then do harm.
	maxChunkTime = time.Second
	// minOriginHorizon covers a hedged request, and minPeerHorizon the scheduling delays of two busy nodes.
	minOriginHorizon = 300 * time.Millisecond
	minPeerHorizon   = 80 * time.Millisecond
	// The speed of a response is measured over sampleBlocks, or at its end over at least minSampleBlocks.
	sampleBlocks    = 8
	minSampleBlocks = 3
	// bestTTL is how long a sample outlasts worse ones.
	bestTTL = 3 * time.Second
)

// A source estimates how one kind of server responds while the path is idle.
//
// The window's own queue delays a request by up to queueTime. Mistaking that delay for a slow source would raise
// queueTime, and so lengthen the queue further. A slow sample therefore counts only if few requests were open, or if
// the queue cannot explain it.
type source struct {
	minBlocks, maxBlocks uint32 // per request
	minHorizon           time.Duration

	latency  best // until the first block
	interval best // between later blocks
	direct   best // like interval, but averaged over whole responses that pass through no peer
	split    bool // see maxChunkTime
}

// bodyBlocks returns the largest fraction of a chunk that a response delivers in maxBodyTime.
func (s *source) bodyBlocks() uint32 {
	blocks := s.maxBlocks
	for blocks/2 >= s.minBlocks && blocks%2 == 0 && time.Duration(blocks)*s.interval.value > maxBodyTime {
		blocks /= 2
	}
	return blocks
}

// requestBlocks returns the size of a request for readahead.
func (s *source) requestBlocks() uint32 {
	if s.split {
		return s.bodyBlocks()
	}
	return s.maxBlocks
}

// isFast reports whether a response is known to deliver a chunk in half of maxBodyTime.
func (s *source) isFast() bool {
	return s.interval.value > 0 && time.Duration(s.maxBlocks)*s.interval.value < maxBodyTime/2
}

// firstByte returns the latency without the transfer of the first block.
func (s *source) firstByte() time.Duration { return max(0, s.latency.value-s.interval.value) }

// requestTime returns the time of a request for bodyBlocks whose blocks arrive at the given interval.
func (s *source) requestTime(interval time.Duration) time.Duration {
	return s.firstByte() + time.Duration(s.bodyBlocks())*interval
}

// horizon returns the time until the first block of a request that is late and has to be repeated.
func (s *source) horizon() time.Duration { return max(s.minHorizon, 3*s.latency.value) }

// queueTime returns the longest time that the window lets a request take. It is at least twice the time on
// an idle path, so that the window can grow.
func (s *source) queueTime() time.Duration {
	return max(s.minHorizon, 2*s.requestTime(s.interval.value)+2*s.firstByte())
}

// slowness rates an interval between two blocks. Above 1, a request at that speed takes more than two
// thirds of queueTime, which shows a full link.
func (s *source) slowness(interval time.Duration) float64 {
	if s.interval.value == 0 {
		return 0
	}
	return float64(s.requestTime(interval)) / float64(s.queueTime()*2/3)
}

// measureLatency takes a sample from a response whose first block has just arrived.
func (s *source) measureLatency(r *Stream) {
	latency := r.last.Sub(r.sampleStart)
	s.latency.add(r.last, latency, r.quiet || latency > 2*s.queueTime())
}

// measureSpeed takes a sample from the latest blocks of a response.
func (s *source) measureSpeed(r *Stream) {
	interval := r.last.Sub(r.sampleStart) / time.Duration(r.sampled)
	if s.split {
		// A burst from a socket buffer, or from a peer that combines several responses, must not end the split.
		interval = max(interval, s.direct.value)
	}
	s.interval.add(r.last, interval, r.quiet || s.exceedsQueue(interval))
	s.updateSplit()
}

// exceedsQueue reports whether blocks at the given interval are slower than the window's own queue can explain.
func (s *source) exceedsQueue(interval time.Duration) bool {
	return s.requestTime(interval) > 2*s.queueTime()
}

func (s *source) updateSplit() {
	chunkTime := time.Duration(s.maxBlocks) * s.interval.value
	s.split = chunkTime > maxChunkTime || (s.split && chunkTime > maxChunkTime/2)
}

// measureDirect takes a sample from a response of the origin that has ended.
func (s *source) measureDirect(r *Stream) {
	body := r.last.Sub(r.start) - s.firstByte()
	s.direct.add(r.last, body/time.Duration(r.blocks), true)
	if s.exceedsQueue(s.direct.value) { // the faster samples were blocks that had piled up at a peer
		s.interval = best{value: s.direct.value}
		s.updateSplit()
	}
}

// A best follows the shortest of recent durations. The zero value has seen none.
type best struct {
	value     time.Duration
	runnerUp  time.Duration // the shortest credible sample since value was set; 0 if there is none
	worseFrom time.Time     // time of the first such sample
}

func (b *best) add(now time.Time, sample time.Duration, credible bool) {
	sample = max(sample, time.Microsecond)
	switch {
	case b.value == 0 || sample <= b.value:
		*b = best{value: max(sample, b.value/2)} // one burst from a socket buffer must not decide
	case !credible:
	case b.runnerUp == 0:
		b.runnerUp = sample
		b.worseFrom = now
	case now.Sub(b.worseFrom) >= bestTTL:
		*b = best{value: min(b.runnerUp, sample)}
	default:
		b.runnerUp = min(b.runnerUp, sample)
	}
}
