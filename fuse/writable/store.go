package writable

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"io"

	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// A checksum identifies the content of a file.
type checksum = [sha256.Size]byte

// An attempt describes the content of a store whose outcome is unknown, because the daemon was
// killed or the response was lost. The zero value describes none.
type attempt struct {
	Size int64
	Sum  checksum
}

func checksumOf(f *staging.File) (checksum, error) {
	return checksumOfSection(io.NewSectionReader(f, 0, f.Size()))
}

func checksumOfSection(r *io.SectionReader) (checksum, error) {
	hash := sha256.New()
	_, err := io.CopyN(hash, r, r.Size())
	return checksum(hash.Sum(nil)), err
}

// commit stores the changes, if any. It discards them after a conflict or errNoCopy, and keeps them after
// any other error. It requires core.paths.
func (f file) commit(ctx context.Context) error { return f.commitWith(ctx, nil) }

// commitWith is like commit, but resolves a conflict if rule allows that.
func (f file) commitWith(ctx context.Context, rule replaceRule) error {
	err := cmp.Or(f.settle(ctx), ctx.Err())
	s := f.current()
	switch {
	case s.isLost():
		return errDiscarded
	case !s.unsaved():
		return nil
	case err != nil:
		return err
	}
	v := f.newSave(s.info(), rule)
	f.isSuperseded = false
	info, err := f.fs.objects.save(ctx, v)
	if errors.Is(err, objstore.ErrChanged) && f.isSuperseded {
		f.yield(ctx)
		return nil
	}
	if errors.Is(err, objstore.ErrChanged) || errors.Is(err, errNoCopy) {
		return f.discard(err)
	}
	if err != nil {
		return err
	}
	if v.target.ETag != s.version.tag() && !s.isJoinable() {
		f.fs.cfg.Backend.Stats().Replaced.Add(1)
	}
	f.setStored(info, v.target)
	wasStreamed := s.Size > objstore.MinPartBytes && f.fs.cfg.writeBehind() == Immediate
	if wasStreamed && s.hasChosenTime && info.FileTime != s.chosenTime() && info.ETag != joinedTag {
		return f.setFileTime(ctx) // the upload began before the time was set
	}
	return nil
}

// checkLeases discards the changes if the thread that is about to store them has lost a lock. A log is stored in any
// case, because it may report that loss.
func (f file) checkLeases(ctx context.Context, thread uint32) error {
	if s := f.current(); !s.unsaved() || (s.Log && s.isJoinable()) {
		return nil
	}
	err := f.fs.fence(ctx, thread, f.node)
	if errors.Is(err, errLostLease) {
		return f.discard(err)
	}
	return err
}

// sync stores the file for an fsync or a synchronous write by the given thread. After an error, a close by the same
// process fails at once. The changes are kept if the file is a log, or if some writer has not seen an error.
func (f file) sync(ctx context.Context, thread uint32) error {
	err := f.checkLeases(ctx, thread)
	if err == nil {
		err = f.commit(ctx)
	}
	if err == nil || ctx.Err() != nil || f.current().needsNoClose() {
		return err
	}
	caller, _ := process.ID(thread) // 0 matches only departed writers
	for _, w := range f.writers {
		if w.Process == caller && w.Role != departed {
			w.SyncFailed = true
			f.fs.nodes.updateWriter(w)
		}
	}
	if f.findWriter(func(w *writer) bool { return !w.SyncFailed }) == nil {
		return f.discard(err)
	}
	return err
}

// newSave returns a save that replaces target with the staging file. It can be repeated until setStored is called,
// and requires core.paths.
func (f file) newSave(target objstore.Info, rule replaceRule) *save {
	begin := func() (end func()) {
		f.update(func(s *state) { s.Storing = true })
		f.staged.IsLog = f.mayGrow(target.Key)
		return f.content.admitReaders()
	}
	return &save{node: f.node, content: f.staged, of: f.current(), target: target, rule: rule, begin: begin}
}

// setStored records that the node's content is now the object info, which has overwritten replaced.
func (f file) setStored(info, replaced objstore.Info) {
	f.closeReader()
	f.fs.objects.recordStore(f.node, f.current().Changes, info, replaced)
	f.storeErr = nil
	for _, w := range f.writers {
		f.setStake(w, noStake)
	}
}

// adopt makes info the version that the next store replaces.
func (s *state) adopt(info objstore.Info) {
	s.version = versionOf(info.ETag)
	s.StoredSize = info.Size
	s.Attempt = attempt{}
	s.Doubt = doubt{}
}

// rememberAttempt saves the checksum of a store with an unknown outcome, before the content changes.
func (f file) rememberAttempt() error {
	if !f.current().Storing {
		return nil
	}
	sum, err := checksumOf(f.staged)
	if err != nil {
		return err
	}
	f.update(func(s *state) {
		s.Attempt = attempt{f.staged.Size(), sum}
		s.Storing = false
	})
	return nil
}

// settle brings the node's version up to date with its own stores. It waits for the periodic store
// of a log, and checks whether an earlier attempt has succeeded.
func (f file) settle(ctx context.Context) error {
	f.awaitUpload()
	return f.fs.objects.checkAttempt(ctx, f.node)
}

// A foundObject is the current object at a key. Its ETag is empty if there is none.
type foundObject struct {
	objstore.Info
	checksum func() (checksum, error) // reads the object once
}

func (o foundObject) isResultOf(a attempt) (bool, error) {
	if a == (attempt{}) || o.ETag == "" || o.Size != a.Size {
		return false, nil
	}
	sum, err := o.checksum()
	return err == nil && sum == a.Sum, err
}
