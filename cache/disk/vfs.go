package disk

import (
	"io"
	"io/fs"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// FS is the file system interface used by a [Dir]. Tests replace [OS] to inject faults. Names are
// absolute paths.
type FS interface {
	OpenFile(name string, flag int, perm fs.FileMode) (FSFile, error)
	Mkdir(name string, perm fs.FileMode) error
	Rename(from, to string) error
	Remove(name string) error
	Stat(name string) (FileStat, error)
	Statfs(name string) (Space, error)
}

// FSFile is an open file or directory.
type FSFile interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Truncate(size int64) error
	Stat() (FileStat, error)
	Chmod(mode fs.FileMode) error
	// SetTimes sets the time of the last modification.
	SetTimes(mtime time.Time) error
	// StatAt describes the named entry in this directory.
	StatAt(name string) (FileStat, error)
	// Names returns up to n further names of a directory, and io.EOF at the end.
	Names(n int) ([]string, error)
	// Punch deallocates n bytes at off, which then read as zeros.
	Punch(off, n int64) error
	// OS returns the underlying file, for sendfile and passthrough.
	OS() *os.File
}

// FileStat is a subset of stat(2).
type FileStat struct {
	Size    int64
	Used    int64 // bytes really allocated (st_blocks)
	Inode   uint64
	Mode    fs.FileMode // permission bits
	ModTime int64       // Unix nanoseconds
}

// amount returns the space that a file takes. The zero FileStat stands for an absent file.
func (s FileStat) amount() Amount {
	if s == (FileStat{}) {
		return Amount{}
	}
	return Amount{s.Used, 1}
}

// Space describes the capacity and free space of a file system.
type Space struct {
	TotalBytes, FreeBytes int64 // FreeBytes excludes space reserved for root
	UsedBytes             int64
	Inodes, FreeInodes    int64 // Inodes is 0 where the file system does not count them
	UnitBytes             int64 // the unit of allocation
	InodeBytes            int64 // free space that a new inode takes
}

// dynamicInodeBytes is the size of an inode on XFS, and about that of a file's metadata on Btrfs.
// Unlike ext4, they take it from the free space.
const dynamicInodeBytes = 512

// A Floor is the space to leave free on a file system.
type Floor struct {
	Bytes        int64
	Percent      float64 // of all bytes; the larger of this and Bytes applies
	InodePercent float64 // of all inodes
}

// By default, a kubelet evicts Pods below 15% of free space or 5% of free inodes.
const (
	savePercent      = 16
	saveInodePercent = 6
)

// ForSaves returns the lower floor that applies to files other than cached data, such as unsaved checkpoints. The
// result is half of f, except that a limit of at least 16% of the bytes becomes 16%, and a limit of at least 6% of the
// inodes becomes 6%. These values stay just above the thresholds at which a kubelet evicts Pods.
func (f Floor) ForSaves() Floor {
	lower := Floor{Bytes: f.Bytes / 2, Percent: f.Percent / 2, InodePercent: f.InodePercent / 2}
	if f.Percent >= savePercent {
		lower.Percent = savePercent
	}
	if f.InodePercent >= saveInodePercent {
		lower.InodePercent = saveInodePercent
	}
	return lower
}

// Above returns the free space above a floor. It is negative below the floor.
func (s Space) Above(f Floor) Amount {
	free := Amount{s.FreeBytes - max(f.Bytes, int64(float64(s.TotalBytes)*f.Percent/100)), unlimitedInodes}
	if s.Inodes > 0 {
		free.Inodes = min(s.FreeInodes-int64(float64(s.Inodes)*f.InodePercent/100), unlimitedInodes)
	}
	return free
}

// Allocation returns how the file system allocates space.
func (s Space) Allocation() Allocation {
	return Allocation{UnitBytes: max(s.UnitBytes, NominalAllocation.UnitBytes), FileBytes: nameBytes + s.InodeBytes}
}

// OS is the real file system.
type OS struct{}

type osFile struct{ f *os.File }

// OpenFile implements [FS]. It avoids [os.OpenFile], which takes five more system calls to find out that the
// runtime cannot poll a regular file.
func (OS) OpenFile(name string, flag int, perm fs.FileMode) (FSFile, error) {
	for {
		fd, err := unix.Open(name, flag|unix.O_NOFOLLOW|unix.O_CLOEXEC, uint32(perm))
		if err == nil {
			return osFile{os.NewFile(uintptr(fd), name)}, nil
		}
		if err != unix.EINTR {
			return nil, &fs.PathError{Op: "open", Path: name, Err: err}
		}
	}
}

// Mkdir implements [FS].
func (OS) Mkdir(name string, perm fs.FileMode) error { return os.Mkdir(name, perm) }

// Rename implements [FS].
func (OS) Rename(from, to string) error { return os.Rename(from, to) }

// Remove implements [FS].
func (OS) Remove(name string) error { return unlink(name) }

func unlink(name string) error {
	if err := unix.Unlink(name); err != nil {
		return &fs.PathError{Op: "unlink", Path: name, Err: err}
	}
	return nil
}

// Stat implements [FS].
func (OS) Stat(name string) (FileStat, error) {
	var st unix.Stat_t
	if err := unix.Lstat(name, &st); err != nil {
		return FileStat{}, &fs.PathError{Op: "stat", Path: name, Err: err}
	}
	return statOf(&st), nil
}

// Statfs implements [FS].
func (OS) Statfs(name string) (Space, error) {
	var s unix.Statfs_t
	if err := unix.Statfs(name, &s); err != nil {
		return Space{}, &fs.PathError{Op: "statfs", Path: name, Err: err}
	}
	unit := int64(s.Bsize)
	if s.Frsize > 0 {
		unit = int64(s.Frsize)
	}
	var inodeBytes int64
	if kind := uint32(s.Type); kind == unix.XFS_SUPER_MAGIC || kind == unix.BTRFS_SUPER_MAGIC {
		inodeBytes = dynamicInodeBytes
	}
	return Space{
		UnitBytes:  unit,
		InodeBytes: inodeBytes,
		TotalBytes: int64(s.Blocks) * unit,
		FreeBytes:  int64(s.Bavail) * unit,
		UsedBytes:  int64(s.Blocks-s.Bfree) * unit,
		Inodes:     int64(s.Files),
		FreeInodes: int64(s.Ffree),
	}, nil
}

func (o osFile) ReadAt(p []byte, off int64) (int, error)  { return o.f.ReadAt(p, off) }
func (o osFile) WriteAt(p []byte, off int64) (int, error) { return o.f.WriteAt(p, off) }
func (o osFile) Close() error                             { return o.f.Close() }
func (o osFile) Truncate(size int64) error                { return o.f.Truncate(size) }
func (o osFile) Chmod(mode fs.FileMode) error             { return o.f.Chmod(mode) }
func (o osFile) Names(n int) ([]string, error)            { return o.f.Readdirnames(n) }
func (o osFile) OS() *os.File                             { return o.f }

func (o osFile) Punch(off, n int64) error {
	return o.control("punch hole", func(fd int) error {
		return unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, n)
	})
}

func (o osFile) SetTimes(mtime time.Time) error {
	ts := [2]unix.Timespec{{Nsec: unix.UTIME_OMIT}, unix.NsecToTimespec(mtime.UnixNano())}
	return o.control("utimensat", func(fd int) error {
		_, _, errno := unix.Syscall6(unix.SYS_UTIMENSAT, uintptr(fd), 0, uintptr(unsafe.Pointer(&ts)), 0, 0, 0)
		if errno != 0 {
			return errno
		}
		return nil
	})
}

func (o osFile) Stat() (FileStat, error) {
	var st unix.Stat_t
	err := o.control("fstat", func(fd int) error { return unix.Fstat(fd, &st) })
	return statOf(&st), err
}

func (o osFile) StatAt(name string) (FileStat, error) {
	var st unix.Stat_t
	err := o.control("fstatat", func(fd int) error { return unix.Fstatat(fd, name, &st, unix.AT_SYMLINK_NOFOLLOW) })
	return statOf(&st), err
}

// control runs call on the descriptor without taking it out of the runtime's
// poller, which os.File.Fd would.
func (o osFile) control(op string, call func(fd int) error) error {
	conn, err := o.f.SyscallConn()
	if err != nil {
		return err
	}
	var callErr error
	if err := conn.Control(func(fd uintptr) { callErr = call(int(fd)) }); err != nil {
		return err
	}
	if callErr != nil {
		return &fs.PathError{Op: op, Path: o.f.Name(), Err: callErr}
	}
	return nil
}

func statOf(st *unix.Stat_t) FileStat {
	return FileStat{
		Size:    st.Size,
		Used:    st.Blocks * 512, // the unit of st_blocks, whatever the block size
		Inode:   st.Ino,
		Mode:    fs.FileMode(st.Mode & 0o777),
		ModTime: st.Mtim.Nano(),
	}
}
