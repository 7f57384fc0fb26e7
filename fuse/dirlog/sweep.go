package dirlog

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
)

// A Sweep drops records and directories that the kernel does not hold. Their node IDs become
// invalid and are not assigned again. Only one Sweep may be in progress, in one goroutine.
//
// The kernel can acquire a node at any time, so a Sweep also keeps every node that has been passed
// to [Store.Use] since it began. Drops are recorded in the log, so they survive a restart.
type Sweep struct {
	s    *Store
	held func(id uint64) bool

	mu   sync.Mutex
	used map[uint64]bool
}

// BeginSweep starts a Sweep. The caller must call [Sweep.End]. held reports whether the kernel holds a node, and is
// called without locks. Replies that were sent earlier may still give the kernel new nodes, so the caller should wait
// briefly before it drops anything.
func (s *Store) BeginSweep(held func(id uint64) bool) *Sweep {
	w := &Sweep{s: s, held: held, used: make(map[uint64]bool)}
	s.sweep.Store(w)
	return w
}

// End ends the sweep.
func (w *Sweep) End() { w.s.sweep.Store(nil) }

// Use protects a node from the Sweep in progress, if any. Call it before reading a record whose ID will be given to the
// kernel.
func (s *Store) Use(id uint64) {
	w := s.sweep.Load()
	if w == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.used[id] = true
}

func (w *Sweep) isUsed(id uint64) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.used[id]
}

// DropDirs discards the contents of every deleted directory that the kernel does not hold. If all is set, it does the
// same for directories that still exist. The directory's own record stays in its parent. Its whole subtree is dropped,
// which is safe because the kernel never holds a node without holding the node's ancestors.
//
// DropDirs stops with an error if ctx is done or the log cannot be written. It does not undo earlier drops.
func (w *Sweep) DropDirs(ctx context.Context, all bool) error {
	for queue := []*Dir{w.s.Root()}; len(queue) > 0 && ctx.Err() == nil; queue = queue[1:] {
		var unheld []*Dir
		for _, d := range queue[0].subdirs() {
			if (all || d.isReplaced()) && !w.held(d.ID) {
				unheld = append(unheld, d)
			}
		}
		if err := w.dropSubdirs(queue[0], unheld); err != nil {
			return err
		}
		queue = append(queue, queue[0].subdirs()...)
	}
	return ctx.Err()
}

func (d *Dir) subdirs() []*Dir {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	return slices.Clone(d.children)
}

// isReplaced reports whether the record that names d has been superseded.
func (d *Dir) isReplaced() bool {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	owner := d.store.owner(d.ID)
	return owner != nil && owner.current(uint32(d.ID)) != uint32(d.ID)
}

func (w *Sweep) dropSubdirs(parent *Dir, dirs []*Dir) error {
	if len(dirs) == 0 {
		return nil
	}
	s := w.s
	s.lock()
	defer s.unlock()
	defer parent.forgetDroppedChildren()
	for _, d := range dirs {
		if w.isUsed(d.ID) {
			continue
		}
		if err := s.touchHeader(d.offset); err != nil {
			return err
		}
		s.at(d.offset)[offFlags] |= flagDropped
		s.dropTree(d)
	}
	return nil
}

func (s *Store) touchHeader(off int64) error {
	return s.touch(s.segmentAt(off), off%segmentBytes, headerBytes)
}

// dropTree frees a directory and its descendants. The store must be locked.
func (s *Store) dropTree(top *Dir) {
	s.vanish(top)
	for queue := []*Dir{top}; len(queue) > 0; queue = queue[1:] {
		d := queue[0]
		queue = append(queue, d.children...)
		s.records.Add(-int64(len(d.offsets)))
		s.memory.Release(dirCost(d.Prefix) + entryBytes*int64(len(d.offsets)))
		delete(s.dirs, d.Serial)
		delete(s.byNode, d.ID)
		d.dirState = dirState{dropped: true, vanished: true, generation: d.generation + 1}
	}
}

func (d *Dir) forgetDroppedChildren() {
	d.children = slices.Clone(slices.DeleteFunc(d.children, func(c *Dir) bool { return c.dropped }))
}

// Unheld returns the indexes of the superseded records and deletions in d that the kernel does not hold. If all is set,
// it also includes current records that the kernel does not hold. It returns nil if ctx is done.
func (w *Sweep) Unheld(ctx context.Context, d *Dir, all bool) (indexes []uint32) {
	if !all && !d.hasReplacements() {
		return nil
	}
	for i := range d.Indexes {
		if ctx.Err() != nil {
			return nil
		}
		deleted := d.View(i, false).Deleted // the kernel never sees a deletion's ID
		if deleted || ((all || d.Current(i) != i) && !w.held(d.NodeID(i))) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

func (d *Dir) hasReplacements() bool {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	return d.replaced
}

// DropObsolete drops the superseded records and deletions in unheld, which is a result of [Sweep.Unheld]. Listings are
// not affected. If the log cannot be written, it returns the error and drops nothing.
func (w *Sweep) DropObsolete(d *Dir, unheld []uint32) error {
	if len(unheld) == 0 {
		return nil
	}
	w.s.lock()
	defer w.s.unlock()
	return d.dropRows(w.choose(d, unheld))
}

// Evict drops the given records, even if their names still exist. unheld must be a result of [Sweep.Unheld]. Evict
// marks d as never listed, and saves stamp for [Dir.Evicted]. The remaining entries change their positions, so no
// program may be reading d. If the log cannot be written, Evict returns the error and drops nothing, but it may already
// have marked d as never listed.
func (w *Sweep) Evict(d *Dir, unheld []uint32, stamp int64) error {
	s := w.s
	s.lock()
	defer s.unlock()
	if d.dropped {
		return nil
	}
	for _, off := range []int64{d.offset, d.listed} {
		if err := s.touchHeader(off); err != nil {
			return err
		}
	}
	atomic.StoreInt64(word(s.at(d.offset), offTime), stamp)
	d.setListed(0)
	d.generation++ // a name that was missing earlier may be among them
	return d.dropRows(w.choose(d, unheld))
}

// Evicted returns the stamp of the last [Sweep.Evict] of d, or 0. It survives a restart.
func (d *Dir) Evicted() int64 {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	if d.dropped {
		return 0
	}
	return atomic.LoadInt64(word(d.store.at(d.offset), offTime))
}

// choose returns, by row, whether to drop a record. The first record of a name gives its position and the newest its
// state, so these two are dropped only if all records of the name are. The store must be locked.
func (w *Sweep) choose(d *Dir, unheld []uint32) []bool {
	drop := make([]bool, len(d.offsets))
	for _, i := range unheld {
		if row, ok := d.row(i); ok {
			drop[row] = !w.isUsed(d.NodeID(i))
		}
	}
	if !d.replaced {
		return drop
	}
	nameStays := make([]bool, len(drop)) // by newest row
	for row := range drop {
		if !drop[row] {
			nameStays[d.newest(row)] = true
		}
	}
	for row := range drop {
		newest := d.newest(row)
		if nameStays[newest] && (row == newest || !d.peek(row).Replaces) {
			drop[row] = false
		}
	}
	return drop
}

// dropRows marks records as dropped, oldest first, and frees them. The store must be locked.
func (d *Dir) dropRows(drop []bool) error {
	s := d.store
	var dropped []int
	for row := range drop {
		if !drop[row] {
			continue
		}
		if err := s.touchHeader(d.offsetOf(row)); err != nil {
			return err
		}
		dropped = append(dropped, row)
	}
	if len(dropped) == 0 {
		return nil
	}
	for _, row := range dropped {
		off := d.offsetOf(row)
		id := d.NodeID(d.indexOf(row))
		s.at(off)[offFlags] |= flagDropped
		if d.newest(row) == row {
			s.count(d, d.peek(row).counts(), Counts{}, id)
		}
		if below := s.byNode[id]; below != nil {
			s.dropTree(below)
		}
	}
	d.forgetDroppedChildren()
	d.rebuild(drop, len(drop)-len(dropped))
	s.records.Add(-int64(len(dropped)))
	s.memory.Release(entryBytes * int64(len(dropped)))
	return nil
}

// rebuild replaces the tables of d with ones for the n rows that are not dropped.
func (d *Dir) rebuild(drop []bool, n int) {
	old := d.rows
	d.rows = rows{offsets: make([]uint32, 0, n), verified: make([]uint32, 0, n), indexes: make([]uint32, 0, n)}
	for row, off := range old.offsets {
		if drop[row] {
			continue
		}
		name := string(d.store.view(off, false).Name)
		slot, known := d.slot(name)
		d.addRow(old.indexOf(row), off, old.verified[row], name, slot, known)
	}
}
