package csi

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/config"
)

// host performs mount operations. Its methods return even if a Shardwell mount is unresponsive.
type host interface {
	// table returns the mount table, oldest first.
	table() ([]fuse.MountEntry, error)
	// attach bind-mounts source on top of target, creating the directory if needed. On
	// failure it changes nothing.
	attach(source, target string, noExec, writable bool) error
	// detach unmounts all Shardwell mounts at target, even busy ones, and removes the directory. A
	// missing target is not an error.
	detach(target string) error
	// alive reports whether the mount at dir is still connected.
	alive(dir string) bool
	// abort aborts the mount at dir, which fails its pending calls.
	abort(dir string) error
}

// Limits on mount system calls.
const (
	syscallTimeout  = 5 * time.Second // for calls that normally do not block
	maxBlockedCalls = 32              // concurrent calls, including those that timed out
	maxLayers       = 16              // mounts stacked on one target
)

// kernel implements host with system calls. It does not follow symbolic links below root.
type kernel struct {
	root  string // kubelet directory with symbolic links resolved
	calls chan struct{}
}

func newKernel(kubeletDir string) (*kernel, error) {
	if !filepath.IsAbs(kubeletDir) || filepath.Clean(kubeletDir) != kubeletDir || kubeletDir == "/" {
		return nil, &config.Error{
			What:  fmt.Sprintf("%q is not an absolute path without . and ..", kubeletDir),
			Where: "--kubelet-dir",
		}
	}
	root, err := filepath.EvalSymlinks(kubeletDir)
	if err != nil {
		return nil, &config.Error{
			What:  fmt.Sprintf("directory %s: %v", kubeletDir, unwrapPath(err)),
			Where: "--kubelet-dir",
			Do:    "use the kubelet's --root-dir",
		}
	}
	if !fuse.HasMountSetattr() { // the newest of the calls that attach makes
		return nil, errors.New("the CSI driver needs mount_setattr(2), which this kernel lacks: " +
			"use Linux 5.12 or later")
	}
	return &kernel{root: root, calls: make(chan struct{}, maxBlockedCalls)}, nil
}

func (k *kernel) table() ([]fuse.MountEntry, error) { return fuse.Mounts() }

// targetPath validates target lexically and returns its path in the mount table. named is the
// configured kubelet directory and root is its resolved form.
func targetPath(target, named, root string) (string, error) {
	switch {
	case target == "":
		return "", invalidf("target_path is missing")
	case len(target) > maxPathBytes || strings.ContainsAny(target, "\x00\n\r"):
		return "", invalidf("target_path is longer than %d bytes or contains a control character", maxPathBytes)
	case !filepath.IsAbs(target) || filepath.Clean(target) != target:
		return "", invalidf("target_path %q is not an absolute path without . and ..", target)
	case !strings.HasPrefix(target, named+"/"):
		return "", invalidf("target_path %q is outside the kubelet directory %s: start the driver with --kubelet-dir",
			target, named)
	}
	return root + strings.TrimPrefix(target, named), nil
}

// parent opens the parent directory of target.
func (k *kernel) parent(target string) (fd int, base string, err error) {
	root, err := unix.Open(k.root, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, "", fmt.Errorf("%s: %w", k.root, err)
	}
	defer unix.Close(root)
	rel := strings.TrimPrefix(target, k.root+"/")
	fd, err = unix.Openat2(root, filepath.Dir(rel), &unix.OpenHow{
		Flags:   unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_MAGICLINKS,
	})
	switch {
	case errors.Is(err, unix.ELOOP):
		return -1, "", invalidf("target_path %s contains a symbolic link", target)
	case errors.Is(err, unix.ENOTDIR):
		return -1, "", invalidf("target_path %s: a parent is not a directory", target)
	case err != nil:
		return -1, "", fmt.Errorf("target_path %s: %w", target, err)
	}
	return fd, filepath.Base(rel), nil
}

// attach sets the mount flags before the mount becomes visible.
func (k *kernel) attach(source, target string, noExec, writable bool) (failed error) {
	parent, base, err := k.parent(target)
	if err != nil {
		return err
	}
	defer unix.Close(parent)
	_, covers, err := fuse.FindMount(target)
	if err != nil {
		return err
	}
	if !covers { // do not stat an existing mount, which may be dead
		made, err := makeDir(parent, base, target)
		if err != nil {
			return err
		}
		defer func() {
			if failed != nil && made {
				_ = unix.Unlinkat(parent, base, unix.AT_REMOVEDIR)
			}
		}()
	}
	tree, err := unix.OpenTree(unix.AT_FDCWD, source,
		unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_SYMLINK_NOFOLLOW)
	if err != nil {
		return fmt.Errorf("clone mount %s: %w", source, err)
	}
	defer unix.Close(tree)
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV}
	if !writable {
		attr.Attr_set |= unix.MOUNT_ATTR_RDONLY
	}
	if noExec {
		attr.Attr_set |= unix.MOUNT_ATTR_NOEXEC
	}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &attr); err != nil {
		return fmt.Errorf("set flags on clone of mount %s: %w", source, err)
	}
	if err := unix.MoveMount(tree, "", parent, base, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
		return fmt.Errorf("target_path %s: mount: %w", target, err)
	}
	return nil
}

// makeDir creates a directory if needed and reports whether it did.
func makeDir(parent int, base, target string) (made bool, err error) {
	err = unix.Mkdirat(parent, base, 0o750)
	if err != nil && !errors.Is(err, unix.EEXIST) {
		return false, fmt.Errorf("target_path %s: %w", target, err)
	}
	made = err == nil
	var st unix.Stat_t
	if err := unix.Fstatat(parent, base, &st, unix.AT_SYMLINK_NOFOLLOW|unix.AT_NO_AUTOMOUNT); err != nil {
		return made, fmt.Errorf("target_path %s: %w", target, err)
	}
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		return made, invalidf("target_path %s is not a directory", target)
	}
	return made, nil
}

func (k *kernel) detach(target string) error {
	parent, base, err := k.parent(target)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer unix.Close(parent)
	for range 2 * maxLayers {
		top, ok, err := fuse.FindMount(target)
		if err != nil {
			return err
		}
		if !ok {
			break
		}
		if !top.Ours() {
			return errorf(codes.FailedPrecondition, "target_path %s: a file system of type %s (%s) is mounted there",
				target, top.Type, top.Source)
		}
		// Resolve through the open directory to prevent symbolic link races.
		at := fmt.Sprintf("/proc/self/fd/%d/%s", parent, base)
		if err := k.withTimeout(func() error { return unmount(at) }); err != nil {
			return fmt.Errorf("target_path %s: unmount: %w", target, err)
		}
	}
	switch err := unix.Unlinkat(parent, base, unix.AT_REMOVEDIR); {
	case err == nil, errors.Is(err, unix.ENOENT), errors.Is(err, unix.EROFS) && absent(parent, base):
		return nil
	case errors.Is(err, unix.ENOTDIR):
		return invalidf("target_path %s is not a directory", target)
	default:
		return fmt.Errorf("target_path %s: remove the directory: %w", target, err)
	}
}

// absent reports whether the entry does not exist. On a read-only file system, rmdir returns EROFS
// instead of ENOENT.
func absent(parent int, base string) bool {
	var st unix.Stat_t
	return errors.Is(unix.Fstatat(parent, base, &st, unix.AT_SYMLINK_NOFOLLOW|unix.AT_NO_AUTOMOUNT), unix.ENOENT)
}

// unmount removes the topmost mount, lazily if it is busy.
func unmount(at string) error {
	err := unix.Unmount(at, unix.UMOUNT_NOFOLLOW)
	if errors.Is(err, unix.EBUSY) {
		err = unix.Unmount(at, unix.UMOUNT_NOFOLLOW|unix.MNT_DETACH)
	}
	if errors.Is(err, unix.EINVAL) { // already unmounted
		return nil
	}
	return err
}

// alive treats a timeout as connected, because calls block while the daemon restarts.
func (k *kernel) alive(dir string) bool {
	dead := errors.New("dead")
	err := k.withTimeout(func() error {
		if !fuse.Connected(dir) {
			return dead
		}
		return nil
	})
	return !errors.Is(err, dead)
}

// abort uses MNT_FORCE, which aborts the FUSE connection even if the mount is busy.
func (k *kernel) abort(dir string) error {
	top, ok, err := fuse.FindMount(dir)
	if err != nil {
		return err
	}
	if !ok || !top.Ours() {
		return nil
	}
	return k.withTimeout(func() error {
		_ = unix.Unmount(dir, unix.UMOUNT_NOFOLLOW|unix.MNT_FORCE) // aborts even if it returns EBUSY
		if _, still, err := fuse.FindMount(dir); err != nil || !still {
			return err
		}
		return unmount(dir)
	})
}

// withTimeout runs call and abandons it after syscallTimeout.
func (k *kernel) withTimeout(call func() error) error {
	select {
	case k.calls <- struct{}{}:
	default:
		return fmt.Errorf("%d mount system calls are blocked", maxBlockedCalls)
	}
	ctx, cancel := context.WithTimeout(context.Background(), syscallTimeout)
	defer cancel()
	done := make(chan error, 1)
	go func() {
		defer func() { <-k.calls }()
		done <- call()
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("system call timed out after %v", syscallTimeout)
	}
}

// unwrapPath strips the operation and path from an *os.PathError.
func unwrapPath(err error) error {
	if path, ok := errors.AsType[*os.PathError](err); ok {
		return path.Err
	}
	return err
}
