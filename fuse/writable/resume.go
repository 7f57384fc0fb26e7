package writable

import (
	"fmt"
)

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
		if s.isLost() && s.isAttached() {
			f.nodes.lost.Add(s.key, s.Writer)
		}
	}
}

// resume returns an error if the changes to the file are lost.
func (f file) resume() error {
	f.update(func(s *state) { s.Writing = len(f.writers) > 0 })
	s := f.current()
	if s.isLost() || s.isNew() { // the create of a new file was interrupted, and starts again
		f.invalidate()
		if s.isNew() {
			f.fs.nodes.forget(s.ID, s.Lookups)
		}
		return nil
	}
	if s.Staging == 0 && !s.local() {
		return nil
	}
	err := f.reopenStaged(s)
	if err != nil && !s.local() {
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
	if f.fs.describe(s).IsNew() {
		staged.Saved.Chosen = s.Chosen.change()
	}
	f.staged = staged
	return nil
}
