package replica

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"maps"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/write/replica/replicapb"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// parallelPieces keeps 4 MiB of a file in flight, or 30 Gbit/s at a round trip of 1 ms.
	parallelPieces = 16
	// maxSending bounds the memory of the pieces that a node has in flight.
	maxSending = 4 * parallelPieces
	// peerBackoff is how long other peers are preferred after a failure.
	peerBackoff = 30 * time.Second
)

// ErrNoPeer reports that no other node can hold a replica.
var ErrNoPeer = errors.New("no other node is available for a replica")

func (s *Store) markFailed(peer string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.failedAt, func(_ string, t time.Time) bool { return time.Since(t) > peerBackoff })
	s.failedAt[peer] = time.Now()
}

func (s *Store) recentlyFailed(peer string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.failedAt[peer]) < peerBackoff
}

// Peer returns the member for the next replica, or "" if there is none. It prefers another rack,
// then the same zone. Among equals it takes the next ID after this node's, which spreads the load.
func (s *Store) Peer() (peer string) {
	if s.isDraining() {
		return ""
	}
	members, self := s.cfg.Members(), member.Member{ID: s.cfg.Endpoint.Self()}
	for _, m := range members {
		if m.ID == self.ID {
			self = m
		}
	}
	best := 0
	for _, m := range members {
		if m.ID == self.ID || m.State != member.Alive || m.Draining {
			continue
		}
		rank := 0
		for _, worse := range []bool{
			s.recentlyFailed(m.ID),
			m.Rack != "" && m.Rack == self.Rack && m.Zone == self.Zone,
			m.Zone != self.Zone,
			m.ID < self.ID,
		} {
			rank *= 2
			if worse {
				rank++
			}
		}
		if peer == "" || rank < best || rank == best && m.ID < peer {
			peer, best = m.ID, rank
		}
	}
	return peer
}

// A Sender copies a staging file to a peer. It implements [staging.Observer], and like the file it
// is not safe for concurrent use.
type Sender struct {
	store            *Store
	prefixID, tenant string
	file             *staging.File
	current          *transfer // nil before the first piece and after Keep
}

// NewSender returns a sender for f.
func (s *Store) NewSender(f *staging.File, prefixID, tenant string) *Sender {
	return &Sender{store: s, prefixID: prefixID, tenant: tenant, file: f}
}

// A transfer is one attempt to copy the file. Each piece is sent at most once while the file is
// being written and once more by flush, so two requests for a piece never overlap.
type transfer struct {
	id, peer string
	ctx      context.Context
	cancel   context.CancelCauseFunc
	workers  sync.WaitGroup

	mu      sync.Mutex
	running int
	queue   []int64
	clean   map[int64]bool // for each piece that was queued, whether it is unchanged since
	sums    map[int64]uint64
}

func (s *Sender) transfer() *transfer {
	if s.current == nil {
		t := &transfer{id: rand.Text(), peer: s.store.Peer(), clean: make(map[int64]bool), sums: make(map[int64]uint64)}
		t.ctx, t.cancel = context.WithCancelCause(context.Background())
		if t.peer == "" {
			t.cancel(ErrNoPeer)
		}
		s.current = t
	}
	return s.current
}

// Wrote sends the pieces whose last byte was written.
func (s *Sender) Wrote(off, n int64) {
	t := s.transfer()
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := off / PieceBytes; i < pieceCount(off+n); i++ {
		if _, queued := t.clean[i]; queued {
			t.clean[i] = false
		} else if (i+1)*PieceBytes <= off+n {
			s.enqueue(t, i, chunk.MaxObjectBytes)
		}
	}
}

// Truncated invalidates the pieces beyond size.
func (s *Sender) Truncated(size int64) {
	t := s.transfer()
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range t.clean {
		if i >= size/PieceBytes {
			t.clean[i] = false
		}
	}
}

// enqueue requires t.mu. All queued pieces must use the same file size.
func (s *Sender) enqueue(t *transfer, index, size int64) {
	if t.ctx.Err() != nil {
		return
	}
	t.queue = append(t.queue, index)
	t.clean[index] = true
	if t.running == parallelPieces {
		return
	}
	t.running++
	t.workers.Go(func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		for len(t.queue) > 0 && t.ctx.Err() == nil {
			index := t.queue[0]
			t.queue = t.queue[1:]
			t.mu.Unlock()
			sum, err := s.send(t, index, pieceLen(size, index))
			t.mu.Lock()
			// A truncation can shorten the file, except during flush.
			t.sums[index] = sum
			if err == io.EOF && size == chunk.MaxObjectBytes {
				t.clean[index] = false
			} else if err != nil {
				t.cancel(err)
			}
		}
		t.running--
	})
}

func (s *Sender) send(t *transfer, index, n int64) (uint64, error) {
	select {
	case s.store.sending <- struct{}{}:
		defer func() { <-s.store.sending }()
	case <-t.ctx.Done():
		return 0, t.ctx.Err()
	}
	buf := buffers.Get().(*[PieceBytes]byte)
	defer buffers.Put(buf)
	if _, err := s.file.ReadAt(buf[:n], index*PieceBytes); err != nil {
		return 0, err
	}
	p := &replicapb.Piece{Data: buf[:n], Sum: xxhash.Sum64(buf[:n])}
	req := &replicapb.WriteRequest{Id: t.id, Tenant: []byte(s.tenant), Index: index, Piece: p}
	_, err := s.store.client(t.peer).Write(t.ctx, req, rpc.Timeout(pieceTimeout))
	return p.Sum, err
}

// Kept describes a blob that two nodes hold.
type Kept struct {
	ID, Peer, Sum string
}

// Keep stores the file as a blob on this node and on a peer, and returns when both are synced. The
// prefix must exist on this node. Keep calls deadline once the peer has all data. After an error,
// the next call starts again and prefers another peer.
func (s *Sender) Keep(ctx context.Context, spec []byte, deadline func() (time.Duration, error)) (k Kept, err error) {
	t := s.transfer()
	defer func() {
		if err != nil {
			s.store.markFailed(t.peer)
			s.Close()
		}
		t.cancel(nil)
		s.current = nil
	}()
	if err := s.flush(ctx, t); err != nil {
		return k, err
	}
	b := Blob{ID: t.id, Tenant: s.tenant, Size: s.file.Size()}
	b.Deadline, err = deadline()
	if err != nil {
		return k, err
	}
	trailer, sum := encodeSums(t.sums, b.Size)
	local := make(chan error)
	go func() { local <- s.store.keep(ctx, s.prefixID, b, s.file, trailer) }()
	req := &replicapb.KeepRequest{
		PrefixId:  s.prefixID,
		Spec:      spec,
		Id:        b.ID,
		Tenant:    []byte(b.Tenant),
		Deadline:  durationpb.New(b.Deadline),
		SizeBytes: b.Size,
		Sum:       sum,
	}
	_, err = s.store.client(t.peer).Keep(ctx, req, rpc.Timeout(keepTimeout))
	return Kept{b.ID, t.peer, sum}, cmp.Or(<-local, err)
}

// flush sends the pieces that the peer lacks.
func (s *Sender) flush(ctx context.Context, t *transfer) error {
	defer context.AfterFunc(ctx, func() { t.cancel(ctx.Err()) })()
	t.workers.Wait()
	t.mu.Lock()
	for i := range pieceCount(s.file.Size()) {
		if !t.clean[i] {
			s.enqueue(t, i, s.file.Size())
		}
	}
	t.mu.Unlock()
	t.workers.Wait()
	return context.Cause(t.ctx)
}

// Drop deletes both copies of a blob that was never used, on a best-effort basis.
func (s *Sender) Drop(k Kept) {
	_ = s.store.Remove(s.prefixID, k.ID)
	req := &replicapb.DropRequest{PrefixId: s.prefixID, Id: k.ID}
	_, _ = s.store.client(k.Peer).Drop(context.Background(), req, rpc.Timeout(dropTimeout))
}

// Close cancels the transfer in progress.
func (s *Sender) Close() {
	if t := s.current; t != nil {
		s.current = nil
		t.cancel(nil)
		t.workers.Wait()
		if len(t.clean) > 0 {
			s.Drop(Kept{ID: t.id, Peer: t.peer})
		}
	}
}
