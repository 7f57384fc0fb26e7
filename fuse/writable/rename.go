package writable

import (
	"cmp"
	"context"
	"errors"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// maxResentBytes takes less than one round trip on one stream to S3.
const maxResentBytes = 1 << 20

// minCopiedBytes is the size from which a copy at the origin, with its round trips, is cheaper than a second upload.
const minCopiedBytes = 4 * objstore.MinPartBytes

// maxResentAge bounds how far an upload moves the time of a renamed file. Origins round times to seconds anyway.
const maxResentAge = time.Second

// A renamer moves files and directories.
type renamer struct {
	*core
	listings *listings
	caching  *semaphore.Weighted // held by the background work of updateCache
}

// Rename renames a file or directory and returns when the origin has the new name.
func (r renamer) Rename(_ <-chan struct{}, in *gofuse.RenameIn, oldName, newName string) gofuse.Status {
	if in.Flags&^unix.RENAME_NOREPLACE != 0 {
		return gofuse.EINVAL
	}
	r.storing.Add(1)
	defer r.storing.Add(-1)
	defer r.followNames()
	keys := func() []string { return []string{r.keyOf(in.NodeId, oldName), r.keyOf(in.Newdir, newName)} }
	lock := r.paths.lockKeys
	isDir := r.nodes.state(r.nodes.find(r.keyOf(in.NodeId, oldName))).isDir() // checked again under the lock
	if isDir {
		lock = r.paths.lockTrees
	}
	defer lock(keys)()
	ctx, cancel := r.cfg.WithCaller(r.ctx, &in.InHeader)
	defer cancel()
	from, fromErr := r.childKey(in.NodeId, oldName)
	to, toErr := r.childKey(in.Newdir, newName)
	src := r.nodes.find(from)
	dst := r.nodes.find(to)
	err := cmp.Or(fromErr, toErr)
	request := kernel.RequestID(&in.InHeader)
	r.listings.take(in.NodeId, oldName)
	r.listings.take(in.Newdir, newName)
	switch {
	case err != nil || from == to:
	case r.nodes.state(dst).Rename.Request == request: // resent after a restart
	case r.nodes.state(src).Rename.Request == request:
		err = errRenameFailed
	case src == nil && dst != nil && kernel.IsResent(&in.InHeader): // the kernel has locked both names
	case src == nil || r.nodes.state(src).isDir() != isDir:
		err = syscall.ESTALE
	case dst != nil && in.Flags&unix.RENAME_NOREPLACE != 0:
		err = syscall.EEXIST
	default:
		err = r.fence(ctx, in.Pid, nil)
		if err == nil && isDir {
			err = r.renameDir(ctx, in, src, newName, to)
		} else if err == nil {
			err = r.renameFile(ctx, in, src, dst, to)
			r.announce(from)
			if in.NodeId != in.Newdir {
				r.announce(to)
			} else {
				r.tellReaders(to)
			}
		}
	}
	return r.storeStatus(err, "rename", from)
}

// renameFile moves src to the key to, replacing dst unless that is nil. A file with changes is
// stored under the new name at once, because its writer may ignore the result of close. The node
// changes last, so a resent request can repeat the steps at the origin.
func (r renamer) renameFile(ctx context.Context, in *gofuse.RenameIn, src, dst *node, to string) error {
	h := &in.InHeader
	source := file{src, r.core}
	defer r.lockAll(src, dst)()
	old := r.nodes.state(src)
	writer, lost := r.nodes.lost.Peek(old.key)
	populator, isInTransit := r.transit(old)
	caller, _ := process.ID(h.Pid)
	lacksCallersData := lost && writer == caller && !old.local()
	if err := ctx.Err(); err != nil {
		return err
	}
	if old.isLost() || lacksCallersData {
		return errDiscarded
	}
	if isInTransit {
		staged := src.staged
		staged.IsInTransit = true
		defer func() { staged.IsInTransit = false }()
	}
	// Other mounts may have appended to the old name.
	mayNeedJoin := old.local() && old.isJoinable() && old.version.exists()
	if isInTransit || mayNeedJoin {
		if err := source.commit(ctx); err != nil {
			return err
		}
		old = r.nodes.state(src)
	}
	e, current, err := r.takeSource(ctx, h, src, old)
	defer e.end()
	if err != nil {
		return err
	}
	var kept objstore.Info
	if dst != nil {
		kept, err = file{dst, r.core}.keepOpen(ctx)
		if err != nil {
			return err
		}
	}
	target := r.nodes.state(dst).info()
	target.Key = to
	info, err := r.storeAs(ctx, in, source, current, &target)
	if err != nil {
		r.dropKept(kept)
		return err
	}
	if isInTransit {
		populator.Populate(r.ctx, src.staged, info)
	}
	if dst != nil {
		file{dst, r.core}.unlinkKeeping(kept)
	}
	if old.local() {
		err = r.deleteOldName(ctx, h, old, current)
	}
	r.followJoined(old.key, func(s *state) { s.key = to })
	if err == nil || !r.stopped() {
		r.endClaim(src, 0)
		source.setStored(info, target)
	}
	return err
}

// takeSource is takeFile for the source of a rename, whose state is s. It also fails if another mount has locked or
// changed the file. The caller must end the exclusion even after an error.
func (r renamer) takeSource(
	ctx context.Context, h *gofuse.InHeader, src *node, s state,
) (exclusion, objstore.Target, error) {
	var checking errgroup.Group
	if s.version.exists() && !kernel.IsResent(h) {
		checking.Go(func() error { return r.checkFileUnlocked(ctx, s) })
	}
	e, current, err := r.takeFile(ctx, h, src)
	if err := cmp.Or(err, checking.Wait()); err != nil {
		return e, current, err
	}
	mayBeUploaded := r.cfg.writeBehind() != Immediate // which changes its tag
	isReplaced := !mayBeUploaded && !r.cfg.hasVersion(s, current.ETag)
	if !s.local() && (isReplaced || s.version.kind == versionJoined) {
		return e, current, syscall.ESTALE // the kernel repeats the lookup and the rename
	}
	return e, current, nil
}

// deleteOldName deletes the object of a file whose changes have been stored under its new name. seen is the result of
// takeFile.
func (r renamer) deleteOldName(ctx context.Context, h *gofuse.InHeader, old state, seen objstore.Target) error {
	err := r.objects.deleteObject(ctx, r.objects.removeFrom, h.NodeId, old, func(w objstore.Namespace) error {
		return w.Delete(ctx, old.key, old.version.tag(), seen)
	})
	if errors.Is(err, objstore.ErrChanged) { // that save counts as later than the rename
		return nil
	}
	return err
}

// checkFileUnlocked is checkUnlocked for one file, which seldom has a lease.
func (r renamer) checkFileUnlocked(ctx context.Context, s state) error {
	if r.cfg.Bucket.IsObjectStore() {
		if found, err := r.objects.findObject(ctx, lockName(s)); err == nil && found.ETag == "" {
			return nil
		}
	}
	return r.checkUnlocked(ctx, lockName(s))
}

// transit reports whether a file is stored under its old name and then copied at the origin. That saves sending a large
// new file again, because most of it has been uploaded there. Only the new name is cached, through the populator.
func (r renamer) transit(s state) (Populator, bool) {
	populator, ok := r.cfg.Backend.(Populator)
	isStreamed := s.mayStream() && !s.isJoinable() && r.cfg.Bucket.IsObjectStore() && r.cfg.writeBehind() == Immediate
	isLargeAndNew := s.local() && !s.version.exists() && s.Size >= minCopiedBytes
	return populator, ok && isStreamed && isLargeAndNew && populator.MayDelete()
}

// A fileMove is the rename of a stored file.
type fileMove struct {
	renamer
	h      *gofuse.InHeader
	source objstore.Info   // the node's version
	seen   objstore.Target // the result of takeFile
}

// storeAs replaces target with the content of src. It leaves in target the version that it has replaced.
func (r renamer) storeAs(
	ctx context.Context, in *gofuse.RenameIn, src file, seen objstore.Target, target *objstore.Info,
) (objstore.Info, error) {
	old := src.current()
	var rule replaceRule
	if in.Flags&unix.RENAME_NOREPLACE == 0 {
		rule = func(objstore.Info, time.Duration) bool { return true } // the last rename wins
	}
	if v := versionOf(target.ETag); v.exists() && !v.isObject() {
		found, err := r.objects.findObject(ctx, target.Key)
		if err != nil {
			return objstore.Info{}, err
		}
		target.ETag = found.ETag
	}
	if old.local() {
		v := src.newSave(*target, rule)
		defer func() { *target = v.target }()
		return r.objects.save(ctx, v)
	}
	m := fileMove{r, &in.InHeader, old.info(), seen}
	move := m.moveObject
	if r.isWorthResending(old) && !kernel.IsResent(m.h) {
		move = m.resendObject
	}
	return r.objects.replace(ctx, target, rule, func() (objstore.Info, error) {
		defer func() { move = m.moveObject }() // after a conflict, the source may have changed too
		info, err := move(ctx, *target)
		isRefused := errors.Is(err, objstore.ErrPermission) || errors.Is(err, objstore.ErrInvalid)
		if isRefused && info.ETag == "" && src.staged != nil && src.staged.IsInTransit { // the copy was only a shortcut
			return m.resend(ctx, src.staged, *target)
		}
		return info, err
	})
}

// isWorthResending reports whether an upload of the file is cheaper than a copy at the origin, which must first fetch
// the source's metadata. A file that this mount has written has none to preserve, and is probably in the cache.
func (r renamer) isWorthResending(s state) bool {
	isRecent := s.sinceStore(time.Now()) < maxResentAge
	return s.Written && isRecent && !s.CaughtUp && s.StoredSize <= maxResentBytes && r.cfg.Bucket.IsObjectStore() &&
		r.cfg.writeBehind() == Immediate
}

// resendObject is like moveObject, but uploads the content again if it can read it.
func (m fileMove) resendObject(ctx context.Context, target objstore.Info) (objstore.Info, error) {
	content, err := m.objects.download(ctx, m.source)
	if err != nil {
		return m.moveObject(ctx, target)
	}
	defer content.Close()
	return m.resend(ctx, content, target)
}

// resend replaces target with content, and deletes the source.
func (m fileMove) resend(ctx context.Context, content *staging.File, target objstore.Info) (objstore.Info, error) {
	var info objstore.Info
	err := m.objects.removeFrom(ctx, m.h.NodeId, func(w objstore.Namespace) (err error) {
		content.Saved.FileTime = m.nodes.state(m.nodes.find(m.source.Key)).chosenTime()
		info, err = m.cfg.Backend.Store(ctx, content, target.Key, target.ETag)
		if err != nil {
			return err
		}
		return w.Delete(ctx, m.source.Key, m.source.ETag, m.seen)
	})
	if err == nil {
		m.cfg.Backend.Removed(m.source)
	}
	return info, err
}

// moveObject renames the source to replace target.
func (m fileMove) moveObject(ctx context.Context, target objstore.Info) (info objstore.Info, err error) {
	err = m.objects.removeFrom(ctx, m.h.NodeId, func(w objstore.Namespace) error {
		info, err = w.Move(ctx, m.source, target.Key, target.ETag)
		if kernel.IsResent(m.h) && isOutdated(err) {
			info, err = m.finishMove(ctx, w, target.Key)
		}
		return err
	})
	if err == nil {
		m.cfg.Backend.Moved(m.ctx, objstore.Moved{From: m.source, To: info})
	}
	return info, err
}

// finishMove completes a move whose copy the previous process has made.
func (m fileMove) finishMove(ctx context.Context, w objstore.Namespace, to string) (objstore.Info, error) {
	remaining, sourceErr := m.objects.findObject(m.ctx, m.source.Key)
	copied, copyErr := m.objects.findObject(m.ctx, to)
	if err := errors.Join(sourceErr, copyErr); err != nil {
		return objstore.Info{}, err
	}
	if copied.ETag == "" || copied.Size != m.source.Size {
		return objstore.Info{}, objstore.ErrChanged
	}
	if remaining.ETag == "" {
		return copied.Info, nil
	}
	if m.cfg.sameVersion(remaining.ETag, copied.ETag) { // a directory origin cannot rename one link to another
		return copied.Info, w.Delete(ctx, m.source.Key, m.source.ETag, m.seen)
	}
	return w.Move(ctx, m.source, to, copied.ETag)
}
