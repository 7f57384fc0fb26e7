package writable

import (
	"context"
	"syscall"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// catchUpSince calls catchUp for a new lock, unless no other mount has used its lease since the last call. epoch is
// that of the lease.
func (c *core) catchUpSince(ctx context.Context, n *node, epoch uint64) error {
	if epoch != 0 && n.lockEpoch.Load() == epoch {
		return nil
	}
	_, err := c.catchUp(ctx, n)
	if err == nil {
		n.lockEpoch.Store(epoch)
	}
	return err
}

// catchUp gives an open file the content that another mount has stored, as NFS does when a program takes a lock. It
// reports whether the content has changed. The caller must hold no lock of n.
func (c *core) catchUp(ctx context.Context, n *node) (hasChanged bool, err error) {
	err = c.store(n, func(f file) (err error) {
		hasChanged, err = f.catchUp(ctx)
		return err
	})
	if hasChanged {
		c.dropPages(n)
	}
	return hasChanged, err
}

func (c *core) dropPages(n *node) {
	if id := c.nodes.state(n).ID; c.cfg.Readers(id) != NoReaders {
		c.cfg.DropPages(id)
	}
}

func (f file) catchUp(ctx context.Context) (hasChanged bool, _ error) {
	s := f.current()
	hasUnsavedAppends := s.unsaved() && s.isJoinable() && s.Size > s.StoredSize
	if hasUnsavedAppends {
		if err := f.commit(ctx); err != nil {
			return false, err
		}
	}
	s = f.current()
	hasLocalData := s.local() && s.Size > 0
	if s.isUnlinked() || s.isLost() || hasLocalData { // a store reports the conflict
		return false, nil
	}
	found, err := f.fs.objects.findObject(ctx, s.key)
	if err != nil || found.ETag == "" { // a lock file may have been deleted
		return false, err
	}
	if err := f.fs.followUpload(ctx, s, entry{Entry: tree.FileEntry("", found.Info)}); err != nil {
		return false, err
	}
	s = f.current()
	isUpToDate := f.fs.cfg.hasVersion(s, found.ETag) && s.StoredSize == found.Size
	if isUpToDate {
		return false, nil
	}
	if found.LinkTarget != "" || f.fs.cfg.Readers(s.ID) == PassthroughReaders {
		return false, syscall.ESTALE
	}
	isTruncated := s.local() && !s.isJoinable()
	if isTruncated && found.Size > 0 { // a writer's truncation now applies to that version
		f.update(func(s *state) {
			s.adopt(found.Info)
			s.edit = editRewritten
		})
		return false, nil
	}
	f.switchToStored(s.key, found.Info)
	return s.Size+found.Size > 0, nil
}

// switchToStored replaces the file's content with the version that the origin has under key.
func (f file) switchToStored(key string, stored objstore.Info) {
	f.closeReader()
	f.fs.endClaim(f.node, 0)
	mayAttach := !f.fs.nodes.state(f.fs.nodes.find(key)).local() // as the name's node, it would hide those changes
	f.update(func(s *state) {
		s.adopt(stored)
		s.Size = stored.Size
		s.ModTime = fileTime(stored).UnixNano()
		s.Staging = 0
		s.become(contentStored)
		s.CaughtUp = true
		if mayAttach {
			attach(s)
		}
	})
	f.closeStaged()
	for _, w := range f.writers {
		f.setStake(w, noStake)
	}
}
