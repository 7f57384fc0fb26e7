package fuse

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/handover"
)

// A placeholder is a FUSE mount without a server. Every access to it fails with ENOTCONN, even for root. It lies under
// a mount that a node has promised, so that no program uses the bare directory while that mount is missing. It outlasts
// the process that made it.

// placeholderPrefix precedes the name of a placeholder's node in the source of the mount.
const placeholderPrefix = "pending-shardwell:"

// IsPlaceholderOf reports whether m is a placeholder of the given node.
func (m MountEntry) IsPlaceholderOf(node string) bool { return m.Source == placeholderPrefix+node }

// Cover creates dir if needed, and mounts a placeholder on it unless a placeholder or a Shardwell mount is there
// already. It needs root. A directory that it creates is closed to other users, which protects it after a reboot.
func Cover(dir, node string) error {
	dir, err := Resolve(dir)
	if err != nil {
		return err
	}
	if m, _, err := MountOn(dir); err != nil || m.Ours() || m.isPlaceholder() {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	if err := CheckMountPoint(dir); err != nil {
		return err
	}
	const options = "rootmode=40000,user_id=0,group_id=0,default_permissions,allow_other"
	fd, err := handover.MountFUSE(dir, placeholderPrefix+node, options, unix.MS_NOSUID|unix.MS_NODEV|unix.MS_RDONLY)
	if err != nil {
		return err
	}
	if err := unix.Close(fd); err != nil {
		return fmt.Errorf("mount %s: %w", dir, err)
	}
	return nil
}

func (m MountEntry) isPlaceholder() bool { return strings.HasPrefix(m.Source, placeholderPrefix) }
