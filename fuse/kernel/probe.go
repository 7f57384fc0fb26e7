package kernel

import (
	"cmp"
	"fmt"
	"log/slog"
	"strconv"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Probe returns the kernel features that a read-only mount would have. It creates a FUSE file system without mounting
// it, and reads the INIT request. It requires CAP_SYS_ADMIN.
func Probe() (*Features, error) {
	fs, err := unix.Fsopen("fuse", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("fsopen: %w", err)
	}
	defer unix.Close(fs)
	dev, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open /dev/fuse: %w", err)
	}
	defer unix.Close(dev)
	err = cmp.Or(
		unix.FsconfigSetString(fs, "fd", strconv.Itoa(dev)),
		unix.FsconfigSetString(fs, "rootmode", "40000"),
		unix.FsconfigSetString(fs, "user_id", strconv.Itoa(unix.Getuid())),
		unix.FsconfigSetString(fs, "group_id", strconv.Itoa(unix.Getgid())),
		unix.FsconfigCreate(fs),
	)
	if err != nil {
		return nil, fmt.Errorf("fsconfig: %w", err)
	}
	request := make([]byte, requestBytes)
	n, err := unix.Read(dev, request)
	if err != nil {
		return nil, fmt.Errorf("read /dev/fuse: %w", err)
	}
	proto := newProtocol(gofuse.NewDefaultRawFileSystem(), false, false, slog.New(slog.DiscardHandler))
	reply, err := initReply(proto, request[:n])
	if err != nil {
		return nil, err
	}
	features := new(Features)
	features.set(request[:n], reply)
	return features, nil
}
