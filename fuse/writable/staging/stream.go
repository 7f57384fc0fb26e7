package staging

import (
	"context"
	"math"
	"sync"
)

// A pieceState says how far a [Stream] is with one piece.
type pieceState int

const (
	filling  pieceState = iota // not completely written
	queued                     // waits for a worker
	sending                    // a worker has it
	outdated                   // a worker has it, and it has changed since
	sent                       // the receiver has its current content
	changed                    // waits for Flush
)

type piece struct {
	state   pieceState
	written int64 // bytes, including repeated ones
}

// A Stream sends a file in pieces while the file is being written. It sends each piece as soon as the piece is
// complete. If the piece changes afterwards, Flush sends it once more. A program that seeks back can thus at most
// double the traffic. The same piece is never sent twice at the same time.
//
// The owner of the Stream must forward the file's [Observer] calls to Changing and Wrote. Only Err may be called
// concurrently with other methods.
type Stream struct {
	pieceBytes int64
	parallel   int
	send       SendFunc
	ctx        context.Context
	cancel     context.CancelCauseFunc
	workers    sync.WaitGroup

	mu      sync.Mutex
	pieces  map[int64]piece
	queue   []int64 // may also have pieces that are no longer queued
	running int
	size    int64 // of the file; unbounded before Flush
}

// A SendFunc sends the piece with the given zero-based index, which is n bytes long. An error ends the stream, unless
// the piece has changed during the call.
type SendFunc func(ctx context.Context, index, n int64) error

// NewStream returns a stream that makes up to parallel calls of send at once. The caller must call
// Stop.
func NewStream(pieceBytes int64, parallel int, send SendFunc) *Stream {
	s := &Stream{
		pieceBytes: pieceBytes, parallel: parallel, send: send,
		pieces: make(map[int64]piece), size: math.MaxInt64,
	}
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	return s
}

// Changing must be called before the bytes [off, end) change. It marks the affected pieces for Flush to send again.
func (s *Stream) Changing(off, end int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	first, last := off/s.pieceBytes, (end-1)/s.pieceBytes
	if last-first < int64(len(s.pieces)) {
		for index := first; index <= last; index++ {
			s.invalidate(index)
		}
		return
	}
	for index := range s.pieces {
		if first <= index && index <= last {
			s.invalidate(index)
		}
	}
}

// invalidate, setState and enqueue require s.mu.

func (s *Stream) invalidate(index int64) {
	switch s.pieces[index].state {
	case queued, sent:
		s.setState(index, changed)
	case sending:
		s.setState(index, outdated)
	}
}

func (s *Stream) setState(index int64, state pieceState) { s.pieces[index] = piece{state: state} }

func (s *Stream) enqueue(index int64) {
	if s.ctx.Err() != nil {
		return
	}
	s.setState(index, queued)
	s.queue = append(s.queue, index)
	if s.running < s.parallel {
		s.running++
		s.workers.Go(s.work)
	}
}

// Wrote must be called after the bytes [off, end) were written, with the new size of the file. It starts sending the
// pieces that are now complete.
func (s *Stream) Wrote(off, end, size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for index := off / s.pieceBytes; index*s.pieceBytes < end; index++ {
		p := s.pieces[index]
		if p.state != filling {
			continue
		}
		pieceEnd := (index + 1) * s.pieceBytes
		p.written += min(end, pieceEnd) - max(off, index*s.pieceBytes)
		s.pieces[index] = p
		if p.written >= s.pieceBytes && pieceEnd <= size {
			s.enqueue(index)
		}
	}
}

// work sends pieces until the queue is empty.
func (s *Stream) work() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.queue) > 0 && s.ctx.Err() == nil {
		index := s.queue[0]
		s.queue = s.queue[1:]
		if s.pieces[index].state != queued {
			continue
		}
		s.setState(index, sending)
		n := min(s.pieceBytes, s.size-index*s.pieceBytes)
		s.mu.Unlock()
		err := s.send(s.ctx, index, n)
		s.mu.Lock()
		switch {
		case s.pieces[index].state == outdated:
			s.setState(index, changed)
		case err != nil:
			s.cancel(err)
		default:
			s.setState(index, sent)
		}
	}
	s.running--
}

// Flush sends all pieces that are unsent or have changed, and waits for them. size is the final size of the file, which
// must not change any more. Flush returns the stream's first error. If ctx is done during the call, the stream ends.
func (s *Stream) Flush(ctx context.Context, size int64) error {
	defer context.AfterFunc(ctx, func() { s.cancel(ctx.Err()) })()
	for range 2 { // the second round is for outdated pieces
		s.mu.Lock()
		s.size = size
		for index := int64(0); index*s.pieceBytes < size; index++ {
			state := s.pieces[index].state
			if state == filling || state == changed {
				s.enqueue(index)
			}
		}
		s.mu.Unlock()
		s.workers.Wait()
	}
	return s.Err()
}

// Err returns the error that has ended the stream, or nil.
func (s *Stream) Err() error { return context.Cause(s.ctx) }

// Stop ends the stream, and waits for the calls in progress.
func (s *Stream) Stop() {
	s.cancel(nil)
	s.workers.Wait()
}
