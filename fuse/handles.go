package fuse

import (
	"context"
	"os"
	"sync"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/prefetch"
)

// A handle is an open file.
type handle struct {
	handover.Handle
	file   File
	size   int64
	key    string
	thread uint32 // the opening thread, or 0 to exclude the file from next-file prediction
	reads  *prefetch.Reader
}

func (h *handle) setReply(out *gofuse.OpenOut) {
	out.Fh, out.BackingID = h.FH, h.Backing
	out.OpenFlags = gofuse.FOPEN_NOFLUSH
	switch {
	case h.Backing == 0:
		out.OpenFlags |= gofuse.FOPEN_KEEP_CACHE // not allowed with passthrough
	case h.Direct:
		out.OpenFlags |= gofuse.FOPEN_PASSTHROUGH | gofuse.FOPEN_DIRECT_IO
	default:
		out.OpenFlags |= gofuse.FOPEN_PASSTHROUGH
	}
}

// An inode counts the handles of a node. The kernel requires that they are all
// buffered or all use the same backing file, which only direct I/O can override.
type inode struct {
	handles int
	backing int32 // 0 if buffered
}

// An openKey identifies the OPEN request that created a handle.
type openKey struct{ request, node uint64 }

// A handleTable tracks open files and mirrors them in the handover state.
type handleTable struct {
	data  Data
	state *handover.Area
	conn  *kernel.Conn
	stats *Stats
	errs  errorLog

	prefetch prefetch.Group

	mu        sync.Mutex
	byFH      map[uint64]*handle
	byRequest map[openKey]*handle
	inodes    map[uint64]inode
}

func newHandleTable(cfg *Config, conn *kernel.Conn, stats *Stats, errs errorLog) *handleTable {
	return &handleTable{
		data: cfg.Data, state: cfg.State, conn: conn, stats: stats, errs: errs,
		prefetch:  prefetch.Group{Mode: cfg.Prefetch, Bytes: cfg.PrefetchBytes},
		byFH:      make(map[uint64]*handle),
		byRequest: make(map[openKey]*handle),
		inodes:    make(map[uint64]inode),
	}
}

func (t *handleTable) get(fh uint64) *handle {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byFH[fh]
}

// openedBy returns the handle that a previous server created for a resent request, or nil.
func (t *handleTable) openedBy(in *gofuse.InHeader) *handle {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byRequest[openKey{kernel.RequestID(in), in.NodeId}]
}

func (t *handleTable) newHandle(rec handover.Handle, ext namespace.Extent) (*handle, error) {
	file, err := t.data.Open(ext.Object)
	if err != nil {
		return nil, err
	}
	if ext.Member {
		file = newMember(file, ext.Off, ext.Size)
	}
	return &handle{Handle: rec, file: file, size: ext.Size, key: ext.Name, reads: t.prefetch.Open(ext.Name, ext.Size, file)}, nil
}

// open creates a handle for an OPEN request.
func (t *handleTable) open(in *gofuse.InHeader, ext namespace.Extent) (*handle, error) {
	h, err := t.newHandle(handover.Handle{FH: t.state.NextHandle(), NodeID: in.NodeId, Unique: kernel.RequestID(in)}, ext)
	if err != nil {
		return nil, err
	}
	if !ext.Member {
		h.thread = in.Pid
	}
	if err := t.add(h); err != nil {
		t.release(h.FH)
		return nil, err
	}
	return h, nil
}

func (t *handleTable) add(h *handle) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.stats.Passthrough[t.chooseBacking(h)].Add(1)
	t.insert(h)
	return t.state.Put(h.Handle)
}

// chooseBacking sets h.Backing and h.Direct. t.mu must be held.
func (t *handleTable) chooseBacking(h *handle) PassthroughResult {
	ino := t.inodes[h.NodeID]
	if ino.backing == 0 && !t.conn.Features.Passthrough.Load() {
		return PassthroughOff
	}
	h.Backing = ino.backing
	file, ok := h.file.Backing()
	switch {
	case ino.backing != 0 && ok:
		return PassthroughUsed
	case ino.backing != 0:
		h.Direct = true
		return PassthroughBroken
	case !ok:
		return PassthroughIncomplete
	case ino.handles > 0:
		return PassthroughCachedOpen
	}
	var err error
	if h.Backing, err = t.conn.OpenBacking(file); err != nil {
		t.errs.warn("kernel refused passthrough", "object", h.key, "error", err)
		return PassthroughRefused
	}
	t.state.BackingOpened(h.Backing)
	return PassthroughUsed
}

// insert indexes h. t.mu must be held.
func (t *handleTable) insert(h *handle) {
	ino := t.inodes[h.NodeID]
	if ino.handles == 0 && h.Backing != 0 {
		t.stats.OpenBacking.Add(1)
	}
	t.inodes[h.NodeID] = inode{ino.handles + 1, h.Backing}
	t.byFH[h.FH], t.byRequest[openKey{h.Unique, h.NodeID}] = h, h
	t.stats.OpenFiles.Add(1)
}

// release closes a handle. It ignores unknown handles, since RELEASE may be resent.
func (t *handleTable) release(fh uint64) {
	h := t.remove(fh)
	if h == nil {
		return
	}
	h.reads.Close()
	h.file.Close()
	t.stats.OpenFiles.Add(-1)
}

func (t *handleTable) remove(fh uint64) *handle {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.byFH[fh]
	if h == nil {
		return nil
	}
	delete(t.byFH, fh)
	delete(t.byRequest, openKey{h.Unique, h.NodeID})
	ino := t.inodes[h.NodeID]
	if ino.handles--; ino.handles > 0 {
		t.inodes[h.NodeID] = ino
	} else {
		delete(t.inodes, h.NodeID)
	}
	if ino.handles > 0 || ino.backing == 0 {
		t.state.Drop(fh)
		return h
	}
	// In this order, a crash neither leaks the backing ID nor leaves a handle
	// that refers to a closed one.
	t.state.ClosingBacking(ino.backing)
	t.state.Drop(fh)
	if err := t.conn.CloseBacking(ino.backing); err != nil {
		t.errs.warn("cannot unregister passthrough file", "object", h.key, "error", err)
	}
	t.state.ClosingBacking(0)
	t.stats.OpenBacking.Add(-1)
	return h
}

// restore reopens the handles of a previous server.
func (t *handleTable) restore(extent func(id uint64) (namespace.Extent, error)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, rec := range t.state.Handles() {
		var h *handle
		ext, err := extent(rec.NodeID)
		if err == nil {
			h, err = t.newHandle(rec, ext)
		}
		if err != nil {
			t.errs.warn("cannot reopen file after restart", "object", ext.Name, "error", err)
			h = &handle{Handle: rec, file: failedFile{err}, size: ext.Size, key: ext.Name}
			h.reads = t.prefetch.Open("", 0, h.file)
		}
		t.insert(h)
	}
}

// backingIDs returns the backing IDs in use.
func (t *handleTable) backingIDs() map[int32]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	used := make(map[int32]bool)
	for _, ino := range t.inodes {
		used[ino.backing] = true
	}
	return used
}

// closeAll closes all files but leaves them in the handover state.
func (t *handleTable) closeAll() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, h := range t.byFH {
		h.reads.Close()
		h.file.Close()
	}
	clear(t.byFH)
}

// A failedFile stands in for a file that could not be reopened.
type failedFile struct{ err error }

func (f failedFile) ReadAt(context.Context, []byte, int64) (int, error) { return 0, f.err }
func (f failedFile) CancelPrefetch(int64, int64)                        {}
func (f failedFile) Prefetch(int64, int64)                              {}
func (f failedFile) Backing() (*os.File, bool)                          { return nil, false }
func (f failedFile) CachedBytes() int64                                 { return 0 }
func (f failedFile) Close()                                             {}
