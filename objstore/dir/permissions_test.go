package dir_test

import (
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/dir"
)

// protect gives a file a random owner, group and mode, and often an ACL.
func protect(t *testing.T, rng *rand.Rand, name string) {
	id := func() uint32 { return 1000 + rng.Uint32N(3) }
	must(t, os.Chown(name, int(id()), int(id())))
	acl := binary.LittleEndian.AppendUint32(nil, 2)
	tags := [][]uint16{{1, 4, 32}, {1, 2, 4, 16, 32}, {1, 2, 4, 8, 16, 32}}[rng.IntN(3)]
	for _, tag := range tags {
		acl = binary.LittleEndian.AppendUint16(acl, tag)
		acl = binary.LittleEndian.AppendUint16(acl, uint16(rng.IntN(8)))
		acl = binary.LittleEndian.AppendUint32(acl, id())
	}
	if err := unix.Setxattr(name, objstore.ACLXattr, acl, 0); err != nil {
		machinetest.Skip(t, "a file system with ACLs")
	}
}

// The kernel is the oracle for Allows. PlainMode and AllowsAll never grant more than it does.
func TestPermissionsMatchKernel(t *testing.T) {
	machinetest.Need(t, machinetest.OtherUsers)
	root := t.TempDir()
	must(t, errors.Join(os.Chmod(filepath.Dir(root), 0o755), os.WriteFile(root+"/f", nil, 0o600)))
	in := dir.Inspector(root)
	rng := rand.New(rand.NewPCG(1, 0))
	for range 1000 {
		protect(t, rng, root+"/f")
		status, err := in.Status("f", "")
		must(t, err)
		u := objstore.User{UID: 1000 + rng.Uint32N(4), GID: 1000 + rng.Uint32N(4), Groups: []uint32{1000 + rng.Uint32N(6)}}
		want := []uint32{objstore.MayRead, objstore.MayWrite, objstore.MayRead | objstore.MayWrite}[rng.IntN(3)]
		err = in.CheckAccess(u, "f", "", want)
		plain := objstore.Permissions{UID: status.UID, GID: status.GID, Mode: status.PlainMode()}
		isWider := err != nil && (plain.Allows(u, want) || status.AllowsAll(want))
		if status.Allows(u, want) != (err == nil) || isWider {
			t.Fatalf("%+v wants %o of %#v: the kernel says %v", u, want, status, err)
		}
	}
}

func TestReplacementKeepsOwnerModeAndACL(t *testing.T) {
	machinetest.Need(t, machinetest.OtherUsers)
	w, root := newWriter(t)
	in := dir.Inspector(root)
	ctx := t.Context()
	info, err := w.Put(ctx, "f", section("data"), "", objstore.Saved{})
	must(t, err)
	rng := rand.New(rand.NewPCG(2, 0))
	for i := range 20 {
		upload, err := w.Put(ctx, objstore.TempPrefix+"early", section("data"), "", objstore.Saved{})
		must(t, err)
		protect(t, rng, root+"/f")
		before, err := in.Status("f", "")
		must(t, err)
		if i%2 == 0 {
			info, err = w.Complete(ctx, "f", upload.Key, info.ETag)
		} else {
			must(t, w.Abort(ctx, "f", upload.Key))
			info, err = w.Put(ctx, "f", section("data"), info.ETag, objstore.Saved{})
		}
		must(t, err)
		if after, err := in.Status("f", ""); err != nil || after != before {
			t.Fatalf("%#v became %#v, %v", before, after, err)
		}
	}
}

func TestOpenTimeWithoutExtendedAttributes(t *testing.T) {
	root := t.TempDir()
	if err := unix.Mount("none", root, "ramfs", 0, ""); err != nil {
		machinetest.Skip(t, "the permission to mount ramfs")
	}
	t.Cleanup(func() { _ = unix.Unmount(root, unix.MNT_DETACH) })
	s := open(t, root)
	w := s.Writer(new(objstore.WriteStats))
	for key, opened := range map[string]time.Time{"marked": time.Now().Add(-time.Minute), "plain": {}} {
		info, err := w.Put(t.Context(), key, section("data"), "", objstore.Saved{Opened: opened})
		must(t, err)
		_, err = read(s, info)
		must(t, err)
		if got, err := w.OpenedAt(t.Context(), key); err != nil || got.Sub(opened).Abs() > time.Millisecond {
			t.Errorf("%s was opened at %v, %v; want %v", key, got, err, opened)
		}
	}
}
