package disk

import (
	"encoding/binary"
	"fmt"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Put stores a block whose checksum the caller has verified. It does nothing if the block is
// present. After an error matching [ErrNotAdmitted], the block is absent.
func (f *File) Put(block chunk.Block) error {
	g := f.d.cfg.Geometry
	if want := g.BlockLen(f.obj.Size, block.Index); want == 0 || len(block.Data) != want {
		return fmt.Errorf("store block %d of %s: %d bytes, want %d", block.Index, f.obj.URI(), len(block.Data), want)
	}
	if f.Has(block.Index) {
		return nil
	}
	class, copied := f.classify(block.Index)
	err := f.put([]chunk.Block{block}, class, copied)
	if err == plainRejects[RejectSize] && !copied {
		f.d.reclaimer.needSpaceFor(class)
		f.d.reclaimer.wake()
		class, copied = evict.Copy, true // store as overflow
		err = f.put([]chunk.Block{block}, class, copied)
	}
	if lacksBytes(err) {
		f.slideUntil(func() bool {
			err = f.put([]chunk.Block{block}, class, copied)
			return !lacksBytes(err)
		})
	}
	if err == nil {
		return nil
	}
	r := rejectOf(err)
	f.d.reclaimer.needSpaceFor(class)
	f.d.reject(f.id, r)
	if r.Reason == RejectDataset {
		f.d.reclaimer.needQuota(f.obj, f.quotaBytes(int64(len(block.Data))))
	}
	if r.Err != nil {
		return fmt.Errorf("store block %d of %s: %w", block.Index, f.obj.URI(), r)
	}
	return r
}

// lacksBytes reports whether a write was refused because of the size or the floor.
func lacksBytes(err error) bool {
	return err == plainRejects[RejectSize] || err == plainRejects[RejectFloor]
}

// PutRun stores blocks like [File.Put] and stops at the first error. Consecutive blocks of a chunk
// share one space reservation and one sidecar update.
func (f *File) PutRun(blocks []chunk.Block) error {
	for len(blocks) > 0 {
		run := blocks[:max(1, batchLen(f, blocks))]
		blocks = blocks[len(run):]
		if len(run) > 1 {
			if class, copied := f.classify(run[0].Index); f.put(run, class, copied) == nil {
				continue
			}
		}
		for _, block := range run { // part of a rejected batch may still fit
			if err := f.Put(block); err != nil {
				return err
			}
		}
	}
	return nil
}

// batchLen returns the number of leading blocks that are valid, absent, consecutive, and in the
// same chunk and bitmap word.
func batchLen(f *File, blocks []chunk.Block) int {
	g := f.d.cfg.Geometry
	for i, b := range blocks {
		valid := b.CRC != 0 && len(b.Data) > 0 && len(b.Data) == g.BlockLen(f.obj.Size, b.Index)
		follows := i == 0 || (b.Index == blocks[i-1].Index+1 && b.Index%64 != 0 && b.Index%g.BlocksPerChunk() != 0)
		if !valid || !follows || f.Has(b.Index) {
			return i
		}
	}
	return len(blocks)
}

// reject counts a rejected block and triggers eviction if that can help.
func (d *Dir) reject(id chunk.ObjectID, r *RejectError) {
	d.stats.Rejected[r.Reason].Add(1)
	switch r.Reason {
	case RejectIO:
		d.failed("store block", id, r)
	case RejectReadOnly:
		if r.Err != nil {
			d.noteReadOnly()
		}
	case RejectNoSpace, RejectQuota:
		d.reclaimer.noSpace.Store(true)
		d.reclaimer.wake()
	case RejectSize, RejectFloor, RejectInodes:
		d.reclaimer.wake()
	}
}

// A dataWriter writes the data of consecutive blocks to a file.
type dataWriter func(*blockFile, []chunk.Block) error

// A reserver reserves space in the gauge, or says why it cannot.
type reserver func(usage) *RejectError

// reserveFree returns a reserver that takes only free space, and leaves eviction to the background.
func (d *Dir) reserveFree(class evict.Class) reserver {
	return func(want usage) *RejectError {
		pressure, reject := d.space.reserve(want)
		if pressure && reject == nil {
			d.reclaimer.needSpaceFor(class)
			d.reclaimer.wake()
		}
		return reject
	}
}

// put is putBatch through the page cache.
func (f *File) put(run []chunk.Block, class evict.Class, copied bool) error {
	return f.putBatch(run, class, copied, f.d.reserveFree(class), (*blockFile).writeBuffered)
}

// putBatch admits and writes one batch; see batchLen.
func (f *File) putBatch(run []chunk.Block, class evict.Class, copied bool, reserve reserver, write dataWriter) error {
	d := f.d
	var size int64
	for _, block := range run {
		size += int64(len(block.Data))
	}
	hasQuota := !copied && d.cfg.Policy != nil
	charge := f.quotaBytes(size)
	switch state := d.health.State(); {
	case class == evict.NoStore:
		return plainRejects[RejectPolicy]
	case state == Down:
		return plainRejects[RejectDown]
	case state == ReadOnly:
		return plainRejects[RejectReadOnly]
	case run[0].CRC == 0:
		return plainRejects[RejectZeroSum]
	case hasQuota && !d.cfg.Policy.Admits(f.obj, f.id, charge):
		return plainRejects[RejectDataset]
	}
	want := f.growth(size, copied)
	if reject := reserve(want); reject != nil {
		if hasQuota {
			d.cfg.Policy.Freed(f.obj, charge)
		}
		return reject
	}
	defer d.space.unreserve(want)
	b, err := f.ensure()
	if err != nil {
		return err
	}
	return b.write(run, copied, write)
}

// growth returns the usage that must be reserved to store size more bytes of the object.
func (f *File) growth(size int64, copied bool) usage {
	b := f.stored.Load()
	if b == nil {
		return usageOf(f.d.Allocation().forWrite(size), copied)
	}
	u := usageOf(Amount{Bytes: size}, copied)
	// The first owned block moves the object's inodes from the copies to the owned space, so they must fit there as
	// those of a new object would. Files without blocks may have just been created for overflow.
	if !copied && (b.present.Load() == 0 || b.onlyCopies()) {
		u.copies.Inodes = -newObjectInodes
	}
	return u
}

// quotaBytes returns what size more bytes of the object count against a quota.
func (f *File) quotaBytes(size int64) int64 {
	if f.stored.Load() == nil {
		return QuotaBytes(f.d.cfg.Geometry, f.obj, size)
	}
	return NominalAllocation.Round(size)
}

// write writes a batch's data and then publishes it.
func (b *blockFile) write(run []chunk.Block, copied bool, writeData dataWriter) error {
	if b.readOnly {
		return plainRejects[RejectReadOnly]
	}
	stripe := b.stripe(run[0].Index)
	stripe.Lock()
	defer stripe.Unlock()
	if b.evicted {
		return plainRejects[RejectSize]
	}
	defer b.updateUsage() // a failed write may also allocate space
	for len(run) > 0 {
		n := batchLen(b.f, run) // another writer may have stored some blocks
		if n > 0 {
			if err := writeData(b, run[:n]); err != nil {
				return err
			}
			if err := b.publish(run[:n], copied); err != nil {
				return err
			}
			b.f.d.health.stored.Store(true)
		}
		for _, block := range run[:n] {
			if copied && !b.f.d.ahead.holds(b.f, block.Index) {
				b.f.window.arrived(block.Index)
			}
			b.f.d.stats.StoredBlocks.Add(1)
			b.f.d.stats.StoredBytes.Add(int64(len(block.Data)))
		}
		run = run[max(1, n):]
	}
	return nil
}

// ensure returns the object's files, creating them if needed.
func (f *File) ensure() (*blockFile, error) {
	if b := f.stored.Load(); b != nil {
		return b, nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	var b *blockFile
	err := f.d.files.retryOnEMFILE(func() (err error) {
		b, err = f.create()
		return err
	})
	return b, err
}

// publish writes a batch's checksums, then its presence bits.
func (b *blockFile) publish(run []chunk.Block, copied bool) error {
	first := run[0].Index
	sums := make([]byte, 0, 4*len(run))
	mask := uint64(0)
	for _, block := range run {
		sums = binary.LittleEndian.AppendUint32(sums, block.CRC)
		mask |= 1 << (block.Index % 64)
	}
	if _, err := b.meta.WriteAt(sums, b.l.sums+4*int64(first)); err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	word := b.bits.word(first)
	if err := b.writeBits(first, word.Load()|mask); err != nil {
		return err
	}
	if verified := b.verified.Load(); verified != nil {
		verified.word(first).Or(mask)
	}
	word.Or(mask)
	if copied {
		b.copies += uint32(len(run))
		if b.f.owns(first) {
			for _, block := range run {
				b.overflow[block.Index] = true
			}
		}
	}
	if b.present.Add(uint32(len(run))) == b.blocks && b.unverified.Load() == 0 {
		b.renewStamp()
	}
	return nil
}

// writeBits writes the bitmap word that contains block. b.mu must be held.
func (b *blockFile) writeBits(block uint32, word uint64) error {
	_, err := b.meta.WriteAt(binary.LittleEndian.AppendUint64(nil, word), b.l.bits+8*int64(block/64))
	return err
}

// renewStamp records that all present blocks are verified. A failed write only causes verification
// after a restart. b.mu must be held.
func (b *blockFile) renewStamp() {
	f := b.f
	complete := b.present.Load() == b.blocks
	s := stamp{run: f.d.run, inode: b.inode, complete: complete, shared: b.shared}
	if err := b.writeStamp(s); err != nil {
		f.d.log.Debug("renew stamp", "object", f.id, "error", err)
	}
}

func (b *blockFile) writeStamp(s stamp) error {
	s.failures = b.failures
	buf := s.append(make([]byte, 0, stampBytes))
	if _, err := b.meta.WriteAt(buf, stampOffset); err != nil {
		return err
	}
	b.complete = s.complete
	return nil
}

// updateUsage reports the files' allocated size to the gauge and updates the ownership hint.
func (b *blockFile) updateUsage() {
	f, d := b.f, b.f.d
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.evicted || f.discarded.Load() {
		return
	}
	meta, err := b.meta.Stat()
	if err != nil {
		return
	}
	data, err := b.l.statData(b.data, meta)
	if err != nil {
		return
	}
	now := b.splitUsage(data.Used+meta.Used, d.cfg.Geometry.BlockBytes).marked(evict.Mark(f.mark.Load()))
	f.wasOwned.Store(b.copies < b.present.Load())
	if now != b.use {
		d.space.change(f.id, now, b.use)
		b.use = now
	}
	if mode := b.modeOf(f.owned.Load()); mode != b.mode {
		b.mode = mode // only a hint, so do not retry
		if err := b.meta.Chmod(mode); err != nil {
			d.log.Debug("record ownership", "object", f.id, "error", err)
		}
	}
}
