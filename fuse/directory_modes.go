package fuse

import (
	"os"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/objstore"
)

// The methods in this file change the owners, modes and ACLs of a directory origin.

// noteMode expires the status of a node whose mode the writable file system has changed.
func (f writableDirectoryFS) noteMode(n writable.Description, mode uint32) {
	st, _ := f.statuses.Get(n.ID)
	st.at = time.Time{}
	if n.IsNew() || f.IsPending(n.Version) {
		st.Mode = mode & 0o777
	}
	f.remember(n.ID, st)
}

// changeAccess carries out a chown, and a chmod if the mount shows real modes. It removes the latter from in. It checks
// the caller of any other chmod, which the writable file system then stores.
func (f writableDirectoryFS) changeAccess(in *gofuse.SetAttrIn, n writable.Description) gofuse.Status {
	h := &in.InHeader
	if !f.SetsOwners {
		return f.ignoreOwner(in, n, f.refresh(f.conn().Context(h), n))
	}
	st, err := f.settledStatus(h, n)
	if err != nil {
		return f.refuse(err, "setattr", n.Key)
	}
	var c objstore.PermissionChange
	if uid, ok := in.GetUID(); ok && (!st.isKnown || uid != st.UID) {
		c = c.Then(objstore.PermissionChange{Fields: objstore.FieldUID, To: objstore.Permissions{UID: uid}})
	}
	if gid, ok := in.GetGID(); ok && (!st.isKnown || gid != st.GID) {
		c = c.Then(objstore.PermissionChange{Fields: objstore.FieldGID, To: objstore.Permissions{GID: gid}})
	}
	mode, hasMode := in.GetMode()
	if hasMode && f.ShowsModes {
		c = c.Then(modeChange(n, mode))
		in.Valid &^= gofuse.FATTR_MODE
	} else if hasMode && n.ID == gofuse.FUSE_ROOT_ID && st.isKnown {
		c = c.Then(rootModeChange(n, st, mode))
	}
	if c.Fields == 0 && !hasMode {
		return gofuse.OK
	}
	return f.change(h, n, st, c)
}

// settledStatus returns the status of a node once the origin has the mount's earlier changes. Until then, the origin
// may have another file under that name.
func (f writableDirectoryFS) settledStatus(h *gofuse.InHeader, n writable.Description) (status, error) {
	ctx := f.conn().Context(h)
	if !n.IsBehind || n.IsNew() || n.IsUnlinked {
		return f.refresh(ctx, n), nil
	}
	if err := f.fs.AwaitOrigin(ctx); err != nil {
		return status{}, err
	}
	n = f.describe(n.ID)
	if f.IsPending(n.Version) { // refresh would keep the last status
		f.remember(n.ID, status{})
	}
	return f.refresh(ctx, n), nil
}

// ignoreOwner lets a chown succeed without effect, which tar and mv need in a Pod that runs as root. They set both IDs
// before they let the group read. The real group must not get what was meant for the other, so ignoreOwner refuses a
// chown that would decide who reads, and withholds the group's permissions from a later chmod.
func (f writableDirectoryFS) ignoreOwner(in *gofuse.SetAttrIn, n writable.Description, st status) gofuse.Status {
	if gid, hasGroup := in.GetGID(); hasGroup {
		shown := f.shownAccess(n, st, access{Gid: f.cfg.GID})
		_, hasUser := in.GetUID()
		st.hasOtherGroup = gid != shown.Gid && (!st.isKnown || gid != st.GID)
		if st.hasOtherGroup && !isPublic(shown.mode, n.IsDir) && (!hasUser || isForGroup(shown.mode, n.IsDir)) {
			return gofuse.EPERM
		}
		f.remember(n.ID, st)
	}
	if want := readingBits(n.IsDir); st.hasOtherGroup && in.Mode&want != want {
		in.Mode &^= 0o070
	}
	return gofuse.OK
}

// modeChange returns the change that a chmod of n makes. A file gets no set-ID or sticky bit.
func modeChange(n writable.Description, mode uint32) objstore.PermissionChange {
	mode &= 0o7777
	if !n.IsDir {
		mode &= 0o777
	}
	return objstore.PermissionChange{Fields: objstore.FieldMode, To: objstore.Permissions{Mode: mode}}
}

// rootModeChange returns the part of a chmod that decides who reads the root of a mount with modes of its own. The
// writable file system stores such modes only below the root.
func rootModeChange(root writable.Description, st status, mode uint32) objstore.PermissionChange {
	const sharedReading = 0o055
	stored := (st.Mode | mode&sharedReading) &^ objstore.WithheldByDir(mode)
	if stored == st.Mode {
		return objstore.PermissionChange{}
	}
	return modeChange(root, stored)
}

// isOwner reports whether a user may change the permissions of a node. Its creator stands in for an owner who is not
// known, and for a daemon that may not give files away.
func isOwner(uid uint32, n writable.Description, st status) bool {
	if st.isKnown && st.UID == uid {
		return true
	}
	isDaemons := st.UID != 0 && int(st.UID) == os.Geteuid()
	return n.Creator != 0 && n.Creator == uid && (!st.isKnown || isDaemons)
}

// change applies c, which may be empty, if the caller may change the permissions of n.
func (f writableDirectoryFS) change(
	h *gofuse.InHeader, n writable.Description, st status, c objstore.PermissionChange,
) gofuse.Status {
	owner := uint32(objstore.AnyOwner)
	if f.ChecksCallers { // the kernel may have checked the mount's owner, or that of an earlier file
		caller, err := callerOf(h)
		if err != nil {
			return f.refuse(err, "setattr", n.Key)
		}
		if !caller.IsPrivileged && !isOwner(caller.UID, n, st) {
			return gofuse.EPERM
		}
		if !caller.IsPrivileged {
			owner = caller.UID
		}
	}
	if c.Fields == 0 {
		return gofuse.OK
	}
	code := f.fs.ChangePermissions(h, n.ID, owner, c)
	if code.Ok() && st.isKnown {
		st.Permissions = c.Apply(st.Permissions)
	}
	st.at = time.Time{}
	f.remember(n.ID, st)
	return code
}

func (f writableDirectoryFS) SetXAttr(
	cancel <-chan struct{}, in *gofuse.SetXAttrIn, attr string, value []byte,
) gofuse.Status {
	if f.servesACL(attr) {
		return f.setACL(&in.InHeader, attr, objstore.ACL(value))
	}
	if attr == writable.DiscardXattr {
		if code := f.checkEntries(&in.InHeader, gofuse.FUSE_ROOT_ID); !code.Ok() {
			return code
		}
	}
	return f.fs.SetXAttr(cancel, in, attr, value)
}

func (f writableDirectoryFS) RemoveXAttr(_ <-chan struct{}, h *gofuse.InHeader, attr string) gofuse.Status {
	if !f.servesACL(attr) {
		return gofuse.ENOTSUP // after ENOSYS, the kernel would send no more
	}
	return f.setACL(h, attr, "")
}

// setACL sets a list, or removes it if acl is empty.
func (f writableDirectoryFS) setACL(h *gofuse.InHeader, attr string, acl objstore.ACL) gofuse.Status {
	n := f.describe(h.NodeId)
	st, err := f.settledStatus(h, n)
	if err != nil {
		return f.refuse(err, "setxattr", n.Key)
	}
	mayHaveList := !st.isKnown || st.HasServerACL || aclOf(st, attr) != ""
	mode, isExtended := acl.Mode()
	var c objstore.PermissionChange
	switch {
	case attr == objstore.DefaultACLXattr && n.IsDir && (acl != "" || mayHaveList):
		c = objstore.PermissionChange{Fields: objstore.FieldDefaultACL, To: objstore.Permissions{DefaultACL: acl}}
	case attr == objstore.DefaultACLXattr:
		return gofuse.OK
	case isExtended:
		c = objstore.PermissionChange{Fields: objstore.FieldACL, To: objstore.Permissions{ACL: acl}}
	case mayHaveList:
		c.Fields = objstore.FieldACL
	}
	if attr == objstore.ACLXattr && acl != "" {
		c = c.Then(modeChange(n, st.Mode&^0o777|mode))
	}
	return f.change(h, n, st, c)
}
