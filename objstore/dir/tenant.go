package dir

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

// squashedID is the user and group of tenants in a directory that root owns. It differs from that
// of "nobody", whose files may belong to other programs.
const squashedID = 65533

// A tenant is the user whose permissions a restricted [Writer] has. A nil tenant has those of the process.
type tenant struct {
	uid, gid uint32
	dirOwner uint32 // of the store's root; its directories count as the tenant's
}

// ForTenant returns a writer with restricted permissions for a tenant. The writer acts as the user who owns the store's
// top directory. If that user is root, the writer acts as user 65533 instead, but may still modify directories that
// root owns. The user IDs of the tenant's processes and mounts are ignored, because the tenant can choose them.
//
// To change, rename or remove a file, the user needs write permission for both the file and its directory. The writer
// obeys the sticky bit, but ignores access control lists and supplementary groups. New files and directories belong to
// the user. Refusals match [objstore.ErrPermission].
func (w *Writer) ForTenant() (*Writer, error) {
	root, err := w.store.root.Open(".")
	if err != nil {
		return nil, err
	}
	defer root.Close()
	var st unix.Stat_t
	if err := unix.Fstat(int(root.Fd()), &st); err != nil {
		return nil, fmt.Errorf("origin directory %q: %w", w.store.path, err)
	}
	restricted := *w
	restricted.tenant = newTenant(st.Uid, st.Gid)
	return &restricted, nil
}

// newTenant returns the tenant of a store whose root has the given owner and group.
func newTenant(uid, gid uint32) *tenant {
	t := &tenant{uid: uid, gid: gid, dirOwner: uid}
	if t.uid == 0 {
		t.uid = squashedID
	}
	if t.gid == 0 {
		t.gid = squashedID
	}
	return t
}

// SharesWithTenants reports whether key is an existing file that a writer from [Writer.ForTenant] may replace. It is
// always false unless the process runs as root.
func (w *Writer) SharesWithTenants(key string) bool {
	if _, err := w.store.root.Lstat(key); err != nil || unix.Geteuid() != 0 {
		return false
	}
	restricted, err := w.ForTenant()
	return err != nil || !errors.Is(restricted.CheckPut(key), objstore.ErrPermission)
}

func (t *tenant) owns(st *unix.Stat_t) bool {
	return st.Uid == t.uid || (st.Uid == t.dirOwner && st.Mode&unix.S_IFMT == unix.S_IFDIR)
}

// mayChangeMode reports whether t owns the file. For a nil tenant, the file system decides.
func (t *tenant) mayChangeMode(st *unix.Stat_t) bool { return t == nil || st.Uid == t.uid }

// check returns an error unless t has all the wanted permissions on a file. An owner has them all,
// because it could change the mode.
func (t *tenant) check(st *unix.Stat_t, want uint32) error {
	granted := st.Mode
	if st.Gid == t.gid {
		granted >>= 3
	}
	if t.owns(st) || granted&want == want {
		return nil
	}
	return fmt.Errorf("%w: volumes write as user %d, and the path has an element with owner %d and mode %04o",
		objstore.ErrPermission, t.uid, st.Uid, st.Mode&0o7777)
}

// checkSearch returns an error unless t may look up names in dir.
func (t *tenant) checkSearch(dir int) error {
	if t == nil {
		return nil
	}
	var st unix.Stat_t
	if err := unix.Fstat(dir, &st); err != nil {
		return err
	}
	return t.check(&st, objstore.MaySearch)
}

// checkModify returns an error unless t may create, replace or remove the name at l.
func (t *tenant) checkModify(l location) error {
	if t == nil {
		return nil
	}
	var parent, target unix.Stat_t
	if err := unix.Fstat(l.dir, &parent); err != nil {
		return err
	}
	if err := t.check(&parent, objstore.MayWrite|objstore.MaySearch); err != nil {
		return err
	}
	if err := unix.Fstatat(l.dir, l.name, &target, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return ignoreMissing(err)
	}
	if parent.Mode&unix.S_ISVTX != 0 && !t.owns(&target) {
		return fmt.Errorf("%w: user %d owns it, and the directory is sticky", objstore.ErrPermission, target.Uid)
	}
	return t.check(&target, objstore.MayWrite)
}

// adopt makes t the owner of fd, which was just created in dir.
func (t *tenant) adopt(fd, dir int) error {
	if t == nil {
		return nil
	}
	var parent unix.Stat_t
	if err := unix.Fstat(dir, &parent); err != nil {
		return err
	}
	gid := int(t.gid)
	if parent.Mode&unix.S_ISGID != 0 {
		gid = -1 // inherited
	}
	if err := unix.Fchown(fd, int(t.uid), gid); err != nil {
		return fmt.Errorf("give a new file to user %d: %w", t.uid, err)
	}
	return nil
}

// adoptDir is like adopt for the new directory at l, which it removes on failure.
func (t *tenant) adoptDir(l location) error {
	if t == nil {
		return nil
	}
	f, err := l.open(unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := t.adopt(int(f.Fd()), l.dir); err != nil {
		return errors.Join(err, unix.Unlinkat(l.dir, l.name, unix.AT_REMOVEDIR))
	}
	return nil
}
