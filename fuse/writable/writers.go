package writable

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/process"
)

const inspectTimeout = process.InspectTimeout

var (
	errKilled    = errors.New("the writing process was killed")
	errNotClosed = errors.New("the writer did not close the file")
)

// writers tracks who is writing a file: one process, and those that inherit its descriptors.
type writers struct {
	handles   map[uint64]bool // write handles that have not had their final close
	processes map[uint32]bool // those that opened or wrote to one of them
	surplus   map[uint64]int  // by handle; see countSurplus
	thread    uint32          // the latest caller, whose process is known
}

// join records that a thread uses a write handle. It returns EBUSY if the file has another writer.
func (f file) join(handle uint64, thread uint32) error {
	w := &f.writers
	if w.handles[handle] && w.thread == thread {
		return nil
	}
	id, err := process.ID(thread)
	if err = errors.Join(err, process.CheckAccess(thread)); err != nil {
		f.fs.cfg.Logger.Error("refusing a writer that the node cannot inspect: "+
			"run the node in the host's PID namespace with CAP_SYS_PTRACE", "error", err)
		return syscall.EOPNOTSUPP
	}
	if len(w.handles) == 0 {
		w.handles, w.processes = make(map[uint64]bool), make(map[uint32]bool)
		w.surplus = make(map[uint64]int)
		program := programOf(thread)
		f.update(func(s *state) {
			s.Writing = true
			s.Writer = id
			s.Program = program
		})
	} else if !w.handles[handle] && !w.processes[id] {
		return syscall.EBUSY
	}
	w.handles[handle], w.processes[id], w.thread = true, true, thread
	return nil
}

// countSurplus records how many descriptors the writers hold, beyond one per handle, while a thread
// is opening a handle. They may be inherited or predate a restart. /proc does not show the handle
// of a descriptor, so flush would otherwise mistake them for duplicates and store nothing.
func (f file) countSurplus(handle uint64, thread uint32) error {
	id, err := process.ID(thread)
	if err != nil {
		return err
	}
	open, err := f.openDescriptors(id, thread)
	f.writers.surplus[handle] = max(0, open-(len(f.writers.handles)-1))
	return err
}

// leave ends the use of a write handle. Changes that outlast all writers were never acknowledged.
func (f file) leave(handle uint64) {
	delete(f.writers.surplus, handle)
	if delete(f.writers.handles, handle); len(f.writers.handles) > 0 {
		return
	}
	f.update(func(s *state) { s.Writing = false })
	if s := f.current(); !s.Unlinked {
		if f.closeStaged(); s.Dirty {
			_ = f.discard(errNotClosed)
		}
	}
}

// flush handles the close of one descriptor. It commits the file if a writer has deliberately
// closed the last descriptor of the handle. It requires FS.paths.
func (f file) flush(handle uint64, thread uint32) error {
	if f.current().Failed {
		return errDiscarded
	}
	if !f.writers.handles[handle] {
		return nil
	}
	id, err := process.ID(thread)
	if thread == 0 || err == nil && !f.writers.processes[id] {
		return nil // a child that only inherited the descriptor
	}
	open := 0
	if err == nil {
		open, err = f.openDescriptors(id, thread)
	}
	if err == nil && open >= len(f.writers.handles)+f.writers.surplus[handle] {
		return nil // a duplicate remains, in addition to one descriptor per other handle
	}
	defer f.leave(handle)
	if err != nil && f.current().Dirty {
		return f.discard(err)
	}
	return f.commit()
}

// openDescriptors counts the descriptors that the writers still hold, or returns errKilled. The
// caller is the given thread of process id.
func (f file) openDescriptors(id, thread uint32) (int, error) {
	threads := slices.Collect(maps.Keys(f.writers.processes))
	threads[slices.Index(threads, id)] = thread
	device, inode := f.fs.cfg.Device(), f.current().ID
	var total int
	done := make(chan error, 1)
	go func() {
		for _, t := range threads {
			count, err := inspect(t, device, inode)
			if total += count; err != nil && (t == thread || !process.Gone(err)) {
				done <- fmt.Errorf("process %d: %w", t, err)
				return
			}
		}
		done <- nil
	}()
	select {
	case err := <-done:
		return total, err
	case <-time.After(inspectTimeout):
		return 0, errors.New("timed out inspecting the writing process")
	}
}

func inspect(thread uint32, device string, inode uint64) (descriptors int, err error) {
	// In this order, a kill between the two calls is not mistaken for a close.
	descriptors, countErr := process.WriteDescriptors(thread, device, inode)
	switch exiting, killed, err := process.Exit(thread); {
	case killed:
		return 0, errKilled
	case exiting || err != nil:
		return 0, err
	}
	return descriptors, countErr
}
