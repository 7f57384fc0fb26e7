package fuse

import (
	"context"
	"errors"
	"fmt"
	"io"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/kernel"
)

// ReadData never returns a short read, which the kernel would treat as the end of the file.
func (f *fileSystem) ReadData(ctx context.Context, in *gofuse.ReadIn, alloc func(int) ([]byte, error)) (int, gofuse.Status) {
	h, off := f.handles.get(in.Fh), int64(in.Offset)
	if h == nil || h.ext.Name == "" || off < 0 {
		return 0, gofuse.EBADF
	}
	if err := f.handles.load(h); err != nil {
		return 0, f.errs.report(readErrno(err), err, "read", h.ext.Name)
	}
	n := min(int64(in.Size), kernel.MaxReplyBytes, max(0, h.ext.Size-off))
	if n == 0 {
		return 0, gofuse.OK
	}
	f.observeRead(h, off, n)
	data, err := readFull(ctx, h.file, off, int(n), alloc)
	if err != nil {
		return 0, f.errs.report(readErrno(err), err, "read", h.ext.Name)
	}
	h.reads.Inspect(off, data)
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
	progress := h.reads.Read(off, n)
	if progress.Consumed && h.thread != 0 {
		f.next.Reading(f.pathOf(h.ext.Name), h.thread)
	}
	if progress.Sequential {
		f.stats.SequentialReads.Add(1)
		if f.cfg.OnSequentialRead != nil {
			f.cfg.OnSequentialRead(h.ext.Name)
		}
	}
}
