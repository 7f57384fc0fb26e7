package disk

import (
	"cmp"
	"context"
	"slices"
)

// shrinkOpenObjects evicts blocks of objects that are in use until try succeeds, and reports whether it did. n is the
// space that try needs. It spares pinned blocks and passthrough files. Readers fetch the evicted blocks again.
func (d *Dir) shrinkOpenObjects(ctx context.Context, n Amount, try func() bool) bool {
	state := d.State()
	if state == Down || state == ReadOnly || !d.space.read().counted {
		return false
	}
	files := d.files.referenceInUse()
	defer func() {
		for _, f := range files {
			f.Release()
		}
	}()
	slices.SortFunc(files, func(a, b *File) int { return cmp.Compare(a.lastUse.Load(), b.lastUse.Load()) })
	for _, f := range files {
		f.mu.Lock() // waits for an eviction that has locked the object
		b := f.stored.Load()
		f.mu.Unlock()
		if b == nil || b.readOnly || f.discarded.Load() {
			continue
		}
		// Holes free no inode, and would show in a mapping from an earlier run.
		punchable := !b.l.inline() && !b.mayBeMapped() && freeNow(d.space.read()).Inodes >= n.Inodes
		if punchable && b.punchUntil(ctx, try) {
			return true
		}
		if !punchable && f.evictOpen() && try() {
			return true
		}
		if ctx.Err() != nil {
			break
		}
	}
	return false
}

// punchUntil removes blocks that are not pinned until try succeeds, and reports whether it did.
func (b *blockFile) punchUntil(ctx context.Context, try func() bool) bool {
	for block := range b.bits.all {
		if ctx.Err() != nil {
			break
		}
		isPinned := b.f.owns(block) && b.f.d.isPinned(b.f.obj, b.f.id)
		if !isPinned && b.punch([]uint32{block}) > 0 && try() {
			return true
		}
	}
	return false
}

// evictOpen removes the files of an object that is in use, unless it is pinned or on loan, and
// reports whether it did. The File stays valid and is empty. Calls that still use the old files find
// their blocks absent.
func (f *File) evictOpen() bool {
	d := f.d
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.stored.Load()
	if b == nil || f.discarded.Load() || d.space.isLent(f.id) {
		return false
	}
	if d.isPinned(f.obj, f.id) && !b.onlyCopies() {
		return false
	}
	if err := d.store.clearName(d.store.metaPath(f.id)); err != nil {
		d.failed("evict open object", f.id, err)
		return false
	}
	if err := d.store.clearName(d.store.dataPath(f.id)); err != nil {
		d.failed("evict open object", f.id, err) // a walk removes data without a sidecar
	}
	freed := b.forget()
	f.stored.Store(nil)
	b.close()
	d.space.change(f.id, usage{}, freed)
	d.stats.EvictedObjects.Add(1)
	d.stats.EvictedBytes.Add(freed.total.Bytes)
	return true
}

// forget waits for writes in progress, marks all blocks absent, and returns the usage that b had.
func (b *blockFile) forget() usage {
	for i := range b.f.stripes {
		b.f.stripes[i].Lock()
		defer b.f.stripes[i].Unlock()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.evicted = true
	for block := range b.bits.all {
		b.bits.word(block).Store(0)
	}
	b.present.Store(0)
	return b.use
}
