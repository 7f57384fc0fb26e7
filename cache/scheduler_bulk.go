package cache

import (
	"cmp"
	"math"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// yieldTime is how long bulk work stays paced after a sequential reader's latest block. It spans the gaps between a
	// job's requests.
	yieldTime = 3 * time.Second
	// maxBulkGap is the longest pause between two chunks of bulk work, so that it advances even while a job fills the
	// link. It is long because every node takes that share, and each chunk can stall the whole job.
	maxBulkGap = 16 * time.Second
	// bulkRecovery is the time in which the rate of bulk work doubles again. It is many horizons, so that a job's
	// queue of batches refills between two episodes of a full link.
	bulkRecovery = 5 * time.Second
	// maxCopyQueue bounds the transfer time of the copies in flight, and so the delay of a reader that arrives.
	maxCopyQueue = 100 * time.Millisecond
	// A copy delays another lane by at most slowCopyFactor times the time of one chunk in that lane, and at most
	// maxCopyTurn.
	slowCopyFactor = 3
	maxCopyTurn    = 2 * time.Second
)

// A bulkPace slows bulk work on a full link before sequential readers (streams) have to wait. A stream that finds the
// link full halves the rate of bulk work, which then recovers slowly, much as in LEDBAT (RFC 6817). The lanes of a
// bucket share one bulkPace, which scheduler.mu guards. The zero value sets no limit.
type bulkPace struct {
	gap      time.Duration // between the starts of two chunks, as of slowedAt
	slowedAt time.Time
	streamAt time.Time // of the latest block of a stream
	next     time.Time // earliest start of a request
	wakeAt   time.Time // when a timer will next dispatch, unless that is past
}

// gapAt returns the current gap between two chunks.
func (b *bulkPace) gapAt(now time.Time) time.Duration {
	if now.Sub(b.streamAt) >= yieldTime {
		return 0
	}
	return time.Duration(float64(b.gap) / math.Exp2(now.Sub(b.slowedAt).Seconds()/bulkRecovery.Seconds()))
}

// slowDown halves the rate, which is initially about one window per horizon. It does nothing until the previous
// call can have had its effect: the link's queue has drained, and the window has noticed.
//
// Two fast responses can fill a link for a moment without harm. So unless a reader is waiting, the rate does not fall
// below one request in progress for half of the time. If a reader is waiting, the rate is quartered instead of halved.
func (b *bulkPace) slowDown(now time.Time, c chunk.Conditions, readerWaits bool) {
	gap := b.gapAt(now)
	step := 2 * max(gap, c.Horizon/time.Duration(c.Requests))
	limit := min(maxBulkGap, 2*c.TransferTime)
	if readerWaits {
		step *= 2
		limit = maxBulkGap
	}
	if gap >= limit || now.Sub(b.slowedAt) < 3*c.Horizon {
		return
	}
	b.gap = min(limit, step)
	b.slowedAt = now
}

// delay returns how long a request must wait. It may be negative.
func (b *bulkPace) delay(now time.Time) time.Duration {
	return min(b.next.Sub(now), yieldTime-now.Sub(b.streamAt))
}

// A streamState describes the sequential readers of all buckets, with which bulk work shares the node's link.
type streamState struct {
	blockAt time.Time // of the latest block
	fullAt  time.Time // of the latest block that found the link full
	waitAt  time.Time // of the latest such block for which a reader was waiting
}

// yieldToStreams slows the bulk work of l if it finds the link full, and so does a stream of any bucket. A stream alone
// does not suffice, or one tenant's slow bucket could stop the work in all others. The caller holds s.mu.
func (s *scheduler) yieldToStreams(l *lane, now time.Time) {
	if !l.window.Full(now) {
		return
	}
	c := l.window.Conditions(now)
	if now.Sub(s.streams.fullAt) < c.Horizon {
		l.bulk.slowDown(now, c, now.Sub(s.streams.waitAt) < c.Horizon)
	}
}

// admitBulk reports whether a bulk request for some blocks may start. If not, it arranges another dispatch. The
// caller holds s.mu.
func (s *scheduler) admitBulk(l *lane, blocks uint32) bool {
	b := l.bulk
	now := time.Now()
	if b != &s.copies {
		b.streamAt = s.streams.blockAt
	}
	if b == &s.copies && !s.hasRoomForCopy(l, blocks, now) {
		return false // the end of a copy dispatches again
	}
	delay := b.delay(now)
	takesTurns := b == &s.copies && s.maxCopies(l, now) == 1
	if takesTurns {
		delay = max(delay, s.turnDelay(l, now))
	}
	if delay <= 0 {
		if takesTurns {
			s.copyTurn = copyTurn{lane: l, start: now}
		}
		b.next = now.Add(b.gapAt(now) * time.Duration(blocks) / time.Duration(s.geometry.BlocksPerChunk()))
		return true
	}
	if due := now.Add(delay); !b.wakeAt.After(now) || due.Before(b.wakeAt) {
		b.wakeAt = due
		time.AfterFunc(delay, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.dispatch()
		})
	}
	return false
}

// chunkTime returns how long a chunk of l takes on an idle path, or 0 if that is unknown.
func (s *scheduler) chunkTime(l *lane, now time.Time) time.Duration {
	requests := s.geometry.BlocksPerChunk() / l.window.RequestBlocks()
	return l.window.Conditions(now).TransferTime * time.Duration(requests)
}

// maxCopies returns how many chunks a lane of copies may have in flight: those that fit in maxCopyQueue, and at least
// one. While readers are active, the bound is one.
//
// A bound also applies on an idle link: a job reads nothing while it saves, and a started copy cannot yield.
func (s *scheduler) maxCopies(l *lane, now time.Time) int64 {
	chunkTime := s.chunkTime(l, now)
	if chunkTime == 0 || now.Sub(s.copies.streamAt) < yieldTime {
		return 1
	}
	return max(1, int64(maxCopyQueue/chunkTime))
}

// hasRoomForCopy reports whether the copies of l, with some more blocks, stay within maxCopies.
func (s *scheduler) hasRoomForCopy(l *lane, blocks uint32, now time.Time) bool {
	limit := s.maxCopies(l, now) * l.window.Charge(s.geometry.BlocksPerChunk())
	return l.permits == 0 || l.inFlight+l.window.Charge(blocks) <= limit
}

// A copyTurn is the latest copy of a lane that may have only one chunk in flight. Such lanes take turns, because
// they share the node's link.
type copyTurn struct {
	lane  *lane
	start time.Time
}

// turnDelay returns how long l must wait for its turn. It may be negative. A copy that takes much longer than those
// of l has a slow sender and leaves the link free, so l stops waiting for it.
func (s *scheduler) turnDelay(l *lane, now time.Time) time.Duration {
	turn := s.copyTurn
	if turn.lane == nil || turn.lane == l || turn.lane.permits == 0 {
		return 0
	}
	timeout := cmp.Or(slowCopyFactor*s.chunkTime(l, now), maxCopyTurn)
	return min(timeout, maxCopyTurn) - now.Sub(turn.start)
}

// paceBulk is called for each block of f. The caller holds scheduler.mu.
func (f *fetch) paceBulk(now time.Time) {
	l := f.lane
	s := f.obj.c.sched
	if l.bulk == &s.copies && f.req.Priority == chunk.Bulk {
		// Beside readers, a pause as long as the transfer follows each copy. No reader can lengthen the pause.
		blockTime := l.window.Conditions(now).TransferTime / time.Duration(l.window.RequestBlocks())
		s.copies.next = now.Add(min(maxBulkGap, blockTime*time.Duration(f.req.Span.Count)))
	}
	if l.bulk != &s.copies && f.req.Priority == chunk.Bulk {
		s.yieldToStreams(l, now)
	}
	readerWaits := f.ticket.Priority() == chunk.Demand
	if f.req.Priority <= chunk.Readahead && (readerWaits || l.window.Full(now)) {
		s.copies.streamAt = now // copies share the node's link with the readers of every bucket
	}
	if !f.servesStream() {
		return
	}
	l.bulk.streamAt = now
	s.streams.blockAt = now
	// On a link that has never been idle, slow responses may or may not mean that it is full. Assume so if a reader
	// waits.
	if l.window.Full(now) || (l.window.Slow(now) && readerWaits) {
		l.bulk.slowDown(now, l.window.Conditions(now), readerWaits)
		s.streams.fullAt = now
		if readerWaits {
			s.streams.waitAt = now
		}
	}
}

// servesStream reports whether f is for a sequential reader, on any node. Other readers often wait for the very
// data that bulk work is downloading.
func (f *fetch) servesStream() bool {
	g := f.obj.c.cfg.Geometry
	expedited := f.req.Priority == chunk.Demand && f.req.Span.Count > g.BlocksPerChunk()/4 // exceeds any one read
	return (f.req.Priority == chunk.Readahead || expedited) && f.obj.Size > g.ChunkBytes
}
