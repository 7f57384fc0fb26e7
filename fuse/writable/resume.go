package writable

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// writerOffset is the position of a writerState in its slot. It follows an empty record, so daemons
// that do not know writers see a free slot.
var writerOffset = binary.Size(record{})

// decodeWriter returns the writer in a slot without a node, or nil if the slot is free.
func decodeWriter(buf []byte, slot int64) *writer {
	w := &writer{slot: slot}
	_, _ = binary.Decode(buf[writerOffset:], binary.NativeEndian, &w.writerState) // a slot is large enough
	if w.Node == 0 {
		return nil
	}
	return w
}

func (t *table) saveWriter(w *writer) error {
	buf, err := binary.Append(make([]byte, writerOffset, slotBytes), binary.NativeEndian, w.writerState)
	if err != nil {
		return err
	}
	file, _ := t.cfg.State.Spill()
	_, err = file.WriteAt(buf[:slotBytes], w.slot)
	return err
}

// insertWriter adds w to n and saves it in a new slot.
func (t *table) insertWriter(n *node, w *writer) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	w.slot = t.allocate()
	if err := t.saveWriter(w); err != nil {
		t.free = append(t.free, w.slot)
		return err
	}
	n.writers = append(n.writers, w)
	t.cfg.Memory.Force(slotBytes) // counts against later opens, because a write must not fail
	return nil
}

func (t *table) updateWriter(w *writer) {
	_ = t.saveWriter(w) // overwriting shared memory cannot fail
}

func (t *table) deleteWriter(n *node, w *writer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n.writers = slices.DeleteFunc(n.writers, func(other *writer) bool { return other == w })
	_ = t.save(w.slot, state{}) // likewise
	t.free = append(t.free, w.slot)
	t.cfg.Memory.Release(slotBytes)
}

// isWrittenBy reports whether a process is a writer of n. It does not need n.content.
func (t *table) isWrittenBy(n *node, process uint32) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(n.writers, func(w *writer) bool { return w.Process == process })
}

// attachWriters gives loaded writers to their nodes.
func (t *table) attachWriters(writers []*writer) {
	for _, w := range writers {
		t.cfg.Memory.Force(slotBytes)
		n := t.byID[w.Node]
		if n == nil {
			t.deleteWriter(new(node), w)
			continue
		}
		n.writers = append(n.writers, w)
	}
}

// resume reopens the staging files of the previous process. No request may be running.
func (f *FS) resume() {
	for _, n := range f.nodes.byID {
		file := file{n, f.core}
		if err := file.resume(); err != nil {
			_ = file.discard(fmt.Errorf("after a restart: %w", err))
		}
		for _, w := range file.writersWhere(func(w *writer) bool { return w.Role == departed }) {
			f.unfinished = append(f.unfinished, func() { f.finishClose(n, w, errRestarted) })
		}
		s := file.current()
		if s.Deferred {
			f.chargeDeferred()
		}
		if s.Failed && s.Attached {
			f.nodes.lost.Add(s.key, s.Writer)
		}
	}
}

// resume returns an error if the changes to the file are lost.
func (f file) resume() error {
	f.update(func(s *state) { s.Writing = len(f.writers) > 0 })
	s := f.current()
	if s.Failed || s.isNew() { // the create of a new file was interrupted, and starts again
		f.invalidate()
		if s.isNew() {
			f.fs.nodes.forget(s.ID, s.Lookups)
		}
		return nil
	}
	if s.Staging == 0 && !s.Dirty {
		return nil
	}
	err := f.reopenStaged(s)
	if err != nil && !s.Dirty {
		f.closeStaged() // the stored object has the same content
		return nil
	}
	return err
}

func (f file) reopenStaged(s state) error {
	staged, err := f.fs.cfg.Backend.Create()
	if err != nil {
		return err
	}
	if err := staged.Reopen(s.Staging, s.Size); err != nil {
		staged.Close()
		return err
	}
	f.staged = staged
	return nil
}
