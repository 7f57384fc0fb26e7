package fuse

import (
	"errors"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/objstore"
)

// nestMount mounts a tmpfs on dir and writes a file to it. The returned
// function checks that the file is still reachable through dir.
func nestMount(t *testing.T, dir string) (check func()) {
	t.Helper()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	if err := os.WriteFile(dir+"/checkpoint", []byte("saved"), 0o600); err != nil {
		t.Fatal(err)
	}
	return func() {
		t.Helper()
		if b, err := os.ReadFile(dir + "/checkpoint"); string(b) != "saved" {
			t.Fatalf("file in nested mount: %q, %v", b, err)
		}
	}
}

func (m *testMount) invalidate(t *testing.T, prefix string) {
	t.Helper()
	if err := m.Invalidate(t.Context(), prefix); err != nil {
		t.Fatal(err)
	}
}

// SEMANTICS F6: A directory stays usable for as long as it exists in the bucket. For example, a working directory, or
// a file system that is mounted inside the directory, survives `shardwell refresh`, an overwritten object and an
// origin error.
func TestNestedMountSurvivesInvalidate(t *testing.T) {
	for _, kernel := range []string{"current", "old"} {
		t.Run(kernel, func(t *testing.T) {
			o := newOrigin()
			o.put("d/out/", nil)
			m := mount(t, o, nil)
			if kernel == "old" {
				m.conn.Features.ExpireOnly.Store(false)
			}
			check := nestMount(t, m.path("d/out"))
			t.Chdir(m.path("d"))
			for _, prefix := range []string{"", "d", "d/", "d/f", "d/out/", "other/"} {
				o.put("d/f", []byte(prefix))
				m.invalidate(t, prefix)
				check()
				if _, err := unix.Getwd(); err != nil {
					t.Errorf("getcwd after Invalidate(%q): %v", prefix, err)
				}
				if !strings.HasPrefix("d/f", prefix) {
					continue
				}
				if info, err := os.Stat(m.path("d/f")); err != nil || info.Size() != int64(len(prefix)) {
					t.Errorf("stat after Invalidate(%q) = %v, %v", prefix, info, err)
				}
			}
		})
	}
}

func TestNestedMountSurvivesOriginErrors(t *testing.T) {
	for _, mode := range []namespace.Mode{namespace.ModeTTL, namespace.ModeOpen, namespace.ModeImmutable} {
		o := newOrigin()
		o.put("d/out/", nil)
		o.put("d/f", nil)
		m := mount(t, o, func(c *Config) { c.Consistency.Mode = mode })
		check := nestMount(t, m.path("d/out"))
		content(t, m.path("d/f"))
		for _, err := range []error{objstore.ErrPermission, objstore.ErrCredentials, objstore.ErrInvalid, objstore.ErrUnavailable} {
			o.refuse(err)
			m.invalidate(t, "")
			check()
			if _, got := os.ReadFile(m.path("d/f")); !errors.Is(got, toErrno(err)) {
				t.Errorf("mode %d, origin error %q: read error = %v", mode, err, got)
			}
		}
	}
}

// A listing that predates both a directory and a Invalidate must not remove the directory.
func TestNestedMountSurvivesOutdatedResponse(t *testing.T) {
	o := newOrigin()
	o.put("out/", nil)
	m := mount(t, o, nil)
	check := nestMount(t, m.path("out"))
	root := m.fs.(*fileSystem).store.Root()
	q := root.Generation()
	m.invalidate(t, "")
	if err := root.Remove("out", time.Now().Add(-time.Minute), q); err != nil {
		t.Fatal(err)
	}
	check()
}

func TestInvalidateAffectsOnlyPrefix(t *testing.T) {
	o := newOrigin()
	o.put("d/f", nil)
	o.put("d2/f", nil)
	m := mount(t, o, nil)
	content(t, m.path("d/f"))
	content(t, m.path("d2/f"))
	o.delete("d/f")
	m.invalidate(t, "d/f")
	before := o.requests()
	content(t, m.path("d2/f"))
	if n := o.requests() - before; n != 0 {
		t.Errorf("%d origin requests for an unrelated file, want 0", n)
	}
	if _, err := os.Stat(m.path("d")); !errors.Is(err, syscall.ENOENT) {
		t.Errorf("stat of the deleted directory: %v, want ENOENT", err)
	}
}
