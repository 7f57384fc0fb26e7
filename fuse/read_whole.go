package fuse

import (
	"context"
	"sync/atomic"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A WholeReader is a [Data] that can deliver a small object without opening it.
type WholeReader interface {
	// ReadWhole returns the content of obj, or nil if the caller must open it. It adds any origin traffic that it
	// causes to bytes and requests.
	ReadWhole(ctx context.Context, obj chunk.Object, bytes, requests *atomic.Int64) Content
}

// Content holds all bytes of a small object until it is released.
type Content interface {
	// Read returns up to n bytes at off, which is less than the object's size, and where they came from.
	Read(off, n int64) ([]byte, activity.Source)
	// WasCached reports whether the content came without a wait for the origin.
	WasCached() bool
	Release()
}

// readsWhole reports whether to get an object without opening it. While files come from the origin or are prefetched,
// they are opened, so that the prefetcher sees their waits and keeps their downloads.
func (f *fileSystem) readsWhole(obj chunk.Object) bool {
	isSmall := obj.Size > 0 && obj.Size <= maxSmallFileBytes
	return isSmall && f.wholes != nil && !f.next.Active() && !f.handles.prefetch.WaitsForSmallFiles()
}

// loadWhole tries to give h its content, and reports whether it has that. It waits for at most maxLoadWait.
func (f *fileSystem) loadWhole(ctx context.Context, h *handle) bool {
	h.mu.Lock()
	hasContent, isOpen := h.content != nil, h.file != nil
	h.mu.Unlock()
	if hasContent || isOpen || !f.readsWhole(h.object) {
		return hasContent
	}
	ctx, cancel := context.WithTimeout(ctx, maxLoadWait)
	defer cancel()
	content := f.wholes.ReadWhole(ctx, h.object, &f.stats.FetchedBytes, &f.stats.OriginRequests[objstore.OpGet])
	if content == nil {
		return false
	}
	f.handles.prefetch.ReadWhole(h.key, content.WasCached())
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropContent()
	h.content = content
	return true
}

// dropContent releases the content of h, if it has any. h.mu must be held.
func (h *handle) dropContent() {
	if h.content != nil {
		h.content.Release()
		h.content = nil
	}
}

// tryRead answers a read from the content of its handle, and reports whether it did. It does not block.
func (f *fileSystem) tryRead(in *gofuse.ReadIn, reply *kernel.ReadReply) bool {
	h := f.handles.get(in.Fh)
	if h == nil || !h.mu.TryLock() {
		return false
	}
	defer h.mu.Unlock()
	return f.sendContent(h, in, reply)
}

// sendContent is like tryRead. h.mu must be held.
func (f *fileSystem) sendContent(h *handle, in *gofuse.ReadIn, reply *kernel.ReadReply) bool {
	if h.content == nil || in.Offset >= uint64(h.object.Size) {
		return false
	}
	data, source := h.content.Read(int64(in.Offset), int64(in.Size))
	h.pageCache.noteRead()
	f.stats.ReadBytes.Add(int64(len(data)))
	f.stats.Bytes[source].Add(int64(len(data)))
	reply.Send([][]byte{data})
	h.sent += int64(len(data))
	if h.sent < h.object.Size {
		return true
	}
	h.dropContent()
	if h.thread != 0 && f.handles.prefetch.Predicts() {
		f.next.Reading(f.pathOf(h.key), h.thread)
	}
	return true
}

// readWhole answers a read with the help of loadWhole, and reports whether it did.
func (f *fileSystem) readWhole(ctx context.Context, h *handle, in *gofuse.ReadIn, reply *kernel.ReadReply) bool {
	if !f.loadWhole(ctx, h) {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return f.sendContent(h, in, reply)
}
