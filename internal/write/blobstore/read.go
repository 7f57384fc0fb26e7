package blobstore

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/shardwell/shardwell/internal/write/blobstore/replicapb"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// PieceBytes is the unit of checksums and transfers.
	PieceBytes = 256 << 10
	sumBytes   = 8
	// pieceTimeout is how long a peer may take to read or write one piece.
	pieceTimeout = 10 * time.Second
	// keepTimeout allows for three syncs.
	keepTimeout = 3 * pieceTimeout
	// dropTimeout is short because a holder also removes unused data by itself.
	dropTimeout = time.Second
)

var buffers = sync.Pool{New: func() any { return new([PieceBytes]byte) }}

func isIntact(p *replicapb.Piece) bool { return xxhash.Sum64(p.GetData()) == p.GetSum() }

func (s *Store) client(member string) replicapb.ReplicasClient {
	return replicapb.NewReplicasClient(s.cfg.Endpoint.Conn(member))
}

func pieceCount(size int64) int64      { return (size + PieceBytes - 1) / PieceBytes }
func pieceLen(size, index int64) int64 { return min(PieceBytes, size-index*PieceBytes) }

// encodeSums returns the trailer of a blob and the checksum of its whole content.
func encodeSums(sums map[int64]uint64, size int64) (trailer []byte, sum string) {
	for i := range pieceCount(size) {
		trailer = binary.BigEndian.AppendUint64(trailer, sums[i])
	}
	return trailer, fmt.Sprintf("%.12x", sha256.Sum256(trailer))
}

// Sum returns the checksum that [Sender.Keep] would compute for the next size bytes of r. If r is
// shorter, it returns the error of [io.ReadFull].
func Sum(r io.Reader, size int64) (string, error) {
	sums := make(map[int64]uint64)
	buf := make([]byte, min(size, PieceBytes))
	for i := range pieceCount(size) {
		data := buf[:pieceLen(size, i)]
		if _, err := io.ReadFull(r, data); err != nil {
			return "", err
		}
		sums[i] = xxhash.Sum64(data)
	}
	_, sum := encodeSums(sums, size)
	return sum, nil
}

// read reads a local piece, into buf if that is large enough.
func (s *Store) read(req *replicapb.ReadRequest, buf []byte) (*replicapb.Piece, error) {
	b, ok := s.Lookup(req.PrefixId, req.Id)
	if !ok || req.Index < 0 || req.Index >= pieceCount(b.Size) {
		return nil, errNotHeld
	}
	f, err := os.Open(b.path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	n := pieceLen(b.Size, req.Index)
	if int64(cap(buf)) < n {
		buf = make([]byte, n)
	}
	sum := make([]byte, sumBytes)
	_, err = f.ReadAt(buf[:n], req.Index*PieceBytes)
	if b.local != nil {
		sum = b.local.trailer[req.Index*sumBytes:]
	} else if err == nil {
		_, err = f.ReadAt(sum, b.Size+req.Index*sumBytes)
	}
	return &replicapb.Piece{Data: buf[:n], Sum: binary.BigEndian.Uint64(sum)}, err
}

// markDamaged keeps the local copy of a blob, if there is one, out of the cache.
func (s *Store) markDamaged(prefixID, id string) {
	b, _ := s.Lookup(prefixID, id)
	if b.local != nil {
		b.local.damaged.Store(true)
	}
}

// A reader reads a blob and caches one piece.
type reader struct {
	ctx   context.Context
	store *Store
	size  int64

	lock    chan struct{} // guards the fields below, also during requests
	holders []string      // the preferred one first
	request *replicapb.ReadRequest
	data    []byte // of request.Index, or empty
}

// Reader returns a reader for a blob of the given size. holders are the IDs of the two nodes that have a copy. The
// reader verifies each piece, and tries the other holder if a piece is damaged or unavailable. It caches one piece, so
// it is efficient for a single sequential stream.
func (s *Store) Reader(ctx context.Context, prefixID, id string, size int64, holders [2]string) io.ReaderAt {
	order := holders[:]
	if !s.cfg.Health.Preferred(order[0], health.Holder) {
		slices.Reverse(order)
	}
	// This node may hold the blob under an earlier ID, if it has lost its cache disk.
	if _, held := s.Lookup(prefixID, id); held {
		self := s.cfg.Endpoint.Self()
		order = append([]string{self}, slices.DeleteFunc(order, func(id string) bool { return id == self })...)
	}
	return &reader{ctx: ctx, store: s, size: size, lock: make(chan struct{}, 1), holders: order,
		request: &replicapb.ReadRequest{PrefixId: prefixID, Id: id}}
}

func (r *reader) ReadAt(p []byte, off int64) (n int, err error) {
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	for n < len(p) {
		at := off + int64(n)
		if at >= r.size {
			return n, io.EOF
		}
		if index := at / PieceBytes; len(r.data) == 0 || index != r.request.Index {
			if err := r.fetch(index); err != nil {
				return n, err
			}
		}
		n += copy(p[n:], r.data[at%PieceBytes:])
	}
	return n, nil
}

func (r *reader) fetch(index int64) error {
	r.request.Index, r.data = index, r.data[:0]
	errs := make([]error, len(r.holders))
	for i := range errs {
		var p *replicapb.Piece
		isLocal := r.holders[0] == r.store.cfg.Endpoint.Self()
		if isLocal {
			p, errs[i] = r.store.read(r.request, r.data)
		} else {
			p, errs[i] = r.store.client(r.holders[0]).Read(r.ctx, r.request, rpc.Timeout(pieceTimeout))
		}
		switch {
		case errors.Is(errs[i], rpc.ErrNoResponse):
			r.store.cfg.Health.Bypass(r.holders[0], health.Holder)
		case errs[i] != nil:
		case !isIntact(p) || int64(len(p.Data)) != pieceLen(r.size, index):
			errs[i] = fmt.Errorf("member %s: %w", r.holders[0], chunk.ErrCorrupt)
		default:
			r.data = p.Data
			if r.store.cfg.OnRead != nil {
				r.store.cfg.OnRead(r.holders[0], int64(len(p.Data)))
			}
			return nil
		}
		if isLocal {
			r.store.markDamaged(r.request.PrefixId, r.request.Id)
		}
		r.holders = append(r.holders[1:], r.holders[0])
	}
	return fmt.Errorf("neither copy is readable: %w; %w", errs[0], errs[len(errs)-1])
}
