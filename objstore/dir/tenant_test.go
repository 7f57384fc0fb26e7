package dir_test

import (
	"errors"
	"os"
	"runtime"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/dir"
)

const ownerID, otherID = 1000, 2000

func tenantWriter(t *testing.T, owner int) (*dir.Writer, string) {
	w, root := newWriter(t)
	err := errors.Join(os.Chown(root, owner, owner), os.Chmod(root, 0o755))
	if err == nil {
		w, err = w.ForTenant()
	}
	if err != nil {
		t.Fatal(err)
	}
	return w, root
}

// kernelAllows reports whether the kernel lets ownerID write and rename name, which is relative to root.
func kernelAllows(root, name string) bool {
	allowed := make(chan bool)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		dir, _ := unix.Open(root, unix.O_PATH, 0)
		defer unix.Close(dir)
		unix.RawSyscall(unix.SYS_SETGROUPS, 0, 0, 0)
		unix.Setfsgid(ownerID)
		unix.Setfsuid(ownerID)
		fd, err := unix.Openat(dir, name, unix.O_WRONLY, 0)
		if err == nil {
			unix.Close(fd)
			err = errors.Join(unix.Renameat(dir, name, dir, name+"~"), unix.Renameat(dir, name+"~", dir, name))
		}
		unix.Setfsuid(0)
		allowed <- err == nil
	}()
	return <-allowed
}

// SEMANTICS T11: A volume whose origin is a directory (`--origin-dir`) writes with at most the permissions of that
// directory's owner, whichever user the Pod runs as.
func TestTenantWritesMatchKernel(t *testing.T) {
	machinetest.Need(t, machinetest.OtherUsers)
	w, root := tenantWriter(t, ownerID)
	store, err := dir.New(root)
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	ctx := t.Context()
	const key = "a/b/f"
	operations := []func(objstore.Info) error{
		func(old objstore.Info) error {
			_, err := w.Put(ctx, key, section("new"), old.ETag, objstore.Saved{})
			return err
		},
		func(old objstore.Info) error { _, err := w.Move(ctx, old, "moved", ""); return err },
		func(old objstore.Info) error { _, err := w.Copy(ctx, old, "moved", ""); return err },
		func(old objstore.Info) error { return w.Delete(ctx, key, old.ETag, objstore.AnyObject) },
		func(old objstore.Info) error {
			own, err := w.Put(ctx, "moved", section("new"), "", objstore.Saved{})
			if err == nil {
				_, err = w.Move(ctx, own, key, old.ETag)
			}
			return err
		},
	}
	rapid.Check(t, func(t *rapid.T) {
		err := errors.Join(os.RemoveAll(root+"/a"), os.RemoveAll(root+"/moved"),
			os.MkdirAll(root+"/a/b", 0o700), os.WriteFile(root+"/"+key, []byte("old"), 0o600))
		for _, name := range []string{"a", "a/b", key} {
			ids := rapid.SampledFrom([]int{ownerID, otherID, 0})
			uid := ids.Draw(t, "uid")
			mode := 0o700 | rapid.SampledFrom([]uint32{0, 0o77, 0o70, 0o07, 0o55, 0o66, 0o33}).Draw(t, "mode")
			if name != key && uid != ownerID && rapid.Bool().Draw(t, "sticky") {
				mode |= unix.S_ISVTX
			}
			err = errors.Join(err, os.Chown(root+"/"+name, uid, ids.Draw(t, "gid")), unix.Chmod(root+"/"+name, mode))
		}
		old, headErr := store.Head(ctx, key)
		err = errors.Join(err, headErr)
		if err != nil {
			t.Fatal(err)
		}
		allowed := kernelAllows(root, key)
		err = operations[rapid.IntRange(0, len(operations)-1).Draw(t, "operation")](old)
		data, _ := os.ReadFile(root + "/" + key)
		if (allowed && err != nil) || (!allowed && (!errors.Is(err, objstore.ErrPermission) || string(data) != "old")) {
			t.Fatalf("the kernel allows it: %t; error = %v, content = %q", allowed, err, data)
		}
	})
}

func TestTenantIsNeverRoot(t *testing.T) {
	machinetest.Need(t, machinetest.OtherUsers)
	w, root := tenantWriter(t, 0)
	err := errors.Join(os.WriteFile(root+"/private", nil, 0o644), w.MakeDir(t.Context(), "d/"))
	created, putErr := w.Put(t.Context(), "d/f", section("first"), "", objstore.Saved{})
	_, replaceErr := w.Put(t.Context(), "d/f", section("second"), created.ETag, objstore.Saved{})
	err = errors.Join(err, putErr, replaceErr)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"d", "d/f"} {
		if info, err := os.Stat(root + "/" + name); err != nil || info.Sys().(*syscall.Stat_t).Uid != 65533 {
			t.Errorf("%s: %+v, %v; want owner 65533", name, info, err)
		}
	}
	if err := w.Delete(t.Context(), "private", "", objstore.AnyObject); !errors.Is(err, objstore.ErrPermission) {
		t.Errorf("deleting root's file: %v", err)
	}
}
