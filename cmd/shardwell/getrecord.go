package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// get leaves a record on each file that it copies, so that a later get can skip the file. The record is an extended
// attribute with a hash of the object's version and of the file's attributes, followed by a bound on the file's change
// time. Any later write, chmod or rename exceeds that bound. A file without a valid record is copied again.
//
// Times miss two changes: a write through a mapping on tmpfs, and the loss of unflushed data in a crash. The record
// therefore ends with a hash of the boot ID and the content's checksum, which decides on tmpfs and after a reboot.
const (
	recordXattr     = "user.shardwell.get"
	recordHashBytes = 16 // small enough for the inode
	recordBootAt    = recordHashBytes + 8
	recordSumAt     = recordBootAt + 4
	recordBytes     = recordSumAt + 4
	// recordSlack allows for the change that the record itself makes.
	recordSlack = 2 * time.Millisecond
	// recordAttempts bounds the tries to stay within it.
	recordAttempts = 8
)

// bootHash is 0 if the boot ID is unknown.
var bootHash = sync.OnceValue(func() uint32 {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return chunk.Checksum(id)
})

func recordHash(uri string, e objects.Entry, file *unix.Stat_t) []byte {
	text := fmt.Appendf(nil, "%q %q %d %d %d %d", uri, e.Version, e.Size, file.Ino, file.Size, file.Mtim.Nano())
	sum := sha256.Sum256(text)
	return sum[:recordHashBytes]
}

// writeRecord notes that the open file fd holds the version e of uri, which has the given checksum. It does nothing if
// the file system has no extended attributes.
func writeRecord(fd int, uri string, e objects.Entry, checksum uint32) {
	var bound int64
	for range recordAttempts {
		var file unix.Stat_t
		if e.Version == "" || unix.Fstat(fd, &file) != nil || file.Ctim.Nano() <= bound {
			return
		}
		bound = file.Ctim.Nano() + int64(recordSlack)
		record := binary.BigEndian.AppendUint64(recordHash(uri, e, &file), uint64(bound))
		record = binary.BigEndian.AppendUint32(record, bootHash())
		record = binary.BigEndian.AppendUint32(record, checksum)
		if unix.Fsetxattr(fd, recordXattr, record, 0) != nil {
			return
		}
	}
}

// isCopyOf reports whether the file name is an unmodified copy of the version e of uri.
func isCopyOf(root *os.Root, name, uri string, e objects.Entry) bool {
	info, err := root.Lstat(name)
	if e.Version == "" || err != nil || !info.Mode().IsRegular() || info.Size() != e.Size {
		return false
	}
	f, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer f.Close()
	record := make([]byte, recordBytes)
	var file unix.Stat_t
	n, err := unix.Fgetxattr(int(f.Fd()), recordXattr, record)
	if err != nil || n != recordBytes || unix.Fstat(int(f.Fd()), &file) != nil {
		return false
	}
	bound := int64(binary.BigEndian.Uint64(record[recordHashBytes:]))
	if !bytes.Equal(record[:recordHashBytes], recordHash(uri, e, &file)) || file.Ctim.Nano() > bound {
		return false
	}
	boot := binary.BigEndian.Uint32(record[recordBootAt:])
	isThisBoot := boot != 0 && boot == bootHash()
	var fs unix.Statfs_t
	timesShowWrites := unix.Fstatfs(int(f.Fd()), &fs) == nil && fs.Type != unix.TMPFS_MAGIC
	if isThisBoot && timesShowWrites {
		return true
	}
	sum, err := chunk.ChecksumAt(f, 0, file.Size)
	var after unix.Stat_t
	wasStable := unix.Fstat(int(f.Fd()), &after) == nil && after.Ctim == file.Ctim
	if err != nil || !wasStable || sum != binary.BigEndian.Uint32(record[recordSumAt:]) {
		return false
	}
	if !isThisBoot { // so that the next get need not read the file
		writeRecord(int(f.Fd()), uri, e, sum)
	}
	return true
}
