package disk

import (
	"encoding/binary"
	"fmt"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// blockOverheadBytes allows for a block's sidecar entry and file system rounding.
const blockOverheadBytes = 4096

// newFileBytes allows for a new sidecar and file system metadata.
const newFileBytes = 16 << 10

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
	err := f.put(block, class, copied)
	if err == plainRejects[RejectBudget] && !copied {
		f.d.reclaimer.needSpace(class)
		f.d.reclaimer.wake()
		class, copied = evict.Copy, true // store as overflow
		err = f.put(block, class, copied)
	}
	if err == plainRejects[RejectBudget] {
		err = f.putSliding(block, class, copied)
	}
	if err == nil {
		return nil
	}
	r := rejectOf(err)
	f.d.reclaimer.needSpace(class)
	f.d.reject(f.id, r)
	if r.Reason == RejectDataset {
		f.d.reclaimer.needQuota(f.obj, int64(len(block.Data)))
	}
	if r.Err != nil {
		return fmt.Errorf("store block %d of %s: %w", block.Index, f.obj.URI(), r)
	}
	return r
}

// reject counts a rejected block and triggers eviction if that can help.
func (d *Dir) reject(id chunk.ObjectID, r *RejectError) {
	d.stats.Rejected[r.Reason].Add(1)
	switch r.Reason {
	case RejectIO:
		d.failed("store block", id, r)
	case RejectNoSpace, RejectQuota:
		d.space.noSpace()
		d.reclaimer.wake()
	case RejectBudget, RejectFloor, RejectInodes:
		d.reclaimer.wake()
	}
}

func (f *File) put(block chunk.Block, class evict.Class, copied bool) error {
	d := f.d
	switch {
	case class == evict.NoStore:
		return plainRejects[RejectPolicy]
	case d.health.State() == Down:
		return plainRejects[RejectDown]
	case block.CRC == 0:
		return plainRejects[RejectZeroSum]
	case !copied && d.cfg.Policy != nil && !d.cfg.Policy.Admits(f.obj, f.id, int64(len(block.Data))):
		return plainRejects[RejectDataset]
	}
	want, files := int64(len(block.Data))+blockOverheadBytes, int64(0)
	if f.stored.Load() == nil {
		want, files = want+newFileBytes, 2
	}
	pressure, reject := d.space.reserve(want, files, copied)
	if reject != nil {
		return reject
	}
	defer d.space.unreserve(want, copied)
	if pressure {
		d.reclaimer.needSpace(class)
		d.reclaimer.wake()
	}
	b, err := f.ensure()
	if err != nil {
		return err
	}
	stripe := &f.stripes[block.Index%stripeCount]
	stripe.Lock()
	defer stripe.Unlock()
	if b.has(block.Index) {
		return nil
	}
	_, err = b.data.WriteAt(block.Data, int64(block.Index)*d.cfg.Geometry.BlockBytes)
	if err == nil {
		err = b.publish(block.Index, block.CRC, copied)
	}
	b.updateUsage() // a failed write may have taken space as well
	if err != nil {
		return err
	}
	if copied {
		f.window.arrived(block.Index)
	}
	d.stats.StoredBlocks.Add(1)
	d.stats.StoredBytes.Add(int64(len(block.Data)))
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

// publish writes the checksum of a block whose data is written, then its presence bit.
func (b *blockFile) publish(block, crc uint32, copied bool) error {
	var sum [4]byte
	binary.LittleEndian.PutUint32(sum[:], crc)
	if _, err := b.meta.WriteAt(sum[:], b.l.sums+4*int64(block)); err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	word := &b.bits[block/64]
	bit := uint64(1) << (block % 64)
	if err := b.writeBits(block, word.Load()|bit); err != nil {
		return err
	}
	if b.verified != nil {
		b.verified[block/64].Or(bit)
	}
	word.Or(bit)
	if copied {
		b.copies++
		if b.f.owns(block) {
			b.overflow.add(block, b.blocks)
		}
	}
	if b.present.Add(1) == b.blocks && b.unverified.Load() == 0 {
		b.renewStamp()
	}
	return nil
}

// writeBits writes the byte of word that holds block's bit. Callers hold b.mu.
func (b *blockFile) writeBits(block uint32, word uint64) error {
	one := [1]byte{byte(word >> (block % 64 / 8 * 8))}
	_, err := b.meta.WriteAt(one[:], b.l.bits+int64(block/8))
	return err
}

// renewStamp records that all present blocks are verified. A failed write only causes verification
// after a restart. b.mu must be held.
func (b *blockFile) renewStamp() {
	f := b.f
	complete := b.present.Load() == b.blocks
	s := stamp{boot: f.d.boot, inode: b.inode, complete: complete, wasComplete: complete || b.wasComplete}
	if err := b.writeStamp(s); err != nil {
		f.d.log.Debug("renew stamp", "object", f.id, "error", err)
	}
}

func (b *blockFile) writeStamp(s stamp) error {
	buf := s.append(make([]byte, 0, stampBytes))
	if _, err := b.meta.WriteAt(buf, stampOffset); err != nil {
		return err
	}
	b.complete, b.wasComplete = s.complete, s.wasComplete
	return nil
}

// updateUsage reports the files' allocated size to the accounting and updates the ownership hint.
func (b *blockFile) updateUsage() {
	f, d := b.f, b.f.d
	b.mu.Lock()
	defer b.mu.Unlock()
	if f.discarded.Load() {
		return // accounted as orphaned
	}
	data, err := b.data.Stat()
	if err != nil {
		return
	}
	meta, err := b.meta.Stat()
	if err != nil {
		return
	}
	now := b.splitUsage(data.Used+meta.Used, d.cfg.Geometry.BlockBytes)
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
