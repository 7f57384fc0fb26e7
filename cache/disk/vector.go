package disk

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// directAlignBytes is a multiple of what O_DIRECT requires, also with pages or sectors of 64 KiB.
const directAlignBytes = chunk.MinBlockBytes

// A vectorFile is an [FSFile] that transfers several buffers with one call. Its methods transfer
// everything or fail. After [errors.ErrUnsupported], the caller can use ReadAt or WriteAt instead.
type vectorFile interface {
	readVector(bufs [][]byte, off int64) error
	// writeDirect bypasses the page cache.
	writeDirect(bufs [][]byte, off int64) error
}

func dataOf(run []chunk.Block) (bufs [][]byte) {
	for _, block := range run {
		bufs = append(bufs, block.Data)
	}
	return bufs
}

// ReadRun reads consecutive blocks into their Data fields, verifies them and sets their CRC fields. Each Data field
// must have the exact length of its block. If any block is absent, ReadRun returns [ErrNotPresent] without reading.
//
// After a read error or a checksum mismatch, only the blocks before the failed one are valid. Unlike [File.ReadAt],
// ReadRun does not remove a damaged block. A read that times out keeps any buffers that belong to [Config.Arena], and
// the caller must not reuse them.
func (f *File) ReadRun(run []chunk.Block) error {
	b := f.stored.Load()
	if slices.ContainsFunc(run, func(block chunk.Block) bool { return !b.has(block.Index) }) {
		return ErrNotPresent
	}
	blockBytes := f.d.cfg.Geometry.BlockBytes
	err := errors.ErrUnsupported
	file := b.data
	if b.l.inline() {
		file = b.meta
	}
	if vector, ok := file.(vectorFile); ok {
		err = vector.readVector(dataOf(run), b.l.data+int64(run[0].Index)*blockBytes)
	}
	separately := errors.Is(err, errors.ErrUnsupported)
	for i, block := range run {
		if separately {
			_, err = b.data.ReadAt(block.Data, int64(block.Index)*blockBytes)
		}
		if err == nil {
			run[i].CRC = chunk.Checksum(block.Data)
			err = b.compareSum(block.Index, run[i].CRC)
		}
		if err != nil {
			return fmt.Errorf("read block %d of %s from cache: %w", block.Index, f.obj.URI(), err)
		}
		b.markVerified(block.Index, len(block.Data))
		f.d.stats.ReadBytes.Add(int64(len(block.Data)))
	}
	return nil
}

// PutDirect stores consecutive blocks that will not be read soon. It bypasses the page cache if the file system, the
// blocks' alignment and the free space allow that. If the direct write fails, it falls back to [File.PutRun] and
// returns PutRun's error.
func (f *File) PutDirect(run []chunk.Block) error {
	if n := batchLen(f, run); n > 0 {
		class, copied := f.classify(run[0].Index)
		if f.putBatch(run[:n], class, copied, f.d.reserveFree(class), (*blockFile).writeDirect) == nil {
			run = run[n:]
		}
	}
	return f.PutRun(run)
}

// writeBuffered writes the data of consecutive blocks through the page cache.
func (b *blockFile) writeBuffered(run []chunk.Block) error {
	b.writing.Lock()
	defer b.writing.Unlock()
	for _, block := range run {
		if _, err := b.data.WriteAt(block.Data, int64(block.Index)*b.f.d.cfg.Geometry.BlockBytes); err != nil {
			return err
		}
	}
	return nil
}

// writeDirect is like writeBuffered but tries to bypass the page cache.
func (b *blockFile) writeDirect(run []chunk.Block) error {
	vector, ok := b.data.(vectorFile)
	if !ok || len(run[len(run)-1].Data)%directAlignBytes != 0 {
		return b.writeBuffered(run)
	}
	b.writing.RLock()
	err := vector.writeDirect(dataOf(run), int64(run[0].Index)*b.f.d.cfg.Geometry.BlockBytes)
	b.writing.RUnlock()
	if errors.Is(err, errors.ErrUnsupported) {
		return b.writeBuffered(run)
	}
	return err
}

func (o osFile) readVector(bufs [][]byte, off int64) error {
	return o.control("read", func(fd int) error { return transferAll(unix.Preadv, fd, bufs, off) })
}

// writeDirect opens the file again for each call. O_DIRECT belongs to the open file, which readers
// share, and a lasting second descriptor would need its own accounting.
func (o osFile) writeDirect(bufs [][]byte, off int64) error {
	return o.control("write", func(fd int) error {
		direct, err := unix.Open(fmt.Sprint("/proc/self/fd/", fd), unix.O_WRONLY|unix.O_DIRECT|unix.O_CLOEXEC, 0)
		if err != nil {
			return errors.ErrUnsupported // no O_DIRECT, no /proc or no free descriptor
		}
		defer unix.Close(direct)
		err = transferAll(unix.Pwritev, direct, bufs, off)
		if err == unix.EINVAL {
			return errors.ErrUnsupported // the disk needs another alignment
		}
		return err
	})
}

// transferAll repeats a vectored read or write until it has covered all of bufs.
func transferAll(call func(int, [][]byte, int64) (int, error), fd int, bufs [][]byte, off int64) error {
	for len(bufs) > 0 {
		n, err := call(fd, bufs, off)
		switch {
		case err == unix.EINTR:
			continue
		case err != nil:
			return err
		case n == 0:
			return io.ErrUnexpectedEOF
		}
		off += int64(n)
		for len(bufs) > 0 && n >= len(bufs[0]) {
			n -= len(bufs[0])
			bufs = bufs[1:]
		}
		if n > 0 {
			bufs = append([][]byte{bufs[0][n:]}, bufs[1:]...)
		}
	}
	return nil
}

func (f timeoutFile) readVector(bufs [][]byte, off int64) error {
	return f.transferShared("read", bufs, func(v vectorFile) error { return v.readVector(bufs, off) })
}

func (f timeoutFile) writeDirect(bufs [][]byte, off int64) error {
	return f.transferShared("write", bufs, func(v vectorFile) error { return v.writeDirect(bufs, off) })
}

// transferShared runs call while it retains bufs, so that the caller can abandon it without a copy.
func (f timeoutFile) transferShared(op string, bufs [][]byte, call func(vectorFile) error) error {
	vector, ok := f.f.(vectorFile)
	retained := 0
	for ok && retained < len(bufs) && f.g.retain(bufs[retained]) {
		retained++
	}
	release := func() {
		for _, buf := range bufs[:retained] {
			f.g.releaseShared(buf)
		}
	}
	if retained < len(bufs) {
		release()
		return errors.ErrUnsupported
	}
	err := f.g.do(op, func() error { return call(vector) }, release)
	if !errors.Is(err, ErrHung) || errors.Is(err, errNotTried) {
		release() // no running call has the buffers
	}
	return err
}
