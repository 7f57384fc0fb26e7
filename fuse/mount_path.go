package fuse

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// maxLinks is the kernel's limit on the symbolic links in one path.
const maxLinks = 40

// Resolve returns dir as the mount table spells it: absolute, with symbolic links resolved. It does not
// access dir itself, which may be an unresponsive mount and need not exist.
//
// Root may mount and unmount in directories that users control, for example in a Slurm epilog. When run as root,
// Resolve therefore rejects any link that another user could have created. It always rejects a loop of links.
func Resolve(dir string) (string, error) {
	return resolve(dir, func(path, target string) bool { return os.Geteuid() != 0 || isRootsLink(path, target) })
}

// CheckNoStoredLink returns an error if the path to dir follows a symbolic link that is stored inside a Shardwell
// mount. It also rejects a loop of links.
func CheckNoStoredLink(dir string) error {
	_, err := resolve(dir, func(path, _ string) bool { return !mayBeInMount(path) })
	return err
}

// resolve follows the links in dir, and fails at the first that is not trusted.
func resolve(dir string, isTrusted func(path, target string) bool) (string, error) {
	rest, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	resolved := "/"
	for links := 0; rest != ""; {
		var name string
		name, rest, _ = strings.Cut(rest, "/")
		path := filepath.Join(resolved, name)
		target, err := os.Readlink(path)
		switch {
		case err != nil:
			resolved = path
			continue
		case links == maxLinks:
			return "", unix.ELOOP
		case !isTrusted(path, target):
			return "", fmt.Errorf("%s is a symbolic link that another user controls: name the directory itself", path)
		case filepath.IsAbs(target):
			resolved = "/"
		}
		links++
		rest = strings.TrimSuffix(target+"/"+rest, "/")
	}
	return resolved, nil
}

// isRootsLink reports whether path is a link to target that only root can have put there. It checks each
// directory from the top down, so nothing that it has checked can change.
func isRootsLink(path, target string) bool {
	prefix := "/"
	for name := range strings.SplitSeq(path, "/") {
		prefix = filepath.Join(prefix, name)
		var st unix.Stat_t
		if unix.Lstat(prefix, &st) != nil || st.Uid != 0 {
			return false
		}
		othersMayRename := st.Mode&(unix.S_IWGRP|unix.S_IWOTH) != 0 && st.Mode&unix.S_ISVTX == 0
		if prefix != path && othersMayRename {
			return false
		}
	}
	now, err := os.Readlink(path)
	return err == nil && now == target && !mayBeInMount(path)
}

// mayBeInMount reports whether path may be below a Shardwell mount. Any writer of the origin can put a link there,
// which then seems to belong to the owner of the mount.
func mayBeInMount(path string) bool {
	all, err := Mounts()
	isAbove := func(m MountEntry) bool { return m.Ours() && strings.HasPrefix(path, m.Dir+"/") }
	return err != nil || slices.ContainsFunc(all, isAbove)
}

// Canonical returns the result of [Resolve]. If that fails, it returns dir as an absolute path with its links
// unresolved. Such a path matches no entry of the mount table, and cannot be used as a mount point.
func Canonical(dir string) string {
	if resolved, err := Resolve(dir); err == nil {
		return resolved
	}
	if abs, err := filepath.Abs(dir); err == nil {
		return abs
	}
	return dir
}
