package kernel

import (
	"bytes"
	"encoding/binary"
	"syscall"
	"unsafe"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
)

// Opcodes, from linux/fuse.h.
const (
	opLookup      = 1
	opForget      = 2
	opGetattr     = 3
	opOpen        = 14
	opRead        = 15
	opWrite       = 16
	opStatfs      = 17
	opRelease     = 18
	opGetxattr    = 22
	opListxattr   = 23
	opFlush       = 25
	opInit        = 26
	opOpendir     = 27
	opReaddir     = 28
	opReleasedir  = 29
	opSetlkw      = 33
	opInterrupt   = 36
	opDestroy     = 38
	opBatchForget = 42
	opReaddirplus = 44
)

// Bits in the ID of a request.
const (
	uniqueInterrupt = 1       // the kernel sets it to address the request's INTERRUPT
	uniqueResent    = 1 << 63 // Recover sets it, and the kernel never sees it
)

const inHeaderBytes = int(unsafe.Sizeof(gofuse.InHeader{}))

// RequestID returns an ID that stays the same when the request is resent.
func RequestID(h *gofuse.InHeader) uint64 { return h.Unique &^ uniqueResent }

// IsResent reports whether a previous server has received the request, and may have served it.
func IsResent(h *gofuse.InHeader) bool { return h.Unique&uniqueResent != 0 }

func opOf(opcode uint32) Op {
	switch opcode {
	case opLookup:
		return OpLookup
	case opGetattr:
		return OpGetattr
	case opOpen:
		return OpOpen
	case opRead:
		return OpRead
	case opRelease:
		return OpRelease
	case opOpendir:
		return OpOpendir
	case opReaddir:
		return OpReaddir
	case opReaddirplus:
		return OpReaddirplus
	case opStatfs:
		return OpStatfs
	case opGetxattr, opListxattr:
		return OpXattr
	}
	return OpOther
}

// as interprets a request as a wire struct. It panics if the request is too short.
func as[T any](req []byte) *T {
	var v T
	_ = req[unsafe.Sizeof(v)-1]
	return (*T)(unsafe.Pointer(&req[0]))
}

// bytesOf returns the memory of a wire struct.
func bytesOf[T any](v *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(v)), unsafe.Sizeof(*v)) }

func headerOf(req []byte) *gofuse.InHeader { return as[gofuse.InHeader](req) }

// nameOf returns the name in a LOOKUP request.
func nameOf(req []byte) string {
	name, _, _ := bytes.Cut(req[inHeaderBytes:], []byte{0})
	return string(name)
}

// putHeader fills in the header of the complete reply b.
func putHeader(b []byte, errno syscall.Errno, unique uint64) {
	binary.NativeEndian.PutUint32(b[0:], uint32(len(b)))
	binary.NativeEndian.PutUint32(b[4:], uint32(-int32(errno)))
	binary.NativeEndian.PutUint64(b[8:], unique)
}

// errnoOf returns the error number of a reply.
func errnoOf(b []byte) syscall.Errno {
	return syscall.Errno(-int32(binary.NativeEndian.Uint32(b[4:])))
}
