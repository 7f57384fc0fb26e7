package fuse

import (
	"context"
	"fmt"
	"hash/maphash"
	"os"
	"sync"
	"sync/atomic"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxSmallFileBytes is the size up to which the kernel's page cache is faster than
// passthrough, which has to open and register the cache file on every open. Small
// files are opened in the cache only when the kernel reads them.
const maxSmallFileBytes = 256 << 10

// A handle is an open file.
type handle struct {
	handover.Handle
	object chunk.Object
	key    string // of the file; empty if there is no object
	thread uint32 // the opening thread, or 0 to exclude the file from next-file prediction

	sizes     atomic.Pointer[readSizes] // nil if the reads say nothing about direct I/O
	pageCache pageCacheUse
	estimate  process.OpenFile

	// isCurrent reports whether object still holds the content of the file, even if their keys differ. It is set only
	// on a writable mount, and only if there is an object.
	isCurrent func() bool
	whole     bool        // the file holds a model that is about to be loaded in full
	isLazy    bool        // content has the file, so a read opens the object only if it needs to
	buffered  bool        // must not become the first user of passthrough
	moved     atomic.Bool // object has ceased to exist

	mu    sync.Mutex // held while handleTable.load sets the fields below
	file  File
	reads *prefetch.Reader
	held  *heldObjects // nil unless file keeps the object open

	content Content // instead of file; see read_whole.go
	sent    int64   // bytes of content that reads have taken
}

func (h *handle) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.dropContent()
	if h.file != nil {
		h.reads.Close()
		h.file.Close()
	}
	if h.held != nil {
		h.held.release(h.object)
		h.held = nil
	}
}

// backing returns the local file with the whole content, if there is one.
func (h *handle) backing() (*os.File, bool) {
	if h.file == nil {
		return nil, false
	}
	return h.file.Backing()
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

// An inode counts the handles of a node. The kernel requires that all of them are buffered, or that all use the same
// backing file. A handle can bypass that backing file only with direct I/O.
type inode struct {
	handles int
	backing int32 // 0 if buffered
}

// An openKey identifies the OPEN request that created a handle.
type openKey struct{ request, node uint64 }

// A handleShard holds the handles of some inodes. An open may hold the shard's lock while it waits for a disk. That
// delays only the opens and closes of these inodes.
type handleShard struct {
	mu        sync.Mutex
	byRequest map[openKey]*handle
	inodes    map[uint64]inode
}

// handleShards is about the number of cores of a large node.
const handleShards = 128

// A handleTable tracks open files and mirrors them in the handover state.
type handleTable struct {
	data  Data
	state *handover.Area
	conn  *kernel.Conn
	stats *Stats
	errs  errorLog

	prefetch prefetch.Group
	memory   *budget.Account // handleBytes for each entry of byFH
	held     *heldObjects
	meter    *process.ReadMeter

	shards [handleShards]handleShard
	byFH   sync.Map // from uint64 to *handle; except in closeAll, a change needs the lock of the shard

	// backingMu is held while a backing ID is registered or closed, because the handover state records one of each.
	// It is acquired after the lock of a shard.
	backingMu sync.Mutex
}

func newHandleTable(cfg *Config, g *budget.Group, conn *kernel.Conn, stats *Stats, errs errorLog) *handleTable {
	t := &handleTable{
		data: cfg.Data, state: cfg.State, conn: conn, stats: stats, errs: errs,
		prefetch: prefetch.Group{
			Bytes: cfg.PrefetchBytes, Capacity: cfg.Capacity, Root: tree.DirPrefix(cfg.Prefix), Snapshot: cfg.Snapshot,
			Layouts: g.Deferrable(budget.Memory), Histories: g.Deferrable(budget.Memory),
		},
		memory: g.Account(budget.Memory),
		held:   newHeldObjects(g),
		meter:  process.NewReadMeter(stats.addEstimate),
	}
	for i := range t.shards {
		t.shards[i].byRequest = make(map[openKey]*handle)
		t.shards[i].inodes = make(map[uint64]inode)
	}
	return t
}

func (t *handleTable) shardOf(node uint64) *handleShard {
	return &t.shards[maphash.Comparable(shardSeed, node)%handleShards]
}

var shardSeed = maphash.MakeSeed()

// get returns a handle or nil. It does not wait for opens.
func (t *handleTable) get(fh uint64) *handle {
	value, _ := t.byFH.Load(fh)
	h, _ := value.(*handle)
	return h
}

// all yields the open handles. It may miss those that are opened meanwhile.
func (t *handleTable) all(yield func(*handle) bool) {
	for _, h := range t.byFH.Range {
		if !yield(h.(*handle)) {
			return
		}
	}
}

func (t *handleTable) inodeOf(node uint64) inode {
	s := t.shardOf(node)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.inodes[node]
}

// hasBacking reports whether a node is open with passthrough.
func (t *handleTable) hasBacking(node uint64) bool { return t.inodeOf(node).backing != 0 }

// isOpen reports whether a node has any handle.
func (t *handleTable) isOpen(node uint64) bool { return t.inodeOf(node).handles > 0 }

// isOnlyHandle reports whether no other handle has the node of h open.
func (t *handleTable) isOnlyHandle(h *handle) bool { return t.inodeOf(h.NodeID).handles == 1 }

// openedBy returns the handle that a previous server created for a resent request, or nil.
func (t *handleTable) openedBy(in *gofuse.InHeader) *handle {
	s := t.shardOf(in.NodeId)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byRequest[openKey{kernel.RequestID(in), in.NodeId}]
}

func (t *handleTable) newHandle(in *gofuse.InHeader, obj chunk.Object) *handle {
	return makeHandle(t.state.NextHandle(), in, obj)
}

func makeHandle(fh uint64, in *gofuse.InHeader, obj chunk.Object) *handle {
	return &handle{
		FH: fh, NodeID: in.NodeId, Unique: kernel.RequestID(in),
		object: obj, key: obj.Key, thread: in.Pid,
	}
}

// load opens the content of h unless it is already open.
func (t *handleTable) load(h *handle) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.file != nil || h.key == "" {
		return nil
	}
	var file File = unheldFile{t.data, h.object}
	if t.held.hold(h.object) {
		var err error
		file, err = t.data.Open(h.object)
		if err != nil {
			t.held.release(h.object)
			return err
		}
		h.held = t.held
	}
	h.file = file
	h.reads = t.prefetch.Open(h.key, h.object.Size, file)
	return nil
}

// tryOpen creates a handle for a small file without blocking, or returns nil.
func (t *handleTable) tryOpen(in *gofuse.InHeader, obj chunk.Object) *handle {
	reader, isKnown := t.meter.Known(in.Pid)
	s := t.shardOf(in.NodeId)
	if obj.Size > maxSmallFileBytes || !isKnown || !s.mu.TryLock() { // the holder may be waiting for a disk
		return nil
	}
	defer s.mu.Unlock()
	if s.inodes[in.NodeId].backing != 0 || s.byRequest[openKey{kernel.RequestID(in), in.NodeId}] != nil {
		return nil
	}
	if !t.memory.Charge(handleBytes) {
		return nil
	}
	h := t.newHandle(in, obj)
	t.insert(s, h)
	if t.state.Put(h.Handle) != nil { // the blocking path reports the error
		t.remove(s, h)
		t.stats.OpenFiles.Add(-1)
		return nil
	}
	t.stats.Passthrough[PassthroughSmall].Add(1)
	t.countOpen(h, reader)
	return h
}

// tryRelease releases a handle whose content was never opened, without blocking.
func (t *handleTable) tryRelease(fh uint64) bool {
	h := t.get(fh)
	if h == nil || h.Backing != 0 {
		return false
	}
	s := t.shardOf(h.NodeID)
	if !s.mu.TryLock() {
		return false
	}
	defer s.mu.Unlock()
	if !h.mu.TryLock() {
		return false
	}
	defer h.mu.Unlock()
	if h.file != nil || !t.remove(s, h) {
		return false
	}
	h.dropContent()
	t.countClose(h)
	t.stats.OpenFiles.Add(-1)
	return true
}

// open adds a result of newHandle to the table.
func (t *handleTable) open(ctx context.Context, h *handle) error {
	trace := activity.From(ctx)
	defer trace.Set(trace.Set(activity.Disk))
	if !t.memory.Charge(handleBytes) {
		h.close()
		return fmt.Errorf("%w: %w", syscall.ENFILE, budget.ErrExhausted)
	}
	if !h.isLazy {
		if err := t.load(h); err != nil {
			t.memory.Release(handleBytes)
			return err
		}
		t.awaitModel(ctx, h)
	}
	if err := t.add(h); err != nil {
		t.release(h.FH)
		return err
	}
	t.countOpen(h, t.meter.Follow(h.thread))
	return nil
}

func (t *handleTable) add(h *handle) error {
	s := t.shardOf(h.NodeID)
	s.mu.Lock()
	defer s.mu.Unlock()
	result, unregistered := t.chooseBacking(h, s.inodes[h.NodeID])
	if unregistered != nil {
		t.backingMu.Lock() // until the state has the handle
		defer t.backingMu.Unlock()
		result = t.registerBacking(h, unregistered)
	}
	t.stats.Passthrough[result].Add(1)
	t.insert(s, h)
	return t.state.Put(h.Handle)
}

// insert indexes h, whose memory the caller has charged. s is its shard, and must be locked.
func (t *handleTable) insert(s *handleShard, h *handle) {
	ino := s.inodes[h.NodeID]
	if ino.handles == 0 && h.Backing != 0 {
		t.stats.OpenBacking.Add(1)
	}
	s.inodes[h.NodeID] = inode{ino.handles + 1, h.Backing}
	t.byFH.Store(h.FH, h)
	s.byRequest[openKey{h.Unique, h.NodeID}] = h
	t.stats.OpenFiles.Add(1)
	t.stats.OpenedBytes.Add(h.object.Size)
}

// release closes a handle. It ignores unknown handles, since RELEASE may be resent.
func (t *handleTable) release(fh uint64) {
	h := t.get(fh)
	if h == nil || !t.lockAndRemove(h) {
		return
	}
	h.close()
	t.countClose(h)
	t.stats.OpenFiles.Add(-1)
}

func (t *handleTable) lockAndRemove(h *handle) bool {
	s := t.shardOf(h.NodeID)
	s.mu.Lock()
	defer s.mu.Unlock()
	return t.remove(s, h)
}

// remove deletes h, and reports whether the table had it. s is its shard, and must be locked.
func (t *handleTable) remove(s *handleShard, h *handle) bool {
	if !t.byFH.CompareAndDelete(h.FH, h) {
		return false
	}
	t.memory.Release(handleBytes)
	delete(s.byRequest, openKey{h.Unique, h.NodeID})
	ino := s.inodes[h.NodeID]
	ino.handles--
	if ino.handles > 0 {
		s.inodes[h.NodeID] = ino
	} else {
		delete(s.inodes, h.NodeID)
	}
	if ino.handles == 0 && ino.backing != 0 {
		t.dropWithBacking(h, ino.backing)
	} else {
		t.state.Drop(h.FH)
	}
	return true
}

// restore reopens the handles of a previous server.
func (t *handleTable) restore(objectOf func(id uint64) (chunk.Object, error)) {
	for _, rec := range t.state.Handles() {
		obj, err := objectOf(rec.NodeID)
		h := &handle{Handle: rec, object: obj, key: obj.Key}
		if err == nil {
			err = t.load(h) // retried by each read
		}
		if err != nil {
			t.errs.warn("cannot reopen file after restart", "object", obj.Key, "error", err)
		}
		if h.Backing != 0 && !t.isOpen(h.NodeID) {
			h.backing() // keeps the file that the kernel still reads
		}
		t.memory.Force(handleBytes)
		s := t.shardOf(h.NodeID)
		s.mu.Lock()
		t.insert(s, h)
		s.mu.Unlock()
	}
}

// closeAll closes all files but leaves them in the handover state.
func (t *handleTable) closeAll() {
	defer t.prefetch.Close()
	for h := range t.all {
		if t.byFH.CompareAndDelete(h.FH, h) {
			h.close()
			t.memory.Release(handleBytes)
		}
	}
}
