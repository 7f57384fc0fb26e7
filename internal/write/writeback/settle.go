package writeback

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/writeback/writebackpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/backoff"
	"github.com/shardwell/shardwell/peer/rpc"
)

// runSettle moves the content of applied operations to the cache and frees unused blobs.
func (v *volume) runSettle(ctx context.Context) {
	var position uint64
	var last *journal.State
	var lastAt time.Time
	for ctx.Err() == nil {
		s, changed := v.current()
		if s != last {
			last, lastAt = s, time.Now()
		}
		if s.Epoch == "" {
			_ = backoff.SleepOrWake(ctx, idlePoll, changed)
			continue
		}
		l, err := v.connect(ctx)
		// A forged journal could assign any content to a version that others read.
		if err == nil && s.Authentic {
			v.updateCache(ctx, l, s, position)
		}
		if ctx.Err() != nil {
			return
		}
		removed, orphans := v.collect(s)
		if removed || position != s.Head() {
			position = s.Head()
			v.modify(func() { v.settled = position })
		}
		if orphans && err == nil && time.Since(lastAt) >= journal.MaxTick {
			lastAt = time.Now()
			_, _ = l.update(ctx, func(*journal.State) error { return nil }) // advances the clock
		}
		_ = backoff.SleepOrWake(ctx, journal.MaxTick, changed)
	}
}

func (s server) Settled(_ context.Context, req *writebackpb.SettledRequest) (*writebackpb.SettledResponse, error) {
	v := s.lookup(req.Volume)
	if v == nil {
		return nil, errUnknownVolume
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	return &writebackpb.SettledResponse{Position: v.settled}, nil
}

// hasSettled reports whether node has updated the cache for the operation at a position. It returns
// fallback if the node does not say.
func (v *volume) hasSettled(ctx context.Context, node string, position uint64, fallback bool) bool {
	req := &writebackpb.SettledRequest{Volume: v.id}
	settled, err := v.service.peer(node).Settled(ctx, req, rpc.Timeout(settledTimeout))
	if err != nil {
		return fallback
	}
	return settled.Position > position
}

// lastUses returns the index in s.Ops of the last operation that refers to each blob.
func lastUses(s *journal.State) map[string]int {
	last := make(map[string]int)
	for i := range s.Ops {
		last[s.Ops[i].Blob.ID] = i
	}
	return last
}

// collect removes the blobs that no operation needs now or can need later. That is permanent, so
// s may be outdated. It reports whether blobs remain that s does not mention.
func (v *volume) collect(s *journal.State) (removed, orphans bool) {
	last := lastUses(s)
	var errs []error
	for _, b := range v.service.blobs.Blobs(v.id) {
		switch i, used := last[b.ID]; {
		case used && i < s.Applied, !used && s.Clock > b.Deadline:
			err := v.service.blobs.Remove(v.id, b.ID)
			errs, removed = append(errs, err), removed || err == nil
		case !used:
			orphans = true
		}
	}
	if err := errors.Join(errs...); err != nil {
		v.service.cfg.Logger.Warn("cannot remove uploaded files", "error", err)
	}
	return removed, orphans
}

// isPrimary reports whether this node is the first live holder of the blob of op.
func (v *volume) isPrimary(op *journal.Op) bool {
	s, writer := v.service, op.Blob.Holders[0]
	_, held := s.blobs.Lookup(v.id, op.Blob.ID)
	return held && (writer == s.self || !s.isAlive(writer))
}

// updateCache processes the applied operations from a position on.
func (v *volume) updateCache(ctx context.Context, l *link, s *journal.State, position uint64) {
	cache, last := v.service.cache, lastUses(s)
	for i := len(s.Ops) - len(s.Since(position)); i < s.Applied && ctx.Err() == nil; i++ {
		op := &s.Ops[i]
		own, result := op.Node == v.service.self, l.Bucket.Object(objstore.Info{Key: op.Key, ETag: op.Result, Size: op.Size})
		final := last[op.Blob.ID] == i && v.isPrimary(op)
		switch {
		case op.Result == "":
		case final:
			cache.Seed(ctx, result, &sharedReader{open: func() io.ReaderAt { return v.content(ctx, op) }})
		case own && op.Kind == journal.Copy:
			cache.Copy(ctx, l.Bucket.Object(objstore.Info{Key: op.From, ETag: op.FromVersion, Size: op.Size}), result)
		}
		if final {
			cache.Drop(l.Bucket.Object(blobInfo(l.Prefix, op)))
		}
		if own && op.Previous != "" && op.Previous != op.Result && !journal.IsPending(op.Previous) {
			cache.Drop(l.Bucket.Object(objstore.Info{Key: op.Key, ETag: op.Previous, Size: op.PreviousSize}))
		}
	}
}

// A sharedReader serves concurrent reads of whole pieces with a pool of sequential readers.
type sharedReader struct {
	open func() io.ReaderAt
	idle sync.Pool
}

func (r *sharedReader) ReadAt(p []byte, off int64) (int, error) {
	reader, ok := r.idle.Get().(io.ReaderAt)
	if !ok {
		reader = r.open()
	}
	defer r.idle.Put(reader)
	return reader.ReadAt(p, off)
}
