package fuse

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// An entry of any length keeps its owner and has no effect on the others.
func TestMountTableWithLongLine(t *testing.T) {
	const other = "1 1 0:1 / /a\\040b rw - tmpfs none rw\n"
	paths := []string{strings.Repeat(`\040`, 1<<18)}
	for n := 64<<10 - 80; n <= 64<<10; n++ {
		paths = append(paths, strings.Repeat("x", n))
	}
	file := filepath.Join(t.TempDir(), "mountinfo")
	for _, path := range paths {
		for _, fields := range []string{"/ /%s", "/%s /m", "/%s /%[1]s"} {
			line := "2 1 0:2 " + fmt.Sprintf(fields, path) + " rw - fuse " + mountSource("s3://b") + " rw,user_id=7\n"
			if err := os.WriteFile(file, []byte(other+line+other), 0o600); err != nil {
				t.Fatal(err)
			}
			all, err := readMounts(file)
			if err != nil || len(all) != 3 || all[0].Dir != "/a b" || !all[1].MountedBy(7) || all[2] != all[0] {
				t.Fatalf("line of %d bytes: %.40v: %v", len(line), all, err)
			}
		}
	}
}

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
