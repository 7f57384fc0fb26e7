package fuse

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/fuse/handover"
)

// Root follows a link only if no other user owns it or can replace it or a directory above it.
func TestRootFollowsOnlyItsOwnLinks(t *testing.T) {
	machinetest.Need(t, machinetest.OtherUsers)
	for _, c := range []struct {
		changed  string
		uid      int
		mode     uint32
		followed bool
	}{
		{"a", 0, 0o755, true},
		{"a/b", 0, 0o1777, true},
		{"a/b/link", 1000, 0o755, false},
		{"a/b", 1000, 0o755, false},
		{"a/b", 0, 0o775, false},
		{"a", 1000, 0o755, false},
		{"a", 0, 0o757, false},
	} {
		root := Canonical(t.TempDir())
		at := func(name string) string { return filepath.Join(root, name) }
		err := errors.Join(os.Chmod(root, 0o755), os.MkdirAll(at("a/b"), 0o755), os.MkdirAll(at("victim/mnt"), 0o755),
			os.Symlink("../../victim", at("a/b/link")), os.Symlink(at("a/b/link"), at("chain")),
			os.Lchown(at(c.changed), c.uid, 0), unix.Chmod(at(c.changed), c.mode))
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"a/b/link", "a/b/link/mnt", "chain", "chain/mnt"} {
			want := at(name)
			if c.followed {
				want, _ = filepath.EvalSymlinks(want)
			}
			if got := Canonical(at(name)); got != want {
				t.Errorf("%+v: %s resolves to %s, want %s", c, name, got, want)
			}
			if err := CheckMountPoint(at(name)); (err == nil) != c.followed {
				t.Errorf("%+v: CheckMountPoint(%s) = %v", c, name, err)
			}
			// The link may also appear after those checks.
			fd, err := handover.MountFUSE(at(name), "test", "rootmode=40000,user_id=0,group_id=0", 0)
			if err == nil {
				t.Errorf("mounted through %s: %v", name, errors.Join(unix.Close(fd), unix.Unmount(at(name), unix.MNT_DETACH)))
			}
		}
	}
}
