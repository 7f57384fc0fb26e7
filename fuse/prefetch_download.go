package fuse

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxModelWait limits the wait in awaitModel. It is enough for a shard of 5 GB at 10 Gbit/s. On a slower link, page
// faults are only a small part of the load time.
const maxModelWait = 5 * time.Second

// A prefetchBucket implements [prefetch.Bucket] for a mount.
type prefetchBucket struct {
	cfg *Config
	ns  *namespace.Namespace
}

func (b prefetchBucket) List(ctx context.Context, prefix, token string) ([]chunk.Object, string, error) {
	return b.ns.ListTree(ctx, prefix, token)
}

func (b prefetchBucket) FetchAhead(ctx context.Context, obj chunk.Object, check bool) (cached bool, _ error) {
	file, err := b.cfg.Data.Open(obj)
	if err != nil {
		return false, err
	}
	defer file.Close()
	owners, ok := file.(prefetch.Speculator)
	if !ok || file.CachedBytes() == obj.Size {
		return true, nil
	}
	_ = owners.FetchAhead(ctx, 0, obj.Size, chunk.Bulk) // a reader fetches what is missing
	if loader, ok := file.(Loader); ok && check {
		return false, loader.Load(ctx, 0, 1)
	}
	return false, nil
}

// A Completer is a [File] that can be downloaded in full.
type Completer interface {
	// AwaitComplete prefetches the file and returns when it is on the local disk. It fails if the disk
	// cannot hold the file, if a fetch fails, or when ctx is done.
	AwaitComplete(ctx context.Context) error
}

// awaitModel delays the open of a model file that is about to be loaded in full, until the file is on disk. The handle
// then gets passthrough, and its mapping takes no page faults through FUSE. After a timeout or an error the download
// continues, and reads report their own errors.
func (t *handleTable) awaitModel(ctx context.Context, h *handle) {
	file, ok := h.file.(Completer)
	if !ok || h.object.Size <= maxSmallFileBytes || !h.reads.LoadsModel() {
		return
	}
	h.whole = true
	buffered := h.buffered || t.isOpen(h.NodeID)
	if buffered || !t.conn.Features.Passthrough.Load() {
		h.file.Prefetch(0, h.object.Size)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, maxModelWait)
	defer cancel()
	_ = file.AwaitComplete(ctx)
}
