package writable

import (
	"cmp"
	"context"
	"fmt"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// copyStepBytes is the buffer size for copying an object to a staging file.
const copyStepBytes = 1 << 20

// modify applies a change to the staging file. The change preserves at most the first keep bytes of the content. If the
// daemon is killed, the saved state allows the next daemon to repeat the change.
func (f file) modify(keep int64, change func(*staging.File) error) error {
	if f.current().isLost() {
		// The kernel turns an error in a large write into a short count, so repeat the cause.
		return cmp.Or(f.failure, errDiscarded)
	}
	if err := f.rememberAttempt(); err != nil {
		return f.failChange(err)
	}
	id, err := f.stage(keep)
	if err != nil {
		return f.failChange(err)
	}
	f.fs.nodes.updateContent(f.node, func(s *state) {
		s.Staging = id
		s.Size = min(keep, f.staged.Size())
		s.Changes++
		s.become(max(s.content, contentChanged))
		s.Written = true
		s.hasChosenTime = false
		s.isComplete = false
	})
	if err := change(f.staged); err != nil {
		return f.failChange(err)
	}
	f.fs.nodes.updateContent(f.node, func(s *state) {
		s.Size = f.staged.Size()
		s.ModTime = time.Now().UnixNano()
	})
	return nil
}

// failChange handles a failed write or truncation, and returns cause. A log only loses that change.
// Any other file would be incomplete without it, and is discarded.
func (f file) failChange(cause error) error {
	s := f.current()
	if f.fs.stopped() || (s.Log && (f.staged == nil || f.staged.Truncate(f.fs.ctx, s.Size) == nil)) {
		return cause
	}
	f.failure = cause
	return f.discard(cause)
}

// stage returns the ID of the staging file. If there is none, it creates one with at most the first
// keep bytes of the object.
func (f file) stage(keep int64) (staging.ID, error) {
	s := f.current()
	if f.staged != nil {
		return s.Staging, nil
	}
	staged, err := f.fs.cfg.Backend.Create()
	if err != nil {
		return 0, err
	}
	id, err := staged.Persist()
	if err == nil {
		write := func(data []byte, off int64) error { return staged.Write(f.fs.ctx, data, off) }
		err = f.copyStored(f.fs.ctx, min(keep, s.StoredSize), write)
	}
	if err != nil {
		staged.Close()
		return 0, err
	}
	staged.Saved.KeepsKey = keep > 0 && s.version.exists()
	f.staged = staged
	return id, nil
}

// copyStored passes the first size bytes of the stored object to write, in order.
func (f file) copyStored(ctx context.Context, size int64, write func(data []byte, off int64) error) error {
	defer f.closeReader()
	buf := make([]byte, min(size, copyStepBytes))
	alloc := func(n int) ([]byte, error) { return buf[:n], nil }
	for off := int64(0); off < size; off += copyStepBytes {
		data, err := f.readStored(ctx, off, int(min(copyStepBytes, size-off)), alloc)
		if err != nil {
			return err
		}
		if err := write(data, off); err != nil {
			return err
		}
	}
	return nil
}

// stageStored gives the file a staging file with its stored content.
func (f file) stageStored() error {
	id, err := f.stage(maxFileBytes)
	if err == nil {
		f.update(func(s *state) { s.Staging = id })
	}
	return err
}

// offsetOf returns the offset of a write, which stays the same if the request is resent. The kernel chooses that of an
// append, but does not know the size of a file that has caught up.
func (f file) offsetOf(in *gofuse.WriteIn) int64 {
	if in.Flags&syscall.O_APPEND == 0 || !f.current().CaughtUp {
		return int64(in.Offset)
	}
	request := kernel.RequestID(&in.InHeader)
	f.update(func(s *state) {
		if s.AppendRequest != request {
			s.AppendRequest = request
			s.AppendAt = s.Size
		}
	})
	return f.current().AppendAt
}

// errOutdated means that an append must wait until the file has caught up, because its version is gone.
var errOutdated = fmt.Errorf("%w", objstore.ErrChanged)

// write serves a WRITE request. It returns errOutdated only if mayCatchUp is set.
func (f file) write(in *gofuse.WriteIn, data []byte, mayCatchUp bool) error {
	if f.current().isLost() {
		return cmp.Or(f.failure, errDiscarded)
	}
	w, err := f.join(in.Fh, in.Pid, heir)
	if err != nil {
		return f.failChange(err)
	}
	isAppend := in.Flags&syscall.O_APPEND != 0
	if s := f.current(); isAppend && mayCatchUp && f.staged == nil && !s.isUnlinked() {
		err := f.stageStored()
		if isOutdated(err) {
			return errOutdated
		}
		if err != nil {
			return f.failChange(err)
		}
	}
	off := f.offsetOf(in)
	if uint64(off)+uint64(len(data)) > maxFileBytes {
		return f.failChange(syscall.EFBIG)
	}
	if len(data) > 1 { // NumPy writes one byte to extend the file that it is about to map
		f.unaccessed.Store(false)
	}
	f.detectLog(w, in, data)
	f.setStake(w, author)
	f.fs.nodes.updateContent(f.node, func(s *state) {
		// An append that the previous daemon has applied must not count as overwriting its own bytes.
		isRepeated := isAppend && kernel.IsResent(&in.InHeader) && off+int64(len(data)) == s.Size
		if !isRepeated {
			s.noteChange(off)
		}
		if off <= s.gapless {
			s.gapless = max(s.gapless, off+int64(len(data)))
		}
		if !isAppend {
			s.edit = min(s.edit, editExtended)
		} else if s.onlyGrew() && !s.local() {
			s.edit = editJoinable
		}
		s.become(min(s.content, contentTorn)) // the close or death of w stores the file
	})
	return f.modify(maxFileBytes, func(staged *staging.File) error {
		f.noteOpened(w)
		f.stream(staged)
		return staged.Write(f.fs.ctx, data, off)
	})
}

// noteChange updates s.edit before a write at off, or a truncation to that size.
func (s *state) noteChange(off int64) {
	if off < s.Size {
		s.edit = editRewritten
		s.rewrittenAt = s.Changes + 1
	} else if !s.local() || s.isNew() {
		s.edit = max(s.edit, editExtended)
	}
}

// mayStream reports whether the file can be sent while it is written. A log is stored from copies, an unlinked file
// never, and a temporary file of the get command only under its final name.
func (s state) mayStream() bool { return !s.Log && !s.isUnlinked() && !s.isPart() }

// stream lets the backend send a file early, if the file is likely to be stored under its present name.
func (f file) stream(staged *staging.File) {
	streamer, ok := f.fs.cfg.Backend.(Streamer)
	s := f.current()
	if ok && s.mayStream() {
		streamer.Stream(staged, s.key, s.version.tag())
	}
}

// truncate sets the size on behalf of w, which is nil if the caller has no handle.
func (f file) truncate(w *writer, size uint64) error {
	s := f.current()
	if size > maxFileBytes {
		return f.failChange(syscall.EFBIG)
	}
	if size == 0 && s.Size == 0 && s.content == contentStored {
		// Programs truncate a lock file each time they poll it, which must not cost an upload.
		f.update(func(s *state) { s.ModTime = time.Now().UnixNano() })
		return nil
	}
	if size == 0 && s.Size > 0 {
		if err := f.startOver(); err != nil {
			return f.failChange(err)
		}
	}
	f.update(func(s *state) {
		s.noteChange(int64(size))
		s.gapless = min(s.gapless, int64(size))
		s.edit = min(s.edit, editExtended)
	})
	for _, other := range f.writers {
		if other == w || w == nil { // without a handle, the caller leaves the store to the writers
			f.setStake(other, max(other.Stake, truncator))
		}
	}
	return f.modify(int64(size), func(s *staging.File) error { return s.Truncate(f.fs.ctx, int64(size)) })
}

// startOver is called before a truncation to zero, and resets the state that earlier writers have left. If a killed
// writer's data is still waiting for upload, it is set aside, because the new content may never be stored.
func (f file) startOver() error {
	if s := f.current(); s.content == contentKilled && s.unsaved() {
		if err := f.rememberAttempt(); err != nil { // needs the staging file, which recordLoss takes
			return err
		}
		f.recordLoss(errKilled)
	}
	for _, w := range f.writers {
		w.SyncFailed = false
		f.setStake(w, min(w.Stake, bystander))
	}
	f.update(func(s *state) {
		s.Log = false
		s.become(min(s.content, contentChanged))
	})
	return nil
}
