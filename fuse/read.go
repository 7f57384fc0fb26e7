package fuse

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/fuse/prefetch/nextfile"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A readPath opens and reads stored objects for both kinds of mount.
type readPath struct {
	cfg       *Config
	stats     *Stats
	errs      errorLog
	conn      *kernel.Conn
	handles   *handleTable
	next      *nextfile.Prefetcher
	readahead *readahead
	direct    *directPolicy
}

// newReadPath returns a readPath without handles. See [nextfile.Config] for resolve.
func newReadPath(s *Session, resolve func(context.Context, string, namespace.Effort) (chunk.Object, error)) readPath {
	cfg, stats := &s.cfg, &s.stats
	errs := newErrorLog(cfg.Logger, stats)
	f := readPath{cfg: cfg, stats: stats, errs: errs, conn: s.conn, readahead: &s.readahead}
	f.direct = new(directPolicy)
	f.handles = newHandleTable(cfg, s.accounts, f.conn, stats, f.errs)
	group := &f.handles.prefetch
	f.next = nextfile.New(nextfile.Config{
		Plans: s.accounts.Deferrable(budget.Memory), Sequences: s.accounts.Cache(budget.Memory),
		Files: cfg.NextFiles, Bytes: cfg.PrefetchBytes, MissingTTL: cfg.Consistency.MissingTTL(),
		Resolve: resolve, Started: &stats.NextFiles,
		Open: func(obj chunk.Object) (nextfile.File, error) {
			file, err := cfg.Data.Open(obj)
			if err == nil {
				group.ExpectStream(obj.Key, obj.Size, file)
			}
			return file, err
		},
	})
	group.OnWait = func(key string, cost, budget int64) { f.next.Waited(f.pathOf(key), cost, budget) }
	group.Planned = func(key string) bool { return f.next.Planned(f.pathOf(key)) }
	group.OnOverrun = func(key string, bytes int64) { f.next.Overrun(f.pathOf(key), bytes) }
	group.LoadAtOwners = func(ctx context.Context, key string) { f.next.LoadAtOwners(ctx, f.pathOf(key)) }
	return f
}

// pathOf returns a key relative to the mount's root.
func (f *readPath) pathOf(key string) string {
	return strings.TrimPrefix(key, tree.DirPrefix(f.cfg.Prefix))
}

// observeOpen starts the prefetch that an open suggests, and tunes the kernel for the new handle.
func (f *readPath) observeOpen(h *handle, out *gofuse.OpenOut) {
	f.next.Opened(f.pathOf(h.key))
	if h.Backing != 0 { // passthrough reads are invisible, so assume a sequential read
		f.next.Reading(f.pathOf(h.key), h.thread)
	}
	if h.Backing != 0 && h.reads != nil {
		h.reads.ReadsUnseen()
	}
	if h.Backing == 0 && h.object.Size > maxSmallFileBytes {
		f.handles.stats.OpenedShards.CompareAndSwap(false, prefetch.IsShard(h.key))
		f.handles.stats.OpenedWeights.CompareAndSwap(false, prefetch.IsWeights(h.key))
		mode := f.handles.prefetch.Mode()
		cached := isCached(h.file, h.object.Size)
		h.pageCache.onDisk.Store(cached)
		f.readahead.set(mode.KernelReadahead(h.key, cached || h.whole || h.reads.FollowsWholeFile()))
		if f.chooseDirect(h, !cached && mode.ExactReads(h.key)) {
			out.OpenFlags |= gofuse.FOPEN_DIRECT_IO
		}
	}
}

// chooseDirect reports whether the reads of h should bypass the page cache. exact forces that, if the kernel allows it.
func (f *readPath) chooseDirect(h *handle, exact bool) bool {
	switch {
	case !f.conn.Features.DirectMmap.Load():
		return false // a shared mapping would fail with ENODEV
	case exact:
		return true
	case h.object.Size < minDirectFileBytes && !h.reads.FollowsSkimmedFiles():
		return false // otherwise the kernel's readahead would double the cost of each header
	case !f.handles.isOnlyHandle(h):
		return false // further readers of a file, such as the ranks of a job, share its pages
	}
	fileType := typeOf(h.key)
	direct := f.direct.prefersDirect(fileType, prefetch.IsStreamed(h.key))
	h.sizes.Store(&readSizes{policy: f.direct, fileType: fileType, direct: direct})
	return direct
}

// ReadData never returns a short read, which the kernel would treat as the end of the file.
func (f *fileSystem) ReadData(ctx context.Context, in *gofuse.ReadIn, reply *kernel.ReadReply) (int, gofuse.Status) {
	h := f.handles.get(in.Fh)
	off := int64(in.Offset)
	if h == nil || off < 0 {
		return 0, gofuse.EBADF
	}
	if h.key == "" { // the file was opened before the directory log was replaced
		return 0, gofuse.Status(syscall.ESTALE)
	}
	if f.readWhole(ctx, h, in, reply) {
		return 0, gofuse.OK // the reply is sent
	}
	n, err := f.read(ctx, h, in, reply.Alloc, reply.Send)
	if err != nil {
		return 0, f.errs.report(readErrno(err), err, "read", h.key)
	}
	return n, gofuse.OK
}

// read serves a request from the object of h and returns the number of bytes. See
// [LateReader] for alloc and send.
func (f *readPath) read(
	ctx context.Context, h *handle, in *gofuse.ReadIn, alloc func(int) ([]byte, error), send func([][]byte),
) (int, error) {
	h.pageCache.noteRead()
	if err := f.handles.load(h); err != nil {
		return 0, err
	}
	off := int64(in.Offset)
	n := min(int64(in.Size), max(0, h.object.Size-off))
	if n == 0 {
		return 0, nil
	}
	progress := h.reads.Read(off, n)
	if progress.Consumed && h.thread != 0 {
		f.next.Reading(f.pathOf(h.key), h.thread)
	}
	if (progress.Consumed || progress.Seeked) && prefetch.IsShard(h.key) {
		f.direct.streamsShards.Store(!progress.Seeked)
	}
	h.sizes.Load().observe(in)
	sendInPlace := func(parts [][]byte) {
		f.stats.ReadBytes.Add(n)
		send(parts)
	}
	if h.reads.FetchRecord(ctx, progress, off, n, sendInPlace) {
		return int(n), nil
	}
	data, err := readFull(ctx, h.file, off, int(n), alloc, sendInPlace)
	if err != nil {
		return 0, err
	}
	f.stats.ReadBytes.Add(int64(len(data)))
	return int(n), nil
}

// readFull reads exactly n bytes into a buffer from alloc. If send is not nil, it may pass them to
// send instead and return no buffer.
func readFull(
	ctx context.Context, file File, off int64, n int, alloc func(int) ([]byte, error), send func([][]byte),
) (buf []byte, err error) {
	var got int
	if late, ok := file.(LateReader); ok {
		got, err = late.ReadLate(ctx, off, n, func() (_ []byte, err error) {
			buf, err = alloc(n)
			return buf, err
		}, send)
	} else {
		buf, err = alloc(n)
		if err == nil {
			got, err = file.ReadAt(ctx, buf, off)
		}
	}
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return nil, err
	case got != n:
		return nil, fmt.Errorf("read %d of %d bytes at offset %d: %w", got, n, off, io.ErrUnexpectedEOF)
	}
	return buf, nil
}
