// Package machinetest finds out what the machine lets a test do, and skips the tests that it cannot run.
//
// It tries each operation, because the user ID says little: root in a container usually cannot mount, and an ordinary
// user with fusermount3 can. The attempts use none of Shardwell's code, so a bug there cannot cause a skip.
package machinetest

import (
	"os"
	"os/exec"
	"sync"
	"testing"
)

// A Capability is something that only some machines allow.
type Capability struct {
	needs string // what provides it; completes "the test needs"
	try   func() error
}

var (
	// Mount is the right to call mount(2).
	Mount = newCapability("root with CAP_SYS_ADMIN", tryMount)
	// FUSE is the right to mount a FUSE file system with mount(2), as the keeper and the CSI driver do.
	FUSE = newCapability("/dev/fuse and root with CAP_SYS_ADMIN", tryFUSE)
	// UserFUSE is like FUSE, but also accepts a mount by fusermount3.
	UserFUSE = newCapability("/dev/fuse, and the fuse3 package or root with CAP_SYS_ADMIN", tryUserFUSE)
	// Readahead is the right to set the kernel's readahead size for a mount.
	Readahead = newCapability("root and a writable /sys", tryReadahead)
	// BackingFiles means that temporary files can back FUSE passthrough, if the kernel has it.
	BackingFiles = newCapability("TMPDIR outside overlayfs, such as a container's volume", tryBackingFiles)
	// LoopDevice is the ability to create and mount an ext4 image.
	LoopDevice = newCapability("root, loop devices and mkfs.ext4", tryLoopDevice)
	// OtherUsers is the right to act as other users, to give them files and to use their files.
	OtherUsers = newCapability("root, to act as other users", tryOtherUsers)
	// NetworkNamespace is the right to create and configure a network namespace.
	NetworkNamespace = newCapability("iproute2, and root with CAP_SYS_ADMIN and CAP_NET_ADMIN", tryNetworkNamespace)
)

// newCapability returns a capability that is tried at most once, in an empty directory.
func newCapability(needs string, try func(dir string) error) Capability {
	return Capability{needs, sync.OnceValue(func() error {
		dir, err := os.MkdirTemp("", "shardwell-probe-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		return try(dir)
	})}
}

// Program is the presence of a program in PATH.
func Program(name string) Capability {
	return Capability{"the program " + name, func() error {
		_, err := exec.LookPath(name)
		return err
	}}
}

// Try returns an error if the machine lacks the capability.
func (c Capability) Try() error { return c.try() }

// Need calls [Skip] unless the machine has all the capabilities.
func Need(t testing.TB, capabilities ...Capability) {
	t.Helper()
	for _, c := range capabilities {
		if err := c.Try(); err != nil {
			t.Log(err)
			Skip(t, c.needs)
		}
	}
}

// Skip skips a test that needs something, such as "Linux 6.9", or fails it if [SkipsFail]. The summary of `make test`
// counts the tests by what they need.
func Skip(t testing.TB, needs string) {
	t.Helper()
	if SkipsFail() {
		t.Fatalf("%s is set, but the test needs %s", noSkips, needs)
	}
	t.Skip("the test needs " + needs)
}

// noSkips does not start with SHARDWELL_, because the daemons that tests start take such variables for options.
const noSkips = "NO_SHARDWELL_SKIPS"

// SkipsFail reports whether the machine is meant to run every test, as in .ci/run.
func SkipsFail() bool { return os.Getenv(noSkips) != "" }
