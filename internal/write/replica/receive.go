package replica

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/chunk/varint"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// draftTimeout frees a draft whose writer has died. A writer that was only idle starts again.
	draftTimeout = 2 * time.Minute
	// maxTenantDrafts bounds the descriptors that one tenant makes a peer hold.
	maxTenantDrafts = 1024
)

var (
	writeMethod = rpc.Method[writeRequest, bool]{Name: "replica.Write", Timeout: pieceTimeout}
	keepMethod  = rpc.Method[keepRequest, bool]{Name: "replica.Keep", Timeout: 3 * pieceTimeout} // three syncs
	dropMethod  = rpc.Method[dropRequest, bool]{Name: "replica.Drop", Timeout: time.Second}
)

type writeRequest struct {
	ID, Tenant string
	Index      int64
	Piece      piece
}

func (r writeRequest) EncodeRPC() []byte {
	return r.Piece.appendTo(varint.AppendSigned(varint.AppendText(varint.AppendText(nil, r.ID), r.Tenant), r.Index))
}

func (r *writeRequest) DecodeRPC(body []byte) error {
	d := varint.NewDecoder(body)
	r.ID, r.Tenant, r.Index = string(d.Text(unix.NAME_MAX)), string(d.Text(unix.NAME_MAX)), d.Signed()
	return r.Piece.DecodeRPC(d.Bytes(uint64(d.Left()))) // nothing is left after a failure
}

type keepRequest struct {
	Volume string
	Spec   []byte
	Blob   Blob
	Sum    string
}

type dropRequest struct{ Volume, ID string }

// A draft is a replica that is being received.
type draft struct {
	tenant string
	idle   *time.Timer

	lock chan struct{} // guards the fields below, also while a write waits for space
	file *staging.File
	sums map[int64]uint64 // by piece; nil once the draft is dropped
}

type drafts struct {
	mu   sync.Mutex
	byID map[string]*draft
}

// open returns a draft, which it creates if necessary.
func (t *drafts) open(area *staging.Area, id, tenant string) (*draft, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if d := t.byID[id]; d != nil {
		d.idle.Reset(draftTimeout)
		return d, nil
	}
	count := 0
	for _, d := range t.byID {
		if d.tenant == tenant {
			count++
		}
	}
	if count >= maxTenantDrafts {
		return nil, errors.New("too many replicas in progress")
	}
	file, err := area.Create(tenant)
	if err != nil {
		return nil, err
	}
	t.byID[id] = &draft{tenant: tenant, file: file, sums: make(map[int64]uint64), lock: make(chan struct{}, 1),
		idle: time.AfterFunc(draftTimeout, func() { t.drop(id) })}
	return t.byID[id], nil
}

func (t *drafts) drop(id string) {
	t.mu.Lock()
	d := t.byID[id]
	delete(t.byID, id)
	t.mu.Unlock()
	if d != nil {
		d.idle.Stop()
		d.lock <- struct{}{}
		d.file.Close()
		d.sums = nil
		<-d.lock
	}
}

// withDraft calls f with a locked draft, and drops the draft if f fails.
func (s *Store) withDraft(id, tenant string, f func(*draft) error) error {
	d, err := s.drafts.open(s.cfg.Area, id, tenant)
	if err != nil {
		return err
	}
	d.lock <- struct{}{}
	if err = errNotHeld; d.sums != nil {
		err = f(d)
	}
	if <-d.lock; err != nil {
		s.drafts.drop(id)
	}
	return err
}

func (s *Store) serveWrite(ctx context.Context, req writeRequest) (bool, error) {
	switch {
	case s.isDraining():
		return false, errDraining
	case uint64(req.Index) > chunk.MaxObjectBytes/PieceBytes || len(req.Piece.Data) > PieceBytes || !req.Piece.valid():
		return false, chunk.ErrCorrupt
	}
	return true, s.withDraft(req.ID, req.Tenant, func(d *draft) error {
		d.sums[req.Index] = req.Piece.Sum
		return d.file.Write(ctx, req.Piece.Data, req.Index*PieceBytes)
	})
}

func (s *Store) serveKeep(ctx context.Context, req keepRequest) (bool, error) {
	defer s.drafts.drop(req.Blob.ID)
	return true, s.withDraft(req.Blob.ID, req.Blob.Tenant, func(d *draft) error {
		trailer, sum := encodeSums(d.sums, min(req.Blob.Size, d.file.Size()))
		if sum != req.Sum {
			return errors.New("the replica is incomplete")
		}
		if err := d.file.Truncate(ctx, req.Blob.Size); err != nil {
			return err
		}
		release, err := s.cfg.Accept(req.Volume, req.Blob.Tenant, req.Spec)
		if err != nil {
			return err
		}
		defer release()
		return s.keep(ctx, req.Volume, req.Blob, d.file, trailer)
	})
}

func (s *Store) serveDrop(_ context.Context, req dropRequest) (bool, error) {
	s.drafts.drop(req.ID)
	return true, s.Remove(req.Volume, req.ID)
}
