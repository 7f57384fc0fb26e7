package prefetch

// This file notices that a reader is part of a broadcast. Package peer/broadcast explains the whole mechanism.

import "time"

// The first node of a broadcast looks like a lone reader until the others start. Its read can then block until they
// have fetched their whole lookahead. It therefore polls for the broadcast, and extends its own lookahead without
// waiting for its next read.
const (
	broadcastCheckInterval = 250 * time.Millisecond
	broadcastCheckTime     = 10 * time.Second // covers the skew between the ranks of a job
)

// watchForBroadcast extends s as soon as it turns out to be part of a broadcast. r.mu must be held.
func (r *Reader) watchForBroadcast(s *stream) {
	mayBeRestore := r.kind != kindShard && r.size > 4*stepBytes && s.fromStart() && s.run >= streamBytes
	if r.broadcastCheck != nil || !mayBeRestore {
		return
	}
	start := time.Now()
	r.broadcastCheck = time.AfterFunc(broadcastCheckInterval, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.closed || r.seeked || time.Since(start) > broadcastCheckTime {
			return
		}
		p := position{reading: &r.reading, stream: *s, path: r.conditions()}
		if p.isBroadcast() {
			r.extend(s, s.next)
			return
		}
		r.broadcastCheck.Reset(broadcastCheckInterval)
	})
}

// A relayFile is a [File] that can prefetch just those chunks of a range that this node forwards to others.
type relayFile interface {
	PrefetchRelayed(off, n int64)
}

// relayedSpan returns the range in which this node fetches the chunks that it relays. A relay cannot forward a chunk
// faster than it arrives, which is slow over two full links. The range therefore exceeds the least lookahead of the
// other readers, so that the chunk has arrived when they ask for it.
func (p position) relayedSpan() span {
	distance := p.path.RelayTurns * p.path.RequestBytes * 3 / 2
	return between(p.off, min(p.size, p.stream.next+min(distance, p.limit)))
}
