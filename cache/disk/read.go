package disk

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxRunBlocks is the maximum number of blocks in one read.
const maxRunBlocks = runBytes / chunk.MinBlockBytes

// cachedSums is the number of checksums that one sidecar read loads: a chunk of the default size.
const cachedSums = 32

// sumsPool holds buffers for the checksums of a run, so that reads do not allocate.
var sumsPool = sync.Pool{New: func() any { return new([4 * maxRunBlocks]byte) }}

// errChecksum means a block does not match its checksum.
var errChecksum = errors.New("checksum mismatch")

// ReadAt implements [io.ReaderAt]. It verifies every block it touches, including partly read ones.
//
// It returns [ErrNotPresent] for an absent block, [chunk.ErrCorrupt] for a damaged or unreadable
// one, and [ErrHung] on timeout. A damaged block is removed, so the caller can fetch it
// and retry.
func (f *File) ReadAt(p []byte, off int64) (int, error) {
	if off < 0 {
		return 0, fmt.Errorf("read %s at %d: negative offset", f.obj.URI(), off)
	}
	size := f.obj.Size
	if off >= size {
		return 0, io.EOF
	}
	b := f.stored.Load()
	if b == nil {
		return 0, ErrNotPresent
	}
	atEnd := int64(len(p)) > size-off
	if atEnd {
		p = p[:size-off]
	}
	done := 0
	for done < len(p) {
		n, err := b.readSome(p[done:], off+int64(done))
		done += n
		if err != nil {
			f.d.stats.ReadBytes.Add(int64(done))
			return done, err
		}
	}
	f.d.stats.ReadBytes.Add(int64(done))
	if atEnd {
		return done, io.EOF
	}
	return done, nil
}

// readSome reads whole blocks directly into p, or part of one block through a scratch buffer. The
// range must be within the object.
func (b *blockFile) readSome(p []byte, off int64) (int, error) {
	f := b.f
	g := f.d.cfg.Geometry
	block := uint32(off / g.BlockBytes)
	inBlock := int(off % g.BlockBytes)
	length := g.BlockLen(f.obj.Size, block)
	if inBlock == 0 && len(p) >= length {
		return b.readRun(p[:min(len(p), runBytes)], block)
	}
	if !b.has(block) {
		return 0, ErrNotPresent
	}
	buf, err := f.d.scratch.Get(context.Background()) // buffers are held for one read only
	if err != nil {
		return 0, err
	}
	defer f.d.scratch.Put(buf)
	if err := b.readBlock(buf[:length], block); err != nil {
		return 0, err
	}
	return copy(p, buf[inBlock:length]), nil
}

// readRun reads and verifies as many whole blocks, starting at first, as fit in p.
func (b *blockFile) readRun(p []byte, first uint32) (int, error) {
	f := b.f
	g := f.d.cfg.Geometry
	count, bytes := uint32(0), 0
	for b.has(first + count) {
		n := g.BlockLen(f.obj.Size, first+count)
		if bytes+n > len(p) {
			break
		}
		count, bytes = count+1, bytes+n
	}
	if count == 0 {
		return 0, ErrNotPresent
	}
	if count == 1 {
		if err := b.readBlock(p[:bytes], first); err != nil {
			return 0, err
		}
		return bytes, nil
	}
	sums := sumsPool.Get().(*[4 * maxRunBlocks]byte)
	defer sumsPool.Put(sums)
	_, dataErr := b.data.ReadAt(p[:bytes], int64(first)*g.BlockBytes)
	_, sumsErr := b.meta.ReadAt(sums[:4*count], b.l.sums+4*int64(first))
	if errors.Is(dataErr, ErrHung) || errors.Is(sumsErr, ErrHung) {
		return 0, errors.Join(dataErr, sumsErr)
	}
	done := 0
	for i := range count {
		part := p[done : done+g.BlockLen(f.obj.Size, first+i)]
		want := binary.LittleEndian.Uint32(sums[4*i:])
		// Retry individually to isolate the bad block.
		if dataErr != nil || sumsErr != nil || chunk.Checksum(part) != want {
			if err := b.readBlock(part, first+i); err != nil {
				return done, err
			}
		} else {
			b.markVerified(first+i, len(part))
		}
		done += len(part)
	}
	return done, nil
}

// readBlock reads and verifies a block. On failure it retries with writers excluded, then drops the
// block.
func (b *blockFile) readBlock(p []byte, block uint32) error {
	switch err := b.tryBlock(p, block); {
	case err == nil:
		b.markVerified(block, len(p))
		return nil
	case errors.Is(err, ErrHung):
		return err // the block may be intact
	}
	stripe := b.stripe(block)
	stripe.Lock()
	defer stripe.Unlock()
	if !b.has(block) {
		return ErrNotPresent
	}
	err := b.tryBlock(p, block)
	if err == nil {
		b.markVerified(block, len(p))
		return nil
	}
	if errors.Is(err, ErrHung) {
		return err
	}
	return b.drop(p, block, err)
}

// tryBlock reads a block and verifies its checksum.
func (b *blockFile) tryBlock(p []byte, block uint32) error {
	if _, err := b.data.ReadAt(p, int64(block)*b.f.d.cfg.Geometry.BlockBytes); err != nil {
		return err
	}
	return b.compareSum(block, chunk.Checksum(p))
}

// compareSum returns errChecksum unless crc is the stored checksum of a block.
func (b *blockFile) compareSum(block, crc uint32) error {
	if crc != 0 && b.recentSums[block%cachedSums].Load() == uint64(block)<<32|uint64(crc) {
		return nil
	}
	sums := sumsPool.Get().(*[4 * maxRunBlocks]byte)
	defer sumsPool.Put(sums)
	n, err := b.meta.ReadAt(sums[:4*min(cachedSums, b.blocks-block)], b.l.sums+4*int64(block))
	if n < 4 {
		return err
	}
	for i := range uint32(n / 4) {
		b.recentSums[(block+i)%cachedSums].Store(uint64(block+i)<<32 | uint64(binary.LittleEndian.Uint32(sums[4*i:])))
	}
	if crc != binary.LittleEndian.Uint32(sums[:4]) {
		return errChecksum
	}
	return nil
}

// markVerified records that a block passed verification.
func (b *blockFile) markVerified(block uint32, n int) {
	b.f.d.stats.VerifiedBytes.Add(int64(n))
	if b.isVerified(block) {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	bit := uint64(1) << (block % 64)
	if !b.has(block) || b.verified.Load().word(block).Or(bit)&bit != 0 {
		return
	}
	if b.unverified.Add(-1) == 0 {
		b.renewStamp()
	}
}

// drop removes a damaged block and returns the read error. p holds the bytes read. The block's
// stripe must be locked.
func (b *blockFile) drop(p []byte, block uint32, cause error) error {
	f := b.f
	loss, what := LossReadError, cause
	if errors.Is(cause, errChecksum) {
		loss, what = LossChecksum, nil
		f.d.damage.add()
		b.distrustAfterDamage() // so that the reads that follow count
		f.d.quarantineBlock(f.id, block, p)
	}
	if loss == LossReadError {
		f.d.noteFailure()
	}
	f.d.stats.Lost[loss].Add(1)
	off := int64(block) * f.d.cfg.Geometry.BlockBytes
	f.d.log.Warn("dropping damaged block from cache", "object", f.obj.URI(), "id", f.id, "block", block,
		"offset", off, "reason", loss, "error", what)
	if err := b.clear(block); err != nil {
		b.discard(err)
	}
	if what == nil {
		return fmt.Errorf("read block %d (offset %d) of %s from cache: %w", block, off, f.obj.URI(), chunk.ErrCorrupt)
	}
	return fmt.Errorf("read block %d (offset %d) of %s from cache: %w: %w", block, off, f.obj.URI(), chunk.ErrCorrupt,
		what)
}

// clear marks a block absent by clearing the stamp's complete flag, the presence bit and the
// checksum, in that order. It updates memory even if a write fails.
func (b *blockFile) clear(block uint32) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	bit := uint64(1) << (block % 64)
	word := b.bits.word(block).And(^bit) &^ bit
	b.present.Add(^uint32(0))
	if (b.overflow[block] || !b.f.owns(block)) && b.copies > 0 {
		b.copies--
	}
	delete(b.overflow, block)
	verified := b.verified.Load()
	wasUnverified := verified != nil && verified.word(block).And(^bit)&bit == 0
	if wasUnverified {
		b.unverified.Add(-1)
	}
	if b.complete {
		s := stamp{inode: b.inode, shared: b.shared}
		if verified == nil || b.unverified.Load() == 0 {
			s.run = b.f.d.run
		}
		if err := b.writeStamp(s); err != nil {
			return err
		}
	}
	if err := b.writeBits(block, word); err != nil {
		return err
	}
	_, err := b.meta.WriteAt(make([]byte, 4), b.l.sums+4*int64(block))
	return err
}

// discard unlinks an object whose damage cannot be recorded in its sidecar. Open handles keep
// working. If the unlink fails, the object cannot be reopened until a retry succeeds.
func (b *blockFile) discard(cause error) {
	f := b.f
	if f.discarded.Swap(true) {
		return
	}
	f.d.log.Warn("cannot record damage; removing the object from the cache", "object", f.id, "error", cause)
	for _, name := range [...]string{f.d.store.metaPath(f.id), f.d.store.dataPath(f.id)} {
		if err := f.d.fs.Remove(name); err != nil && !errors.Is(err, unix.ENOENT) {
			f.d.failed("unlink object from cache", f.id, err)
			f.d.reclaimer.unlinkLater(f.id)
			return // the space is still allocated
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	f.d.space.change(f.id, usage{}, b.use)
}

// errUnlinkPending means a damaged object has not been unlinked yet.
var errUnlinkPending = errors.New("object is damaged and awaiting removal")

// Ref returns a block's location for sendfile, or false if it is absent. It verifies the block if
// that has not happened in this run. The block stays allocated until [File.Unref].
func (f *File) Ref(block uint32) (_ chunk.BlockRef, ok bool) {
	if !f.window.ref(block) {
		return chunk.BlockRef{}, false
	}
	p, ok := f.blockRef(block)
	if !ok {
		f.Unref(block)
	}
	return p, ok
}

// Hold keeps a block allocated until [File.Unref]. It returns false if the block is absent.
func (f *File) Hold(block uint32) bool {
	if !f.window.ref(block) {
		return false
	}
	if !f.Has(block) {
		f.Unref(block)
		return false
	}
	return true
}

// Unref releases a block after a successful Ref or Hold.
func (f *File) Unref(block uint32) { f.window.release(block) }

func (f *File) blockRef(block uint32) (_ chunk.BlockRef, ok bool) {
	b := f.stored.Load()
	if !b.has(block) || (!b.isVerified(block) && b.verify(block) != nil) {
		return chunk.BlockRef{}, false
	}
	sums := sumsPool.Get().(*[4 * maxRunBlocks]byte)
	defer sumsPool.Put(sums)
	if _, err := b.meta.ReadAt(sums[:4], b.l.sums+4*int64(block)); err != nil {
		return chunk.BlockRef{}, false
	}
	crc := binary.LittleEndian.Uint32(sums[:4])
	if crc == 0 || !b.has(block) {
		return chunk.BlockRef{}, false // removed concurrently
	}
	return chunk.BlockRef{
		Index:  block,
		CRC:    crc,
		Len:    f.d.cfg.Geometry.BlockLen(f.obj.Size, block),
		File:   b.data.OS(),
		Offset: b.l.data + int64(block)*f.d.cfg.Geometry.BlockBytes,
	}, true
}

// Suspect checks a block now and drops it if it is damaged.
func (f *File) Suspect(block uint32) {
	if b := f.stored.Load(); b.has(block) {
		_ = b.verify(block) // verify drops, counts and logs a corrupt block
	}
}

// verify checks a block's checksum and discards the data.
func (b *blockFile) verify(block uint32) error {
	f := b.f
	buf, err := f.d.scratch.Get(context.Background())
	if err != nil {
		return err
	}
	defer f.d.scratch.Put(buf)
	b.recentSums[block%cachedSums].Store(0) // check the sidecar too
	return b.readBlock(buf[:f.d.cfg.Geometry.BlockLen(f.obj.Size, block)], block)
}
