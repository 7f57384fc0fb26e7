package fuse

import (
	"context"
	"errors"
	"fmt"
	"io"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/prefetch"
)

// minWindowBytes is the smallest share of Config.PrefetchBytes that a sequential reader gets.
const minWindowBytes = 16 << 20

// ReadData never returns a short read, which the kernel would treat as the end of the file.
func (f *fileSystem) ReadData(ctx context.Context, in *gofuse.ReadIn, alloc func(int) ([]byte, error)) (int, gofuse.Status) {
	h, off := f.handles.get(in.Fh), int64(in.Offset)
	if h == nil || off < 0 {
		return 0, gofuse.EBADF
	}
	n := min(int64(in.Size), kernel.MaxReplyBytes, max(0, h.size-off))
	if n == 0 {
		return 0, gofuse.OK
	}
	f.observeRead(h, off, n)
	data, err := readFull(ctx, h.file, off, int(n), alloc)
	if err != nil {
		return 0, f.errs.report(readErrno(err), err, "read", h.key)
	}
	f.observeData(h, off, data)
	f.stats.ReadBytes.Add(n)
	return len(data), gofuse.OK
}

// readFull reads exactly n bytes into a buffer from alloc.
func readFull(ctx context.Context, file File, off int64, n int, alloc func(int) ([]byte, error)) (buf []byte, err error) {
	var got int
	if late, ok := file.(LateReader); ok {
		got, err = late.ReadLate(ctx, off, n, func() (_ []byte, err error) {
			buf, err = alloc(n)
			return buf, err
		})
	} else if buf, err = alloc(n); err == nil {
		got, err = file.ReadAt(ctx, buf, off)
	}
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return nil, err
	case got != n:
		return nil, fmt.Errorf("read %d of %d bytes at offset %d: %w", got, n, off, io.ErrUnexpectedEOF)
	}
	return buf, nil
}

// observeRead starts the prefetch that the access pattern suggests.
func (f *fileSystem) observeRead(h *handle, off, n int64) {
	if f.cfg.PrefetchBytes < 0 {
		return
	}
	h.mu.Lock()
	want := h.reads.Read(off, n, f.windowBytes())
	report := h.thread != 0 && !h.reported && h.reads.Walked()
	h.reported = h.reported || report
	h.mu.Unlock()
	if report {
		f.next.Reading(f.pathOf(h.key), h.thread)
	}
	f.prefetch(h, off, want)
}

// observeData starts the prefetch that a file's header or footer suggests.
func (f *fileSystem) observeData(h *handle, off int64, data []byte) {
	if f.cfg.PrefetchBytes < 0 || off != 0 && off+int64(len(data)) < h.size {
		return
	}
	h.mu.Lock()
	want := h.reads.Saw(off, data, f.windowBytes())
	h.mu.Unlock()
	f.prefetch(h, off, want)
}

// prefetch fetches want for a reader at off.
func (f *fileSystem) prefetch(h *handle, off int64, want prefetch.Range) {
	if want.N == 0 {
		return
	}
	if want.Whole {
		if !h.streaming.Swap(true) {
			f.handles.streams.Add(1)
			f.stats.SequentialReads.Add(1)
		}
		if filler, ok := h.file.(Filler); ok && filler.Fill(off) {
			return
		}
	}
	h.file.Prefetch(want.Off, want.N)
}

// windowBytes returns one reader's current share of Config.PrefetchBytes.
func (f *fileSystem) windowBytes() int64 {
	total := f.cfg.PrefetchBytes
	return min(total, max(minWindowBytes, total/max(1, f.handles.streams.Load())))
}
