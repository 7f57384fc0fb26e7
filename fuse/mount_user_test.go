package fuse

import (
	"os"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
)

// reachableDir returns a directory that every user can search.
func reachableDir(t *testing.T) string {
	t.Helper()
	machinetest.Need(t, machinetest.OtherUsers)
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
	machinetest.Need(t, machinetest.Mount)
	victim := dir + "/victim/m"
	succeed(t, os.MkdirAll(victim, 0o755), os.Symlink("victim", dir+"/parent"), unix.Mount("x", victim, "tmpfs", 0, ""))
	defer unix.Unmount(victim, unix.MNT_DETACH)
	err := MountEntry{Dir: dir + "/parent/m"}.Unmount(true)
	if _, mounted, _ := MountOn(victim); err == nil || !mounted {
		t.Errorf("got %v; the other file system is mounted: %t", err, mounted)
	}
}

// mountIn mounts a file system on parent/m and returns its entry.
func mountIn(t *testing.T, parent string) MountEntry {
	t.Helper()
	machinetest.Need(t, machinetest.Mount)
	dir := parent + "/m"
	succeed(t, os.MkdirAll(dir, 0o755), unix.Mount("x", dir, "tmpfs", 0, ""))
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	m, _, _ := MountOn(dir)
	return m
}

func TestUnmountForUserNoticesExchangedParents(t *testing.T) {
	dir := reachableDir(t)
	own := mountIn(t, dir+"/own")
	own.User = &User{UID: 61001, GID: 61001}
	mountIn(t, dir+"/victim")
	succeed(t, unix.Renameat2(unix.AT_FDCWD, dir+"/own", unix.AT_FDCWD, dir+"/victim", unix.RENAME_EXCHANGE))
	err := own.Unmount(true)
	if _, mounted, _ := MountOn(own.Dir); err == nil || !mounted {
		t.Errorf("got %v; the other file system is mounted: %t", err, mounted)
	}
}

// Root without the capabilities that override file permissions stands for root on NFS with root_squash.
func TestUnmountWhereOnlyTheUserHasAccess(t *testing.T) {
	project := reachableDir(t) + "/project"
	m := mountIn(t, project)
	m.User = &User{UID: 61001, GID: 61001, Groups: []int{61000}}
	succeed(t, os.Chown(project, 61002, 61000), os.Chmod(project, 0o770))
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
		capabilities := [2]unix.CapUserData{{Effective: 1 << unix.CAP_SYS_ADMIN, Permitted: 1 << unix.CAP_SYS_ADMIN}}
		err := unix.Capset(&header, &capabilities[0])
		if err == nil {
			err = m.Unmount(false)
		}
		done <- err
	}()
	succeed(t, <-done)
	if _, mounted, _ := MountOn(m.Dir); mounted {
		t.Error("the mount remains")
	}
}
