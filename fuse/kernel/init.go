package kernel

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/handover"
)

// Field offsets in struct fuse_init_in and fuse_init_out, including the headers.
const (
	initInFlags     = inHeaderBytes + 12
	initOutFlags    = replyHeaderBytes + 12
	initInFlags2    = inHeaderBytes + 16
	initOutMaxPages = replyHeaderBytes + 28
	initOutFlags2   = replyHeaderBytes + 32
)

// pageBytes is the unit of max_pages. Tests change it.
var pageBytes = os.Getpagesize()

// newProtocol returns the server whose reply to INIT is saved. A daemon refuses to resume a mount if its own reply
// would differ, so a new capability belongs in a call of accept.
func newProtocol(fs gofuse.RawFileSystem, noPassthrough, writable bool, log *slog.Logger) *gofuse.ProtocolServer {
	o := &gofuse.MountOptions{
		Name:                     "shardwell",
		MaxWrite:                 maxWriteBytes,
		MaxBackground:            MaxBackgroundRequests,
		ExplicitDataCacheControl: true, // the content of an inode never changes
		IDMappedMount:            true,
		Logger:                   slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		ExtraCapabilities: gofuse.CAP_READDIRPLUS_AUTO | gofuse.CAP_HAS_EXPIRE_ONLY |
			gofuse.CAP_DIRECT_IO_ALLOW_MMAP,
		PanicHandler: func(p any) gofuse.Status {
			log.Error("FUSE handler panicked", "panic", fmt.Sprint(p))
			return gofuse.EIO
		},
	}
	if noPassthrough {
		o.DisabledCapabilities = gofuse.CAP_PASSTHROUGH
	}
	if writable {
		o.MaxWrite = largeWriteBytes
		o.ExtraCapabilities |= gofuse.CAP_ATOMIC_O_TRUNC // a separate truncation would be stored at once
		o.DisabledCapabilities |= gofuse.CAP_READDIRPLUS | gofuse.CAP_READDIRPLUS_AUTO | gofuse.CAP_DIRECT_IO_ALLOW_MMAP
	}
	return gofuse.NewProtocolServer(fs, o)
}

// serveInit performs the handshake. It saves the reply for later servers before sending it.
func (c *Conn) serveInit(req []byte) bool {
	reply, err := initReply(c.proto, req)
	if err == nil {
		err = c.cfg.State.SaveInit(req, reply)
	}
	if err != nil {
		c.cfg.Logger.Error("FUSE handshake failed", "error", err)
		_ = c.replyStatus(headerOf(req).Unique, syscall.EIO)
		return false
	}
	if c.cfg.Writable {
		accept(req, reply, gofuse.CAP_POSIX_LOCKS|gofuse.CAP_FLOCK_LOCKS)
	} else {
		accept(req, reply, gofuse.CAP_ASYNC_DIO) // see "Direct I/O" in docs/design/mounts.md
	}
	_ = c.reply(reply)
	c.Features.set(req, reply)
	c.cfg.OnInit()
	return true
}

// accept enables those of the capabilities that the kernel offers. The saved reply omits them, so a server can resume
// a mount whether or not the two agree on them.
func accept(req, reply []byte, capabilities uint32) {
	offered := binary.NativeEndian.Uint32(req[initInFlags:]) & capabilities
	binary.NativeEndian.PutUint32(reply[initOutFlags:], binary.NativeEndian.Uint32(reply[initOutFlags:])|offered)
}

// initReply builds the reply to INIT. It patches max_pages because go-fuse ties
// the maximum read size to the maximum write size.
func initReply(proto *gofuse.ProtocolServer, req []byte) ([]byte, error) {
	out := make([]byte, scratchReplyBytes)
	n, status := proto.HandleRequest([][]byte{req}, [][]byte{out})
	if !status.Ok() || n < initOutFlags2+4 || errnoOf(out) != 0 {
		return nil, errors.New("unsupported FUSE protocol version")
	}
	binary.NativeEndian.PutUint16(out[initOutMaxPages:], uint16(MaxReplyBytes/pageBytes))
	return out[:n], nil
}

// replayInit initializes proto from a saved handshake.
func replayInit(proto *gofuse.ProtocolServer, request, reply []byte) error {
	got, err := initReply(proto, request)
	if err != nil {
		return err
	}
	if len(got) != len(reply) || !bytes.Equal(got[replyHeaderBytes:], reply[replyHeaderBytes:]) {
		return errors.New("the mount was created with other options or by an incompatible version")
	}
	return nil
}

// CheckResume returns an error if New would reject the handshake saved in state.
func CheckResume(state *handover.Area, noPassthrough, writable bool) error {
	request, reply := state.Init()
	if request == nil {
		return nil
	}
	proto := newProtocol(gofuse.NewDefaultRawFileSystem(), noPassthrough, writable, slog.New(slog.DiscardHandler))
	return replayInit(proto, request, reply)
}

func (f *Features) set(request, reply []byte) {
	var offered uint64
	if len(request) >= initInFlags2+4 {
		offered = uint64(binary.NativeEndian.Uint32(request[initInFlags2:])) << 32
	}
	accepted := uint64(binary.NativeEndian.Uint32(reply[initOutFlags2:])) << 32
	f.ExpireOnly.Store(offered&gofuse.CAP_HAS_EXPIRE_ONLY != 0)
	f.DirectMmap.Store(accepted&gofuse.CAP_DIRECT_IO_ALLOW_MMAP != 0)
	f.Passthrough.Store(accepted&gofuse.CAP_PASSTHROUGH != 0)
}

const (
	// pollProbeName is a file that go-fuse synthesizes in order to reject POLL.
	pollProbeName = ".go-fuse-epoll-hack"
	pollProbeNode = 1<<64 - 1
	// pollProbeTimeout limits DisablePoll, which closes descriptors and so can
	// block on an unresponsive disk.
	pollProbeTimeout = 3 * time.Second
)

// DisablePoll stops the kernel from sending POLL requests for the mount at dir. It polls a file so that the server
// rejects the request, after which the kernel sends no more. A POLL request can deadlock a Go process that opens a file
// in its own mount, because the runtime assumes that epoll_ctl does not block. DisablePoll returns the errno of the
// open or poll, or an error if the mount does not respond in time.
func DisablePoll(dir string) error {
	done := make(chan error, 1)
	go func() {
		done <- WithoutFiles(func() error {
			fd, err := unix.Open(filepath.Join(dir, pollProbeName), unix.O_RDONLY|unix.O_CLOEXEC, 0)
			if err != nil {
				return err
			}
			defer unix.Close(fd)
			_, err = unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
			return err
		})
	}()
	select {
	case err := <-done:
		return err
	case <-time.After(pollProbeTimeout):
		return fmt.Errorf("timed out after %v", pollProbeTimeout)
	}
}
