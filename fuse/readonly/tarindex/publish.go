package tarindex

import (
	"context"
	"fmt"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxUnpublished limits the publish queue. An owner rebuilds any index that is dropped from it.
const maxUnpublished = 1024

// local returns an index from memory or disk, or nil.
func (l *Cache) local(id chunk.ObjectID, size int64) *Index {
	l.mu.Lock()
	x := l.fromMemory(id)
	l.mu.Unlock()
	if x == nil {
		x = l.store.load(id, size)
	}
	return x
}

// Lacks reports whether this node has no index of a tar.
func (l *Cache) Lacks(obj chunk.Object) bool {
	id := obj.ID()
	l.mu.Lock()
	x := l.fromMemory(id)
	l.mu.Unlock()
	return x == nil && !l.store.has(id)
}

// Keep stores an index published by another node.
func (l *Cache) Keep(obj chunk.Object, encoded []byte) error {
	id := obj.ID()
	x, err := decode(encoded, id, obj.Size)
	if err != nil {
		l.stats.Damaged.Add(1)
		return fmt.Errorf("store the index of %s: %w", obj.URI(), err)
	}
	l.stats.Received.Add(1)
	l.addToMemory(id, x)
	l.store.save(id, encoded)
	return nil
}

// publishLoop sends locally built indexes to their owners until ctx is done.
func (l *Cache) publishLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case obj := <-l.unpublished:
			id := obj.ID()
			x := l.local(id, obj.Size)
			if x == nil {
				continue // evicted
			}
			if err := l.cfg.Publish(ctx, obj, encode(x, id)); err != nil && ctx.Err() == nil {
				l.cfg.Logger.Debug("cannot publish tar index", "object", obj.URI(), "error", err)
			}
		}
	}
}
