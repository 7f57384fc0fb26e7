package dir_test

import (
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"runtime"
	"syscall"
	"testing"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/objstore"
)

// A change of mode never grants what the program has not added, or what the umask forbids at that time.
func TestSetModeGrantsOnlyWhatWasAdded(t *testing.T) {
	w, root := newWriter(t)
	if _, err := w.Put(t.Context(), "f", section("data"), "", objstore.Saved{}); err != nil {
		t.Fatal(err)
	}
	defer syscall.Umask(syscall.Umask(0))
	rng := rand.New(rand.NewPCG(1, 0))
	for range 500 {
		before := 0o600 | rng.Uint32N(0o100)
		from := 0o600 | rng.Uint32N(0o100)
		to := 0o600 | rng.Uint32N(0o100)
		umask := rng.Uint32N(0o100)
		syscall.Umask(int(umask))
		err := errors.Join(os.Chmod(root+"/f", fs.FileMode(before)), w.SetMode(t.Context(), "f", from, to))
		info, statErr := os.Stat(root + "/f")
		if err := errors.Join(err, statErr); err != nil {
			t.Fatal(err)
		}
		after := uint32(info.Mode())
		if after&^before != to&^from&^before&^umask || after&^to&(from|0o044) != 0 {
			t.Errorf("chmod from %o to %o with umask %o turned %o into %o", from, to, umask, before, after)
		}
	}
}

func TestLinkOverAPrivateFileStaysReadable(t *testing.T) {
	w, root := newWriter(t)
	old, oldErr := w.Put(t.Context(), "f", section("data"), "", objstore.Saved{})
	link, err := w.PutLink(t.Context(), "new", "target", "")
	before, statErr := os.Stat(root + "/new")
	if err := errors.Join(oldErr, err, statErr, os.Chmod(root+"/f", 0o600)); err != nil {
		t.Fatal(err)
	}
	_, err = w.Move(t.Context(), link, "f", old.ETag)
	after, statErr := os.Stat(root + "/f")
	if err := errors.Join(err, statErr); err != nil {
		t.Fatal(err)
	}
	if after.Mode() != before.Mode() {
		t.Errorf("the link has mode %v, want %v", after.Mode(), before.Mode())
	}
}

// A file server that squashes root lets the daemon rename another user's file, but not change its mode.
func TestSquashedRootRenamesAnotherUsersFile(t *testing.T) {
	if os.Geteuid() != 0 {
		machinetest.Skip(t, "root")
	}
	w, root := newWriter(t)
	old, oldErr := w.Put(t.Context(), "old", section("data"), "", objstore.Saved{})
	next, err := w.Put(t.Context(), "next", section("data"), "", objstore.Saved{})
	err = errors.Join(oldErr, err, os.Chmod(root+"/old", 0o600), os.Chmod(root+"/next", 0o644), os.Chmod(root, 0o777))
	if err != nil {
		t.Fatal(err)
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	const nobody = 65534
	if err := syscall.Setfsuid(nobody); err != nil {
		t.Fatal(err)
	}
	_, err = w.Move(t.Context(), next, "old", old.ETag)
	if err := errors.Join(err, syscall.Setfsuid(0)); err != nil {
		t.Error(err)
	}
}
