package writeback

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/replica"
	"github.com/shardwell/shardwell/internal/write/writeback/writebackpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/backoff"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// parallelUploads is the number of files that a node uploads ahead of the leader. Four large
	// ones use all the write requests of an S3 client.
	parallelUploads = 4
	// uploadWait is how long a holder delays its response to wait for an upload.
	uploadWait = 2 * time.Second
	// abortTimeout bounds the removal of an unused upload. Mounts remove what remains after a day.
	abortTimeout = 5 * time.Second
)

// isLarge reports whether op is uploaded by a holder, as opposed to in one request by the leader.
func isLarge(op *journal.Op) bool { return op.Kind == journal.Put && op.Size > replica.PieceBytes }

// An upload is a file that this node transfers to the origin without making it visible.
type upload struct {
	cancel context.CancelFunc // nil until the upload starts; guarded by uploads.mu
	sent   atomic.Int64       // bytes
	done   chan struct{}
	token  string // valid once done is closed
	err    error
}

type uploads struct {
	running atomic.Int64

	mu   sync.Mutex
	byID map[string]*upload
}

func (v *volume) content(ctx context.Context, op *journal.Op) io.ReaderAt {
	return v.service.blobs.Reader(ctx, v.id, op.Blob.ID, op.Size, op.Blob.Holders)
}

// remainingBytes returns the size of ops, less what this node has uploaded of them.
func (v *volume) remainingBytes(ops []journal.Op) (n int64) {
	v.uploads.mu.Lock()
	defer v.uploads.mu.Unlock()
	for i := range ops {
		if ops[i].Kind != journal.Put || ops[i].Done {
			continue
		}
		n += ops[i].Size
		if u := v.uploads.byID[ops[i].ID]; u != nil {
			n -= u.sent.Load()
		}
	}
	return n
}

// runUploads starts this node's uploads, oldest first, and those that the leader asks for.
func (v *volume) runUploads(ctx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	for t := &v.uploads; ctx.Err() == nil; {
		t.mu.Lock()
		s, changed := v.current()
		pending, wanted := s.Pending(), make(map[string]bool)
		for i := range pending {
			op := pending[i]
			if op.Done {
				continue
			}
			if t.byID[op.ID] == nil && isLarge(&op) && !op.IsAppend && t.running.Load() < parallelUploads && v.isPrimary(&op) {
				t.byID[op.ID] = &upload{done: make(chan struct{})}
			}
			u := t.byID[op.ID]
			if u == nil {
				continue
			}
			if wanted[op.ID] = true; u.cancel == nil {
				uploadCtx, cancel := context.WithCancel(ctx)
				u.cancel = cancel
				t.running.Add(1)
				tasks.Go(func() { v.upload(uploadCtx, &op, s.Head()+uint64(i), u) })
			}
		}
		for id := range t.byID {
			if !wanted[id] {
				t.remove(id)
			}
		}
		t.mu.Unlock()
		_ = backoff.SleepOrWake(ctx, idlePoll, changed)
	}
}

// remove requires t.mu.
func (t *uploads) remove(id string) {
	if cancel := t.byID[id].cancel; cancel != nil {
		cancel()
	}
	delete(t.byID, id)
}

// upload prepares op, which has the given position, and keeps the result at the origin until ctx is done.
func (v *volume) upload(ctx context.Context, op *journal.Op, position uint64, u *upload) {
	var w objstore.Publisher
	l, err := v.connect(ctx)
	if err == nil {
		w, err = l.writer()
	}
	if err == nil {
		u.token, err = at(w, position).Prepare(ctx, objstore.Upload{
			Key: op.Key, Size: op.Size, TempDir: l.Prefix,
			Open: func() io.ReaderAt { return v.content(ctx, op) }, Progress: func(n int64) { u.sent.Add(n) },
		})
	}
	u.err = err
	close(u.done)
	v.uploads.running.Add(-1)
	if v.wake(); err != nil {
		u.sent.Store(0)
		return
	}
	<-ctx.Done()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), abortTimeout)
	defer cancel()
	_ = w.Abort(ctx, op.Key, u.token) // the leader may have used another node's upload
}

func (s server) Upload(ctx context.Context, req *writebackpb.UploadRequest) (*writebackpb.UploadResponse, error) {
	v := s.lookup(req.Volume)
	if v == nil {
		return nil, errUnknownVolume
	}
	token, err := v.awaitUpload(ctx, string(req.OpId), string(req.RejectedToken))
	return &writebackpb.UploadResponse{Token: []byte(token)}, err
}

// awaitUpload starts the upload of an operation if necessary. It returns the upload's token, or ""
// if there is none after uploadWait. It discards an upload whose token the origin has rejected.
func (v *volume) awaitUpload(ctx context.Context, id, rejected string) (string, error) {
	if state, _ := v.current(); state.Find(id) == nil {
		if err := v.poll(ctx); err != nil {
			return "", err
		}
	}
	t := &v.uploads
	t.mu.Lock()
	u := t.byID[id]
	if u == nil {
		u = &upload{done: make(chan struct{})}
		t.byID[id] = u
		v.wake()
	}
	t.mu.Unlock()
	err := backoff.SleepOrWake(ctx, uploadWait, u.done)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byID[id] != u {
		return "", errors.New("the upload is not pending")
	}
	select {
	case <-u.done:
	default:
		return "", err
	}
	if u.err != nil || u.token == rejected {
		t.remove(id)
		return "", u.err
	}
	return u.token, nil
}

// token waits until a node has uploaded op. If no holder can, this node reads the content from them.
func (v *volume) token(ctx context.Context, op *journal.Op, rejected string) (token string, err error) {
	req := &writebackpb.UploadRequest{Volume: v.id, OpId: []byte(op.ID), RejectedToken: []byte(rejected)}
	for _, node := range append(op.Blob.Holders[:2:2], v.service.self) {
		for err = nil; token == "" && err == nil; {
			var resp *writebackpb.UploadResponse
			resp, err = v.service.peer(node).Upload(ctx, req, rpc.Timeout(uploadTimeout))
			token = string(resp.GetToken())
		}
		if err == nil || ctx.Err() != nil {
			break
		}
	}
	return token, err
}
