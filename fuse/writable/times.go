package writable

import (
	"cmp"
	"context"
	"errors"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// chosenTime returns the [objstore.Saved.FileTime] of a file whose time a program has set since its last change.
func (s state) chosenTime() int64 {
	if !s.hasChosenTime {
		return 0
	}
	return cmp.Or(s.ModTime, 1) // 0 would mean none
}

// storeTime gives the origin the file's time, unless a store of its changes will do that. Jobs resume from their newest
// checkpoint. If the time is the present one, isChosen is false, and only a small file gets it. It requires core.paths.
func (f file) storeTime(ctx context.Context, isChosen bool) error {
	s := f.current()
	if s.isDir() || s.isLink() || s.isLost() || s.isUnlinked() {
		return nil
	}
	f.update(func(s *state) { s.hasChosenTime = isChosen })
	isLarge := s.Size > maxResentBytes
	if s.local() || (isChosen && !s.version.isObject()) || (!isChosen && isLarge) {
		return nil
	}
	isImmediate := f.fs.cfg.writeBehind() == Immediate
	isFileSystem := !f.fs.cfg.Bucket.IsObjectStore()
	avoidsUpload := isFileSystem || (isLarge && isImmediate)
	if isChosen && avoidsUpload {
		err := f.setFileTime(ctx)
		hasOtherVersion := isFileSystem && isOutdated(err)
		if !hasOtherVersion {
			return err
		}
		awaitsUpload := !isImmediate && s.Written // the origin does not have this mount's version yet
		if !awaitsUpload {
			return nil
		}
	}
	return f.uploadWithTime(ctx, s, isChosen)
}

// uploadWithTime stores the unchanged content again, with the time in s. It requires core.paths.
func (f file) uploadWithTime(ctx context.Context, s state, isChosen bool) error {
	f.update(func(s *state) { s.edit = editJoinable }) // another mount's version has its own time
	if err := f.modify(s.Size, func(*staging.File) error { return nil }); err != nil {
		return err
	}
	f.update(func(now *state) {
		now.ModTime = s.ModTime
		now.hasChosenTime = isChosen
	})
	err := f.commit(ctx)
	if err != nil && f.current().unsaved() && !f.fs.stopped() {
		f.update(func(s *state) { s.become(contentStored) }) // the origin has this content either way
	}
	return cmp.Or(err, f.conclude(nil))
}

// setFileTime gives the stored object the chosen time, without an upload. It requires core.paths.
func (f file) setFileTime(ctx context.Context) error {
	s := f.current()
	w, err := f.fs.cfg.Backend.Origin()
	dater, ok := w.(objstore.FileDater)
	if err != nil || !ok {
		return cmp.Or(err, errors.ErrUnsupported)
	}
	defer f.fs.announce(s.key)
	stored := s.info()
	stored.ETag = f.fs.cfg.writeBehind().Resolve(stored.ETag)
	info, err := dater.SetFileTime(ctx, stored, s.chosenTime())
	if errors.Is(err, objstore.ErrPermission) && !f.fs.cfg.Bucket.IsObjectStore() {
		return nil // the mount shows another user's file as the caller's, and tar -x must not fail
	}
	if err != nil || info.ETag == stored.ETag {
		return err
	}
	f.fs.cfg.Backend.Moved(f.fs.ctx, objstore.Moved{From: stored, To: info})
	f.setStored(info, objstore.Info{})
	return nil
}
