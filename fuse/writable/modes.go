package writable

import (
	"context"
	"errors"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/objstore"
)

// knownMode returns the mode of a node, less what a directory origin withholds.
func (s state) knownMode() uint32 { return s.Mode &^ s.withheld }

// shownMode returns the mode against which the kernel checks calls. On a mount that admits other users, a private mode
// would exclude the file's author, who does not own the node.
func (c *core) shownMode(s state) uint32 {
	if c.cfg.AllowOther {
		return s.Mode
	}
	return s.knownMode()
}

func (s *state) setMode(mode uint32) {
	s.HasMode = true
	s.withheld = 0
	s.Mode = s.Mode&syscall.S_IFMT | mode&0o777
}

// chosenMode returns the [objstore.Saved.Mode] of the file.
func (s state) chosenMode() uint32 {
	if !s.HasMode {
		return objstore.ModeWithout(s.withheld)
	}
	return s.knownMode()
}

// isHiddenBy reports whether a mode keeps the group or the others from reading what they can read now. The files of a
// directory are unreadable without the permission to search it.
func (s state) isHiddenBy(mode uint32) bool {
	reading := uint32(0o044)
	if s.isDir() {
		reading = 0o055
	}
	return s.knownMode()&^mode&reading != 0
}

// storeMode applies a mode to the stored form of s in a directory origin, which other users can read without a mount.
func (c *core) storeMode(ctx context.Context, s state, mode uint32) error {
	isStored := s.version.exists() || (s.isDir() && s.ID != gofuse.FUSE_ROOT_ID)
	if c.cfg.Bucket.IsObjectStore() || !isStored || s.isUnlinked() || s.isLink() {
		return nil
	}
	err := c.origin.modify(func(w objstore.Namespace) error { return w.SetMode(ctx, s.key, s.knownMode(), mode) })
	if errors.Is(err, objstore.ErrPermission) && s.isHiddenBy(mode) {
		return syscall.EPERM
	}
	if errors.Is(err, objstore.ErrPermission) || errors.Is(err, objstore.ErrNotExist) {
		return nil
	}
	return err
}
