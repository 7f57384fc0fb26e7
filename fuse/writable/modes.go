package writable

import (
	"context"
	"errors"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/objstore"
)

// shownMode returns the mode that programs see. What is private in a directory origin appears so, because cp and
// editors give that mode to the files that they make from it. A mount that admits other users is exempt: the origin
// does not record which of them has made a file, so the mode would exclude its author.
func (c *core) shownMode(s state) uint32 {
	if c.cfg.AllowOther {
		return s.Mode
	}
	return s.Mode &^ s.withheld
}

// chosenMode returns the [objstore.Saved.Mode] of the file.
func (s state) chosenMode() uint32 {
	if !s.HasMode {
		return objstore.ModeWithout(s.withheld)
	}
	return s.Mode &^ s.withheld
}

// storeMode applies a mode to the stored form of s in a directory origin, which other users can read without a mount.
func (c *core) storeMode(ctx context.Context, s state, mode uint32) error {
	isStored := s.version != "" || (s.isDir() && s.ID != gofuse.FUSE_ROOT_ID)
	if c.cfg.Bucket.IsObjectStore() || !isStored || s.Unlinked || s.isLink() {
		return nil
	}
	shown := c.shownMode(s)
	err := c.origin.modify(func(w objstore.Namespace) error { return w.SetMode(ctx, s.key, shown, mode) })
	hides := shown&^mode&0o044 != 0
	if errors.Is(err, objstore.ErrPermission) && hides {
		return syscall.EPERM
	}
	if errors.Is(err, objstore.ErrPermission) || errors.Is(err, objstore.ErrNotExist) {
		return nil
	}
	return err
}
