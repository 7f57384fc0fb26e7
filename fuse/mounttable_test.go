package fuse

import (
	"errors"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
)

// An unreadable table is not taken for an empty one. The test runs in a child that can open no files.
func TestMountTableUnreadable(t *testing.T) {
	const child = "TEST_WITHOUT_DESCRIPTORS"
	if os.Getenv(child) == "" {
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), child+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}
	dir := t.TempDir()
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := CheckMountPoint(dir); err != nil { // also makes the runtime open its own descriptors
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = unix.Setrlimit(unix.RLIMIT_NOFILE, &limit) }()
	_, _, findErr := FindMount(dir)
	for i, err := range []error{findErr, CheckMountPoint(dir), UnmountDir(dir, false)} {
		if !errors.Is(err, unix.EMFILE) {
			t.Errorf("call %d returned %v, want EMFILE", i, err)
		}
	}
}
