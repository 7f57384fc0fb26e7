package writable

import (
	"cmp"
	"context"
	"errors"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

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

// SetAttr extends attributes.SetAttr. An object store keeps the time that a program sets for a file, because jobs
// resume from their newest checkpoint.
func (f *FS) SetAttr(cancel <-chan struct{}, in *gofuse.SetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	status := f.attributes.SetAttr(cancel, in, out)
	setsTime := in.Valid&(gofuse.FATTR_MTIME|gofuse.FATTR_MTIME_NOW|gofuse.FATTR_SIZE) == gofuse.FATTR_MTIME
	if !status.Ok() || !setsTime || !f.cfg.Bucket.IsObjectStore() {
		return status
	}
	ctx, done := f.cfg.WithCaller(f.ctx, &in.InHeader)
	defer done()
	defer f.lockNode(in.NodeId)()
	return f.withFile(&in.InHeader, in.NodeId, "setattr", func(file file) error { return file.chooseTime(ctx) })
}

// chooseTime stores the file's time, unless a store of its changes will do that. It requires core.paths.
func (f file) chooseTime(ctx context.Context) error {
	before := f.current()
	if before.isDir() || before.isLink() || before.isLost() || before.isUnlinked() {
		return nil
	}
	f.update(func(s *state) { s.hasChosenTime = true })
	switch {
	case before.local() || before.version.kind == versionJoined:
		return nil
	case before.Size > maxResentBytes && f.fs.cfg.writeBehind() == Immediate:
		return f.copyWithTime(ctx)
	}
	if err := f.modify(before.Size, func(*staging.File) error { return nil }); err != nil {
		return err
	}
	f.update(func(s *state) {
		s.edit = editJoinable // another mount's version has its own time
		s.ModTime = before.ModTime
		s.hasChosenTime = true
	})
	err := f.commit(ctx)
	if err != nil && f.current().unsaved() && !f.fs.stopped() {
		f.update(func(s *state) { s.become(contentStored) }) // the origin has this content either way
	}
	return cmp.Or(err, f.conclude(nil))
}

// copyWithTime replaces the stored object with a copy that has the chosen time. It requires core.paths.
func (f file) copyWithTime(ctx context.Context) error {
	s := f.current()
	w, err := f.fs.cfg.Backend.Origin()
	if err != nil {
		return err
	}
	dater, ok := w.(objstore.FileDater)
	if !ok {
		return errors.ErrUnsupported
	}
	defer f.fs.announce(s.key)
	info, err := dater.SetFileTime(ctx, s.info(), s.chosenTime())
	if err != nil || info.ETag == s.version.tag() {
		return err
	}
	f.fs.cfg.Backend.Moved(f.fs.ctx, objstore.Moved{From: s.info(), To: info})
	f.setStored(info, objstore.Info{})
	return nil
}
