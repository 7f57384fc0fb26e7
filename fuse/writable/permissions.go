package writable

import (
	"context"
	"errors"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/objstore"
)

// The methods in this file let a mount of a directory origin work with the real permissions and links there.

// A Description says what a node corresponds to at the origin. Its ID is 0 if there is no such node.
type Description struct {
	ID      uint64
	Key     string // of a directory, it is empty or ends in a slash
	Version string // empty for a directory, and for a file that has never been stored
	Target  string // of a symbolic link

	IsDir      bool
	IsLocal    bool // it has changes that are not stored
	IsUnlinked bool
	IsBehind   bool // the mount's changes reach the origin after their calls have returned

	Mode       uint32 // the permissions that the mount knows
	HasOwnMode bool   // a program has chosen Mode through this mount
	Creator    uint32 // the user who has made the node, or 0
}

// IsNew reports whether the origin does not know of the file yet.
func (d Description) IsNew() bool { return !d.IsDir && d.Version == "" }

// Describe describes the node with the given ID. It does not block.
func (f *FS) Describe(id uint64) Description { return f.describe(f.nodes.state(f.nodes.get(id))) }

// DescribeName describes the node that a name has had since its last lookup. It does not block.
func (f *FS) DescribeName(parent uint64, name string) Description {
	return f.describe(f.nodes.state(f.nodes.find(f.keyOf(parent, name))))
}

func (c *core) describe(s state) Description {
	d := Description{
		ID: s.ID, Key: s.key, Version: s.info().ETag, Target: s.linkTarget,
		IsDir: s.isDir(), IsLocal: s.local(), IsUnlinked: s.isUnlinked(), IsBehind: c.cfg.writeBehind() != Immediate,
		Mode: s.knownMode() & 0o777, HasOwnMode: s.HasMode, Creator: s.Creator,
	}
	if d.IsDir && d.Key != "" && d.Key[len(d.Key)-1] != '/' {
		d.Key += "/"
	}
	if d.Version != "" {
		d.Version = c.cfg.writeBehind().Resolve(d.Version)
	}
	return d
}

// A savedChange is an [objstore.PermissionChange] without lists, which has a fixed size.
type savedChange struct {
	Fields         objstore.PermissionFields
	UID, GID, Mode uint32
}

func savedChangeOf(c objstore.PermissionChange) savedChange {
	return savedChange{c.Fields, c.To.UID, c.To.GID, c.To.Mode}
}

func (s savedChange) change() objstore.PermissionChange {
	return objstore.PermissionChange{Fields: s.Fields, To: objstore.Permissions{UID: s.UID, GID: s.GID, Mode: s.Mode}}
}

// ChangePermissions changes a file or directory, which must belong to owner at the origin; see
// [objstore.PermissionSetter]. A new file gets the change when it is stored, except that an ACL makes the mount store
// it now.
func (f *FS) ChangePermissions(h *gofuse.InHeader, id uint64, owner uint32, c objstore.PermissionChange) gofuse.Status {
	defer f.lockNode(id)()
	ctx, cancel := f.cfg.WithCaller(f.ctx, h)
	defer cancel()
	return f.withFile(h, id, "setattr", func(file file) error {
		err := file.settle(ctx)
		if err == nil && c.To.ACL != "" && f.describe(file.current()).IsNew() {
			err = file.commit(ctx)
		}
		if d := f.describe(file.current()); err == nil && !d.IsNew() && !d.IsUnlinked {
			err = f.setPermissions(ctx, d.Key, owner, c)
		}
		if err != nil {
			return err
		}
		if file.staged != nil && c.To.ACL == "" {
			chosen := file.staged.Saved.Chosen.Then(c)
			file.staged.Saved.Chosen = chosen
			file.update(func(s *state) { s.Chosen = savedChangeOf(chosen) })
		}
		if c.Sets(objstore.FieldMode) {
			file.update(func(s *state) { s.setMode(c.To.Mode) })
		}
		return nil
	})
}

func (c *core) setPermissions(ctx context.Context, key string, owner uint32, change objstore.PermissionChange) error {
	err := c.origin.modify(func(w objstore.Namespace) error {
		setter, ok := w.(objstore.PermissionSetter)
		if !ok {
			return syscall.ENOTSUP
		}
		return setter.SetPermissions(ctx, key, owner, change)
	})
	switch {
	case errors.Is(err, objstore.ErrPermission):
		return syscall.EPERM
	case errors.Is(err, objstore.ErrNotExist):
		return syscall.ESTALE
	case errors.Is(err, syscall.ENOTSUP):
		return syscall.ENOTSUP
	}
	return err
}

// AwaitOrigin waits until the origin has the changes that the mount has acknowledged.
func (f *FS) AwaitOrigin(ctx context.Context) error {
	return f.setPermissions(ctx, "", objstore.AnyOwner, objstore.PermissionChange{})
}

// StoreLink replaces a real link at the origin with a stored one, which a journal can rename and delete.
func (f *FS) StoreLink(ctx context.Context, link Description) error {
	w, err := f.cfg.Backend.Origin()
	if err == nil {
		_, err = w.PutLink(ctx, link.Key, link.Target, link.Version)
	}
	return err
}
