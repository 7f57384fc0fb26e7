package writable

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// copyStepBytes is the buffer size for copying an object to a staging file.
const copyStepBytes = 1 << 20

var errDiscarded = errors.New("earlier changes to the file were discarded")

// A node is a kernel inode. The content of a file node changes only through this mount: an object
// that changes elsewhere gets a new node.
type node struct {
	// Guarded by table.mu.
	state     state
	slot      int64
	checked   time.Time
	confirmed confirmation // of a directory

	content sync.RWMutex  // shared for reads; guards the fields below
	staged  *staging.File // the current content, or nil if that is the stored object
	writers writers
	failure error // of the first failed modification
	// overwrites is set if the changes replace stored bytes, as opposed to appending to them.
	overwrites bool

	readerMu sync.Mutex               // guards the fields below while content is shared
	readers  map[objstore.Info]Reader // by source
	source   objstore.Info            // the one that was opened last
	handles  map[uint64]bool          // rebuilt from requests after a restart
}

func (n *node) closeStaged() {
	if n.staged != nil {
		n.staged.Close()
		n.staged = nil
	}
}

func (n *node) closeReader() {
	for _, r := range n.readers {
		r.Close()
	}
	n.readers = nil
}

// A file is a node whose content lock the caller holds.
type file struct {
	*node
	fs *FS
}

func (f file) current() state             { return f.fs.nodes.state(f.node) }
func (f file) update(change func(*state)) { f.fs.nodes.update(f.node, change) }

// addHandle records an open handle. It is idempotent.
func (f file) addHandle(handle uint64) {
	f.readerMu.Lock()
	defer f.readerMu.Unlock()
	if f.handles == nil {
		f.handles = make(map[uint64]bool)
	}
	if !f.handles[handle] {
		f.handles[handle] = true
		f.fs.cfg.OpenFiles.Add(1)
		f.fs.cfg.Memory.Force(handleBytes) // canOpen has checked the budget, or the handle is inherited
		f.fs.cfg.Descriptors.Force(1)
	}
}

// modify applies a change to the staging file. If there is none, it first creates one with the
// first keep bytes of the object. Any failure discards all changes.
func (f file) modify(keep int64, change func(*staging.File) error) (err error) {
	if f.update(func(s *state) { s.Dirty, s.Written = true, true }); f.current().Failed {
		// The kernel turns an error in a large write into a short count, so repeat the cause.
		return cmp.Or(f.failure, errDiscarded)
	}
	if f.staged == nil {
		err = f.stage(min(keep, f.current().StoredSize))
	}
	if err == nil {
		err = change(f.staged)
	}
	if err != nil {
		f.failure = err
		return f.discard(err)
	}
	f.update(func(s *state) { s.Size, s.ModTime = f.staged.Size(), time.Now().UnixNano() })
	return nil
}

func (f file) stage(size int64) (err error) {
	defer f.closeReader()
	if f.staged, err = f.fs.cfg.Backend.Create(); err != nil {
		return err
	}
	buf := make([]byte, min(size, copyStepBytes))
	for off := int64(0); off < size; off += copyStepBytes {
		data, err := f.readStored(f.fs.ctx, off, int(min(copyStepBytes, size-off)), func(n int) ([]byte, error) { return buf[:n], nil })
		if err != nil {
			return err
		}
		if err := f.staged.Write(f.fs.ctx, data, off); err != nil {
			return err
		}
	}
	return nil
}

// beginChange returns an error if a failure forbids a thread to change the file from an offset on.
func (f file) beginChange(thread uint32, offset uint64) error {
	s := f.current()
	if f.overwrites || s.Unlinked || offset >= uint64(s.StoredSize) {
		return nil
	}
	err := f.fs.checkOverwrite(thread, s.key)
	f.overwrites = err == nil
	return err
}

func (f file) truncate(thread uint32, size uint64) error {
	if size > maxFileBytes {
		return f.discard(syscall.EFBIG)
	}
	if err := f.beginChange(thread, size); err != nil {
		return err
	}
	return f.modify(int64(size), func(s *staging.File) error { return s.Truncate(f.fs.ctx, int64(size)) })
}

// discard drops the changes that are not stored, makes the node unusable and returns cause. The
// next lookup creates a new node for the stored object.
func (f file) discard(cause error) error {
	f.closeStaged()
	if s := f.current(); !s.Failed {
		if !s.Unlinked && isFailure(cause) {
			f.fs.nodes.addFailure(s) // first, so that a crash cannot leave a failed node without it
		}
		f.update(func(s *state) { s.Failed = true })
		f.fs.nodes.lost.Add(s.key, s.Writer)
		f.fs.cfg.Backend.Stats().Discarded.Add(1)
		f.fs.cfg.Logger.Warn("discarded the changes to a file", "key", s.key, "cause", cause)
	}
	return cause
}

// commit stores the changes, if any, or discards them if that fails. It requires FS.paths.
func (f file) commit() error {
	switch s := f.current(); {
	case s.Failed:
		return errDiscarded
	case s.Dirty && !s.Unlinked:
		if f.overwrites { // the failure may be newer than the change
			if err := f.fs.checkKey(s.key); err != nil {
				return f.discard(err)
			}
		}
		if err := f.storeAs(s.info()); err != nil {
			return f.discard(err)
		}
	}
	return nil
}

// storeAs replaces target, whose ETag is empty if it does not exist, with the staging file. The
// node takes the key of target. It requires FS.paths.
func (f file) storeAs(target objstore.Info) error {
	ctx, backend := f.fs.ctx, f.fs.cfg.Backend
	return f.staged.Upload(func() error {
		if target.ETag == "" {
			if err := f.fs.origin.checkParent(ctx, target.Key); err != nil {
				return fmt.Errorf("directory of %q: %w", target.Key, err)
			}
		}
		info, err := backend.Store(ctx, f.staged, target.Key, target.ETag)
		if err == nil {
			f.setStored(info, target)
		}
		return err
	})
}

// setStored records that the node's content is now the object info, which has overwritten replaced.
func (f file) setStored(info, replaced objstore.Info) {
	f.closeReader()
	f.update(func(s *state) {
		s.key, s.version, s.StoredSize = info.Key, info.ETag, info.Size
		s.Attached, s.Dirty = true, false
	})
	f.overwrites = false
	f.fs.nodes.lost.Remove(info.Key)
	f.fs.noteStored(f.current())
	if replaced.ETag != "" && replaced.ETag != info.ETag {
		f.fs.cfg.Backend.Removed(replaced)
	}
}
