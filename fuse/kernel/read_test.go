package kernel

import (
	"context"
	"encoding/binary"
	"log/slog"
	"os"
	"testing"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// With any page size, the largest READ that the handshake allows fills one reply.
func TestReadLimitFollowsPageSize(t *testing.T) {
	defer func() { pageBytes = os.Getpagesize() }()
	log := slog.New(slog.DiscardHandler)
	for pageBytes = 4 << 10; pageBytes <= 256<<10; pageBytes *= 2 {
		for _, writable := range []bool{false, true} {
			proto := newProtocol(gofuse.NewDefaultRawFileSystem(), false, writable, log)
			reply, err := initReply(proto, initRequest())
			check(t, err)
			pages := int(binary.NativeEndian.Uint16(reply[initOutMaxPages:]))
			if pages*pageBytes != MaxReplyBytes {
				t.Errorf("writable %v: the limit is %d pages of %d bytes", writable, pages, pageBytes)
			}
		}
	}
}

// ReadData serves an empty file.
func (*stalledFS) ReadData(context.Context, *gofuse.ReadIn, *ReadReply) (int, gofuse.Status) {
	return 0, gofuse.OK
}

func TestOversizedReadFails(t *testing.T) {
	device := serveSocket(t, new(stalledFS), nil)
	for size, want := range map[uint32]unix.Errno{MaxReplyBytes: 0, MaxReplyBytes + 1: unix.EIO, 16 << 20: unix.EIO} {
		in := gofuse.ReadIn{Opcode: opRead, Unique: 2 * uint64(size), Size: size}
		send(t, device, bytesOf(&in))
		if _, errno := receiveReply(t, device); errno != want {
			t.Errorf("a read of %d bytes returned errno %d, want %d", size, errno, want)
		}
	}
}
