package dir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/shardwell/shardwell/objstore"
)

// A TenantView decides what tenants may read in an origin directory. They read as the user who also writes for them;
// see [Writer.ForTenant]. The daemon and its cache can read everything, so each access needs a check.
type TenantView struct {
	root string
	user *tenant
}

// ViewForTenant returns the view of the directory with the given [Origin]. It fails if the directory is inaccessible.
func ViewForTenant(origin string) (TenantView, error) {
	root := strings.TrimPrefix(origin, "file://")
	info, err := os.Stat(root)
	if err != nil {
		return TenantView{}, fmt.Errorf("origin directory: %w", err)
	}
	st := info.Sys().(*syscall.Stat_t)
	return TenantView{root, newTenant(st.Uid, st.Gid)}, nil
}

// Allows reports whether tenants may read the file key, or list and enter that directory, provided that they can reach
// it. info describes key.
func (v TenantView) Allows(key string, info fs.FileInfo) bool {
	want := uint32(objstore.MayRead)
	if info.IsDir() {
		want |= objstore.MaySearch
	}
	return info.Mode()&fs.ModeSymlink != 0 || v.grants(filepath.Join(v.root, key), info, want)
}

// grants reports whether tenants have the wanted permissions for the file with the given path and attributes.
func (v TenantView) grants(name string, info fs.FileInfo, want uint32) bool {
	st := info.Sys().(*syscall.Stat_t)
	if st.Uid == v.user.uid || want == 0 {
		return true
	}
	p := objstore.Permissions{UID: st.Uid, GID: st.Gid, Mode: uint32(info.Mode().Perm())}
	var err error
	p.ACL, err = xattrsOfPath(name).acl(objstore.ACLXattr)
	isKnown := err == nil || errors.Is(err, syscall.ENOTSUP) || errors.Is(err, fs.ErrNotExist)
	return isKnown && p.Allows(objstore.User{UID: v.user.uid, GID: v.user.gid}, want)
}

// CheckRead returns nil if tenants may read the file key, or list the directory key. Otherwise the error matches
// [objstore.ErrPermission] or [objstore.ErrNotExist], unless the file system has failed.
func (v TenantView) CheckRead(key string) error {
	if err := v.check(key, objstore.MayRead); err != nil {
		return fail(objstore.OpHead, key, err)
	}
	return nil
}

// CheckVersion is like CheckRead for one version of a file. The error matches [objstore.ErrChanged] if another file has
// taken the name, because its permissions say nothing about that version.
func (v TenantView) CheckVersion(key, etag string) error {
	if err := v.CheckRead(key); err != nil {
		return err
	}
	info, err := os.Stat(filepath.Join(v.root, key))
	if err == nil && !hasInode(etag, info.Sys().(*syscall.Stat_t).Ino) {
		err = objstore.ErrChanged
	}
	if err != nil {
		return fail(objstore.OpHead, key, err)
	}
	return nil
}

// CheckLookup returns nil if tenants may learn whether key exists. Otherwise the error matches
// [objstore.ErrPermission], unless the file system has failed.
func (v TenantView) CheckLookup(key string) error {
	if err := ignoreMissing(v.check(key, 0)); err != nil {
		return fail(objstore.OpHead, key, err)
	}
	return nil
}

// check verifies the path of key, and also the path of its target if it leads through a symbolic link.
func (v TenantView) check(key string, want uint32) error {
	hasLink, err := v.checkPath(key, want)
	if err != nil || !hasLink {
		return err
	}
	key, err = Inspector(v.root).resolve(key)
	if err != nil {
		return err
	}
	_, err = v.checkPath(key, want)
	return err
}

// checkPath verifies that tenants can reach key from the root, and have the wanted permissions for it.
func (v TenantView) checkPath(key string, want uint32) (hasLink bool, _ error) {
	name := v.root
	names := strings.FieldsFunc(key, func(r rune) bool { return r == '/' })
	for i, element := range names {
		name = filepath.Join(name, element)
		info, err := os.Lstat(name)
		if err == nil && info.Mode()&fs.ModeSymlink != 0 {
			hasLink = true
			info, err = os.Stat(name)
		}
		if err != nil {
			return hasLink, err
		}
		needed := want
		if i < len(names)-1 {
			needed = objstore.MaySearch
		}
		if !v.grants(name, info, needed) {
			return hasLink, fmt.Errorf("%w: volumes read as user %d, and the path has an element with mode %04o",
				objstore.ErrPermission, v.user.uid, info.Mode().Perm())
		}
	}
	return hasLink, nil
}
