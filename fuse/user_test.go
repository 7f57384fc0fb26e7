package fuse

import (
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// reachableDir returns a directory that every user can search.
func reachableDir(t *testing.T) string {
	t.Helper()
	if os.Geteuid() != 0 && os.Getenv("CI") != "true" {
		t.Skip("acting as another user needs root")
	}
	dir, err := os.MkdirTemp("/tmp", "shardwell-user")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	succeed(t, os.Chmod(dir, 0o755))
	return Canonical(dir)
}

func succeed(t *testing.T, errs ...error) {
	t.Helper()
	for _, err := range errs {
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestMountPointOfUser(t *testing.T) {
	dir := reachableDir(t)
	user := &User{UID: 61001, GID: 61001}
	for _, name := range []string{"/open/own", "/closed/own"} {
		succeed(t, os.MkdirAll(dir+name, 0o755), os.Chown(dir+name, int(user.UID), 0))
	}
	succeed(t, os.Chmod(dir+"/closed", 0o750), os.Symlink("open", dir+"/link"), os.Symlink("open/own", dir+"/last"))
	succeed(t, user.CheckMountPoint(dir+"/open/own"))
	for name, want := range map[string]string{
		"/open":           "must own",
		"/link/own":       "not a directory",
		"/last":           "not a directory",
		"/closed/own":     "permission denied",
		"/closed/missing": "permission denied",
	} {
		if err := user.CheckMountPoint(dir + name); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", name, err, want)
		}
	}
}

// The entry stands for one that was read just before its parent directory was replaced by a link.
func TestUnmountFollowsNoLinks(t *testing.T) {
	dir := reachableDir(t)
	victim := dir + "/victim/m"
	succeed(t, os.MkdirAll(victim, 0o755), os.Symlink("victim", dir+"/parent"), unix.Mount("x", victim, "tmpfs", 0, ""))
	defer unix.Unmount(victim, unix.MNT_DETACH)
	err := MountEntry{Dir: dir + "/parent/m"}.Unmount(true)
	if _, mounted := MountOn(victim); err == nil || !mounted {
		t.Errorf("got %v; the other file system is mounted: %t", err, mounted)
	}
}
