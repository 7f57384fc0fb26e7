package dir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// An Inspector implements [objstore.Inspector] for the directory with the given path.
type Inspector string

var _ objstore.Inspector = Inspector("")

// Inspect returns the inspector of the directory with the given [Origin].
func Inspect(origin string) Inspector { return Inspector(strings.TrimPrefix(origin, "file://")) }

func (in Inspector) path(key string) string { return filepath.Join(string(in), key) }

// checkTag returns [objstore.ErrChanged] if tag describes a file other than st.
func checkTag(st *unix.Stat_t, tag string) error {
	var size, modified int64
	var inode uint64
	if _, err := fmt.Sscanf(tag, etagFormat, &size, &modified, &inode); err != nil {
		return nil
	}
	if fmt.Sprintf(etagFormat, st.Size, st.Mtim.Nano(), st.Ino) != chunk.WithoutTime(tag) {
		return objstore.ErrChanged
	}
	return nil
}

func hasInode(tag string, inode uint64) bool {
	return strings.HasSuffix(chunk.WithoutTime(tag), fmt.Sprintf("-%x", inode))
}

// Status implements [objstore.Inspector].
func (in Inspector) Status(key, version string) (status objstore.FileStatus, err error) {
	name := in.path(key)
	var st unix.Stat_t
	err = unix.Lstat(name, &st)
	if err == nil && st.Mode&unix.S_IFMT == unix.S_IFLNK {
		status.IsLink = true
		_, err = in.resolve(key)
		if err == nil {
			err = unix.Stat(name, &st)
		}
	}
	if err == nil && checkTag(&st, version) != nil {
		status.IsModified = true
		if !hasInode(version, st.Ino) {
			err = objstore.ErrChanged
		}
	}
	status.HasHardLinks = st.Mode&unix.S_IFMT == unix.S_IFREG && st.Nlink > 1
	if err == nil {
		status.Permissions, err = xattrsOfPath(name).permissions(&st)
	}
	if err != nil {
		return status, fail(objstore.OpHead, key, err)
	}
	return status, nil
}

var errOutside = fmt.Errorf("%w: a link leaves the origin directory", objstore.ErrPermission)

// resolve returns the key without links to which key leads, or "." for the root.
func (in Inspector) resolve(key string) (string, error) {
	root, err := filepath.EvalSymlinks(string(in))
	if err != nil {
		return "", err
	}
	target, err := filepath.EvalSymlinks(filepath.Join(root, key))
	if err != nil {
		return "", err
	}
	key, err = filepath.Rel(root, target)
	if err != nil || !filepath.IsLocal(key) {
		return "", errOutside
	}
	return key, nil
}

// IsReachableByAll implements [objstore.Inspector].
func (in Inspector) IsReachableByAll(dir string) bool {
	name := in.path(dir)
	target, err := filepath.EvalSymlinks(name)
	return err == nil && isSearchableByAll(name) && (target == name || isSearchableByAll(target))
}

func isSearchableByAll(dir string) bool {
	for ; ; dir = filepath.Dir(dir) {
		var st unix.Stat_t
		if unix.Stat(dir, &st) != nil {
			return false
		}
		p, err := xattrsOfPath(dir).permissions(&st)
		if err != nil || !p.AllowsAll(objstore.MaySearch) {
			return false
		}
		if dir == "/" {
			return true
		}
	}
}

// CheckAccess implements [objstore.Inspector]. The file system decides, so every kind of ACL applies. A process that
// cannot act as u allows only what every user may do.
func (in Inspector) CheckAccess(u objstore.User, key, version string, want uint32) error {
	err := asUser(u, func() error {
		fd, err := unix.Open(in.path(key), unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		var st unix.Stat_t
		if err := unix.Fstat(fd, &st); err != nil {
			return err
		}
		if err := unix.Faccessat2(fd, "", want, unix.AT_EACCESS|unix.AT_EMPTY_PATH); err != nil {
			return err
		}
		return checkTag(&st, version)
	})
	if errors.Is(err, errCannotActAsUser) {
		err = in.checkAccessOfAll(key, version, want)
	}
	if err != nil {
		return fail(objstore.OpHead, key, fmt.Errorf("as user %d: %w", u.UID, err))
	}
	return nil
}

func (in Inspector) checkAccessOfAll(key, version string, want uint32) error {
	status, err := in.Status(key, version)
	if err != nil {
		return err
	}
	if status.IsModified {
		return objstore.ErrChanged
	}
	target, err := in.resolve(key)
	if err != nil {
		return err
	}
	isReachable := in.IsReachableByAll(path.Dir(path.Clean(key))) && in.IsReachableByAll(path.Dir(target))
	if !isReachable || !status.AllowsAll(want) {
		return errCannotActAsUser
	}
	return nil
}

// HasOtherNames implements [objstore.Inspector].
func (in Inspector) HasOtherNames(prefix, key string) bool {
	file, err := os.Lstat(in.path(key))
	if err != nil || !file.Mode().IsRegular() {
		return false
	}
	others := uint64(file.Sys().(*syscall.Stat_t).Nlink) - 1 //nolint:unconvert // it has 32 bits on arm64
	if others == 0 {
		return false
	}
	var own uint64
	top := in.path(prefix)
	_ = fs.WalkDir(os.DirFS(top), ".", func(name string, e fs.DirEntry, err error) error {
		switch {
		case err != nil || name == ".":
		case strings.HasPrefix(name, ownPrefix):
			if info, err := e.Info(); err == nil && os.SameFile(info, file) && prefix+name != key {
				own++
			}
		case e.IsDir():
			return fs.SkipDir
		}
		return nil
	})
	return others > own
}

// ownPrefix starts the names under which Shardwell keeps backups and uploads at the root of a mount.
const ownPrefix = ".shardwell-"
