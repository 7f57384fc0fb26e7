package writeback

import (
	"cmp"
	"context"
	"io"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/writeback/writebackpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc"
)

// runSettle moves the content of applied operations to the cache and frees unused blobs.
func (pw *prefixWorker) runSettle(ctx context.Context) {
	var position, revision uint64
	revisedAt := time.Now()
	for ctx.Err() == nil {
		own, changed := pw.currentShare()
		if own.Generation == "" {
			_ = backoff.SleepOrWake(ctx, idlePoll, changed)
			continue
		}
		if own.Revision != revision {
			revision = own.Revision
			revisedAt = time.Now()
		}
		l, err := pw.connect(ctx)
		// A forged journal could assign any content to a version that others read.
		if err == nil && own.Authentic {
			pw.updateCache(ctx, l, own.View, position)
		}
		if ctx.Err() != nil {
			return
		}
		removed, orphans := pw.collect(own)
		if removed || position != own.Head {
			position = own.Head
			pw.modify(func() { pw.settled = position })
		}
		status, _ := pw.current()
		if orphans && err == nil && status.Revision == revision && time.Since(revisedAt) >= journal.MaxTick {
			revisedAt = time.Now()
			_ = l.tick(ctx) // polls report the errors
		}
		_ = backoff.SleepOrWake(ctx, journal.MaxTick, changed)
	}
}

func (s server) Settled(_ context.Context, req *writebackpb.SettledRequest) (*writebackpb.SettledResponse, error) {
	pw := s.lookup(req.PrefixId)
	if pw == nil {
		return nil, errUnknownPrefix
	}
	pw.mu.Lock()
	defer pw.mu.Unlock()
	return &writebackpb.SettledResponse{Position: pw.settled}, nil
}

// hasSettled reports whether node has updated the cache for the operation at a position. It returns
// fallback if the node does not say.
func (pw *prefixWorker) hasSettled(ctx context.Context, node string, position uint64, fallback bool) bool {
	req := &writebackpb.SettledRequest{PrefixId: pw.id}
	settled, err := pw.service.peer(node).Settled(ctx, req, rpc.Timeout(settledTimeout))
	if err != nil {
		return fallback
	}
	return settled.Position > position
}

// lastUses returns the position of the last operation in v that refers to each blob.
func lastUses(v *journal.View) map[string]uint64 {
	last := make(map[string]uint64)
	for i := range v.Entries {
		last[v.Entries[i].Blob.ID] = v.Entries[i].Position
	}
	return last
}

// collect removes the blobs that no operation needs now or can need later. Such a blob never becomes needed
// again, so own may be outdated. collect reports whether it removed any, and whether blobs remain that the
// journal does not mention.
func (pw *prefixWorker) collect(own *share) (removed, orphans bool) {
	last := lastUses(own.View)
	var firstErr error
	for _, b := range own.blobs {
		position, used := last[b.ID]
		_, held := pw.service.blobs.Lookup(pw.id, b.ID)
		switch {
		case !held:
		case used && position < own.Head, !used && own.Clock > b.Deadline:
			err := pw.service.blobs.Remove(pw.id, b.ID)
			firstErr = cmp.Or(firstErr, err)
			removed = true
		case !used:
			orphans = true
		}
	}
	if firstErr != nil {
		pw.service.cfg.Logger.Warn("cannot remove the local copies of uploaded files", "error", firstErr)
	}
	return removed, orphans
}

// isPrimary reports whether this node is the first live holder of the blob of op.
func (pw *prefixWorker) isPrimary(op *journal.Op) bool {
	s := pw.service
	writer := op.Blob.Holders[0]
	_, held := s.blobs.Lookup(pw.id, op.Blob.ID)
	return held && (writer == s.self || !s.isAlive(writer))
}

// updateCache processes the applied operations from a position on.
func (pw *prefixWorker) updateCache(ctx context.Context, l *link, v *journal.View, position uint64) {
	cache := pw.service.cache
	last := lastUses(v)
	for i := 0; i < len(v.Entries) && ctx.Err() == nil; i++ {
		e := &v.Entries[i]
		if e.Position < position || e.Position >= v.Head {
			continue
		}
		op := &e.Op
		own := op.Node == pw.service.self
		result := l.Bucket.Object(objstore.Info{Key: op.Key, ETag: op.Result, Size: op.Size})
		final := last[op.Blob.ID] == e.Position && pw.isPrimary(op)
		switch {
		case op.Result == "":
		case final:
			content := &sharedReader{open: func() io.ReaderAt { return pw.content(ctx, op) }}
			pw.populate(ctx, result, pw.service.blobs.AsLocalFile(pw.id, op.Blob.ID, content))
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

// populate caches an uploaded object. A log stays on this node.
func (pw *prefixWorker) populate(ctx context.Context, obj chunk.Object, content io.ReaderAt) {
	if isLog, _ := pw.logs.Peek(obj.Key); isLog {
		pw.service.cache.Insert(ctx, obj, content)
	} else {
		pw.service.cache.Populate(ctx, obj, content)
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
