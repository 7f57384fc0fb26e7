package dir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

// serverACLXattr is the access control list that an NFS version 4 server evaluates.
const serverACLXattr = "system.nfs4_acl"

// A getxattr reads an extended attribute of one file, like getxattr(2).
type getxattr func(name string, dest []byte) (int, error)

func xattrsOfPath(file string) getxattr {
	return func(name string, dest []byte) (int, error) { return unix.Getxattr(file, name, dest) }
}

func xattrsOf(f *os.File) getxattr {
	return func(name string, dest []byte) (int, error) { return unix.Fgetxattr(int(f.Fd()), name, dest) }
}

// acl returns a list, or "" if the file has none.
func (get getxattr) acl(name string) (objstore.ACL, error) {
	const usualBytes, maxBytes = 256, 64 << 10 // the latter is XATTR_SIZE_MAX
	value := make([]byte, usualBytes)
	n, err := get(name, value)
	if errors.Is(err, unix.ERANGE) {
		value = make([]byte, maxBytes)
		n, err = get(name, value)
	}
	if errors.Is(err, unix.ENODATA) {
		return "", nil
	}
	return objstore.ACL(value[:max(n, 0)]), err
}

// permissions completes the result of stat(2).
func (get getxattr) permissions(st *unix.Stat_t) (p objstore.Permissions, err error) {
	p = objstore.Permissions{UID: st.Uid, GID: st.Gid, Mode: st.Mode & 0o7777}
	p.ACL, err = get.acl(objstore.ACLXattr)
	if errors.Is(err, unix.ENOTSUP) {
		_, err := get(serverACLXattr, nil)
		p.HasServerACL = !errors.Is(err, unix.ENOTSUP) && !errors.Is(err, unix.ENODATA)
		return p, nil
	}
	if err == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR {
		p.DefaultACL, err = get.acl(objstore.DefaultACLXattr)
	}
	return p, err
}

func permissionsOf(f *os.File) (objstore.Permissions, error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return objstore.Permissions{}, err
	}
	return xattrsOf(f).permissions(&st)
}

// setACL sets or removes a list. Removing one succeeds on a file system that has none.
func setACL(f *os.File, name string, acl objstore.ACL) error {
	if acl != "" {
		return unix.Fsetxattr(int(f.Fd()), name, []byte(acl), 0)
	}
	err := unix.Fremovexattr(int(f.Fd()), name)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOTSUP) {
		return nil
	}
	return err
}

// setOwner sets the IDs that differ from those in from.
func setOwner(f *os.File, from, to objstore.Permissions) error {
	uid, gid := -1, -1
	if to.UID != from.UID {
		uid = int(to.UID)
	}
	if to.GID != from.GID {
		gid = int(to.GID)
	}
	if uid == -1 && gid == -1 {
		return nil
	}
	return unix.Fchown(int(f.Fd()), uid, gid)
}

// setAccess sets the mode and the lists that differ from those in from. A list sets the mode too, so it comes first.
func setAccess(f *os.File, from, to objstore.Permissions) (err error) {
	if to.DefaultACL != from.DefaultACL {
		err = setACL(f, objstore.DefaultACLXattr, to.DefaultACL)
	}
	if err == nil && to.ACL != from.ACL {
		err = setACL(f, objstore.ACLXattr, to.ACL)
	}
	if err == nil && (to.Mode != from.Mode || to.ACL != from.ACL) {
		err = unix.Fchmod(int(f.Fd()), to.Mode)
	}
	return err
}

// SetPermissions implements [objstore.PermissionSetter]. It refuses all changes of a tenant. Unless the process is
// root, it keeps the owner's bits that it needs.
func (w *Writer) SetPermissions(_ context.Context, key string, owner uint32, change objstore.PermissionChange) error {
	if change.Fields == 0 {
		return nil
	}
	return w.withFileOrRoot(key, func(f *os.File) error {
		from, err := permissionsOf(f)
		if err != nil {
			return err
		}
		if w.tenant != nil || (owner != objstore.AnyOwner && owner != from.UID) {
			return fs.ErrPermission
		}
		to := change.Apply(from)
		if change.Sets(objstore.FieldMode) {
			to.Mode |= neededBits(f)
		}
		if err := setOwner(f, from, to); err != nil {
			return err
		}
		if err := setAccess(f, from, to); !errors.Is(err, unix.ENOTSUP) {
			return err
		}
		return fmt.Errorf("%w: %w", objstore.ErrInvalid, unix.ENOTSUP)
	})
}

// withFileOrRoot is like withFile, but opens the store's top directory for the empty key.
func (w *Writer) withFileOrRoot(key string, use func(*os.File) error) error {
	if key != "" {
		return w.withFile(key, func(f *os.File, _ location) error { return use(f) })
	}
	root, err := w.store.root.Open(".")
	if err == nil {
		defer root.Close()
		err = use(root)
	}
	if err != nil {
		return fail(objstore.OpWrite, key, err)
	}
	return nil
}

// neededBits returns the owner's permissions without which this process could not go on using f.
func neededBits(f *os.File) uint32 {
	if os.Geteuid() == 0 {
		return 0
	}
	if info, err := f.Stat(); err == nil && info.IsDir() {
		return 0o700
	}
	return privateMode
}

// giveNewFile gives the permissions to f, which is not visible under its final name yet. If the process may not set the
// owner, f stays its own. If it may not set the group, the members of neither group gain a permission.
func giveNewFile(f *os.File, to objstore.Permissions) error {
	from, err := permissionsOf(f)
	if err != nil || from == to {
		return err
	}
	if from.Mode&0o077 != 0 { // no step may combine the new group with the old mode
		from.Mode &^= 0o077
		if err := unix.Fchmod(int(f.Fd()), from.Mode); err != nil && !errors.Is(err, fs.ErrPermission) {
			return err
		}
	}
	if setOwner(f, from, to) != nil && unix.Fchown(int(f.Fd()), -1, int(to.GID)) != nil {
		mode := to.PlainMode()
		common := mode >> 3 & mode & 0o7
		to.Mode = mode&^0o077 | common<<3 | common
		to.ACL = ""
	}
	if to.ACL != "" {
		from.ACL = "" // the chmod above has changed its mask
	}
	return setAccess(f, from, to)
}

// inherit gives f the owner, group, ACL and the part of the mode within mask of old, which it will replace. It returns
// false if old is not a file.
func inherit(f *os.File, old location, mask uint32) (bool, error) {
	var st unix.Stat_t
	err := unix.Fstatat(old.dir, old.name, &st, unix.AT_SYMLINK_NOFOLLOW)
	if err != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return false, ignoreMissing(err)
	}
	// The process may be unable to open old for reading.
	get := xattrsOfPath(fmt.Sprintf("/proc/self/fd/%d/%s", old.dir, old.name))
	p, err := get.permissions(&st)
	if err != nil {
		return false, ignoreMissing(err)
	}
	p.Mode &= mask & 0o777
	if err := giveNewFile(f, p); err != nil || !p.HasServerACL {
		return true, err
	}
	acl, err := get.acl(serverACLXattr)
	if err != nil {
		return true, err
	}
	return true, setACL(f, serverACLXattr, acl)
}

// setUp gives the new file f the permissions of old, or if there is no such file, those that its program has chosen.
func (w *Writer) setUp(f *os.File, old location, mode uint32, chosen objstore.PermissionChange) error {
	isReplacement, err := inherit(f, old, mode|0o111)
	if err != nil || isReplacement || chosen.Fields == 0 || w.tenant != nil {
		return err
	}
	p, err := permissionsOf(f)
	if err != nil {
		return err
	}
	p = chosen.Apply(p)
	p.Mode = p.Mode&0o777 | neededBits(f)
	return giveNewFile(f, p)
}

// inheritUploaded is like inherit for src, which has the given key, if that is an upload that was made in advance. A
// renamed file keeps its own permissions.
func inheritUploaded(key string, src, old location) error {
	name := path.Base(key)
	if !strings.HasPrefix(name, objstore.TempPrefix) && !strings.HasPrefix(name, objstore.JournalName) {
		return nil
	}
	f, err := src.open(unix.O_RDONLY | unix.O_NONBLOCK)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || hasLinkMark(info) {
		return err
	}
	_, err = inherit(f, old, ^objstore.Withheld(uint32(info.Mode().Perm())))
	return err
}
