package blobstore

import (
	"context"
	"crypto/rand"
	"io"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/write/blobstore/replicapb"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/transfer"
)

// An attempt copies a file to one peer.
type attempt struct {
	store            *Store
	content          io.ReaderAt
	id, peer, tenant string
	stream           *staging.Stream
	started          atomic.Bool // the peer may have a draft

	mu   sync.Mutex
	sums map[int64]uint64 // of the pieces that the peer has accepted
}

func newAttempt(s *Store, content io.ReaderAt, tenant string) *attempt {
	a := &attempt{
		store: s, content: content, id: rand.Text(), peer: s.Peer(), tenant: tenant, sums: make(map[int64]uint64),
	}
	a.stream = staging.NewStream(runBytes, parallelRuns, a.sendRun)
	return a
}

// sendRun pushes the first size bytes of a run.
func (a *attempt) sendRun(ctx context.Context, run, size int64) error {
	if a.peer == "" {
		return ErrNoPeer
	}
	select {
	case a.store.sending <- struct{}{}:
		defer func() { <-a.store.sending }()
	case <-ctx.Done():
		return ctx.Err()
	}
	a.started.Store(true)
	first := run * (runBytes / PieceBytes)
	description, err := proto.Marshal(&replicapb.PushDescription{Id: a.id, Tenant: []byte(a.tenant), FirstIndex: first})
	if err != nil {
		return err
	}
	var latest *summingReader
	open := func() io.Reader {
		latest = &summingReader{source: io.NewSectionReader(a.content, first*PieceBytes, size), size: size}
		return latest
	}
	ctx, cancel := context.WithTimeoutCause(ctx, pieceTimeout, rpc.ErrNoResponse)
	defer cancel()
	push := transfer.Push{Description: description, Size: size, Open: open}
	if err := a.store.cfg.Push(ctx, a.peer, push); err != nil {
		return err
	}
	a.record(first, latest.result())
	return nil
}

func (a *attempt) record(first int64, sums []uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for i, sum := range sums {
		a.sums[first+int64(i)] = sum
	}
}

// A summingReader computes the checksums of the pieces that pass through it.
type summingReader struct {
	source io.Reader
	size   int64

	mu     sync.Mutex
	off    int64
	digest xxhash.Digest
	sums   []uint64
}

func (r *summingReader) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.off%PieceBytes == 0 {
		r.digest.Reset()
	}
	n, err := r.source.Read(p[:min(int64(len(p)), PieceBytes-r.off%PieceBytes)])
	_, _ = r.digest.Write(p[:n]) // cannot fail
	r.off += int64(n)
	if n > 0 && (r.off%PieceBytes == 0 || r.off == r.size) {
		r.sums = append(r.sums, r.digest.Sum64())
	}
	return n, err
}

func (r *summingReader) result() []uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sums
}
