package staging

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

// writebackBytes is how much a file accepts before it starts writing to the disk. The disk then
// works while the application writes, and the final sync has at most twice this much left.
const writebackBytes = 8 << 20

// An Observer follows the changes to a [File].
type Observer interface {
	// Changing is called before the bytes [off, end) are written or cut off.
	Changing(off, end int64)
	// Wrote is called after the bytes [off, end) were written to a file that now has the given size.
	Wrote(off, end, size int64)
	// Close is called before the file is closed. detached is true if the file is being handed over to the next process.
	// That process is waiting, so Close should then return quickly.
	Close(detached bool)
}

// A File is a staging file. Only ReadAt may be called concurrently with other methods.
type File struct {
	Observer Observer // may be nil
	// LazyChecksums turns off the computation of checksums during writes. They are computed on demand instead, by
	// reading the file. Set it for a file whose checksums are rarely needed.
	LazyChecksums bool
	// IsLog marks a log file. Such a file will probably be stored again with more data, so other nodes should not cache
	// the current version.
	IsLog bool
	// IsInTransit marks a file that is about to be renamed. Its present name is not worth caching.
	IsInTransit bool
	// Saved goes to the origin with the content.
	Saved objstore.Saved

	replacing sync.RWMutex // excludes ReadAt while a copy replaces file

	area   *Area
	disk   Disk
	tenant string
	file   *os.File
	space  *space // of file; nil after Close
	sums   *checksums
	id     ID // set by Persist and Reopen
	size   int64
	dirty  int64       // bytes written since the last writeback
	frozen atomic.Bool // others may have file under another name, so changes require a copy

	retry   bool  // see IsRetry
	syncErr error // kept, because the kernel reports a failed writeback only once
}

// Create returns an empty file whose size is charged to tenant. The error matches EDQUOT if the
// tenant's share is used up, and ENOSPC if the disk is. An Area without a directory always fails.
func (a *Area) Create(tenant string) (*File, error) {
	if a.Dir == "" {
		return nil, errors.New("this node has no disk for files being written: set --staging-dir or --cache-dir")
	}
	for disks := a.usableDisks(); ; {
		disk := a.pickDisk(disks)
		file, s, err := a.createOn(disk, tenant)
		if err == nil {
			return &File{area: a, disk: disk, tenant: tenant, file: file, space: s, sums: new(checksums)}, nil
		}
		a.countOpen(disk, -1)
		// Only the cache's own calls mark a disk as failed, and a node that just saves makes none.
		hasFailed := errors.Is(err, unix.EROFS) || errors.Is(err, unix.EIO)
		if !hasFailed || len(disks) == 1 {
			return nil, err
		}
		disks = slices.DeleteFunc(disks, func(d Disk) bool { return d == disk })
	}
}

// createOn returns an empty file without a name, and its charge.
func (a *Area) createOn(disk Disk, tenant string) (*os.File, *space, error) {
	s := a.newSpace(disk, tenant)
	// Do not wait for space here; the first change does that. Callers of Create may hold a lock that other tenants
	// need, and restoring a file must not depend on eviction.
	if err := s.explain(s.files.ChargeShare(0, 1)); err != nil {
		s.release()
		return nil, nil, fmt.Errorf("create staging file: %w", err)
	}
	file, err := os.OpenFile(disk.Dir, os.O_RDWR|unix.O_TMPFILE, 0o600)
	if err != nil {
		s.release()
		return nil, nil, fmt.Errorf("create staging file: %w", err)
	}
	return file, s, nil
}

// Size returns the size in bytes.
func (f *File) Size() int64 { return f.size }

// prepare reserves space for a change that writes n bytes and results in the given size.
func (f *File) prepare(ctx context.Context, size, n int64) error {
	if f.space == nil {
		return os.ErrClosed
	}
	if !f.frozen.Load() {
		return f.reserve(ctx, f.space, size, n)
	}
	err := f.replaceWithCopy(ctx, size, n, concurrently)
	if f.frozen.Load() && (errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.ENOSPC)) {
		// Concurrent copies may have taken the space. They free it when they finish, so retry alone.
		return f.replaceWithCopy(ctx, size, n, alone)
	}
	return err
}

// replaceWithCopy is prepare for a frozen file. If there is no space, the file stays frozen.
func (f *File) replaceWithCopy(ctx context.Context, size, n int64, mode copyMode) error {
	copies := f.area.copiesOf(f.tenant)
	if err := copies.Acquire(ctx, int64(mode)); err != nil {
		return err
	}
	defer copies.Release(int64(mode))
	retained := min(f.size, size)
	clone, s, err := f.area.createOn(f.disk, f.tenant)
	if err != nil {
		return err
	}
	if err := f.reserve(ctx, s, size, min(size, retained+n)); err != nil {
		s.release()
		_ = clone.Close() // it is empty
		return err
	}
	f.replacing.Lock()
	defer f.replacing.Unlock()
	old := f.file
	defer f.space.release()
	defer old.Close()
	f.file = clone
	f.space = s
	f.sums = f.sums.clone()
	f.frozen.Store(false)
	_, err = old.Seek(0, io.SeekStart)
	if err == nil {
		_, err = io.CopyN(f.file, old, retained) // shares extents on XFS and Btrfs
	}
	if err == nil {
		err = f.moveID()
	}
	f.syncErr = errors.Join(f.syncErr, err) // a partial copy must never be stored
	return err
}

// reserve sets the size of f if the quota allows that and s can be resized for a write of n bytes.
func (f *File) reserve(ctx context.Context, s *space, size, n int64) error {
	err := f.area.reserve(ctx, f.tenant, size-f.size, func() error { return s.resize(ctx, size, n) })
	if err == nil {
		f.size = size
	}
	return err
}

// ReadAt implements [io.ReaderAt] for ranges within the size.
func (f *File) ReadAt(p []byte, off int64) (int, error) {
	f.replacing.RLock()
	defer f.replacing.RUnlock()
	return f.file.ReadAt(p, off)
}

// Write writes p at off. If there is no space, it waits for running uploads to free some, and returns ENOSPC or EDQUOT
// if they do not. After an error the content is undefined.
func (f *File) Write(ctx context.Context, p []byte, off int64) error {
	n := int64(len(p))
	if err := f.prepare(ctx, max(f.size, off+n), n); err != nil {
		return err
	}
	f.changing(off, off+n)
	if _, err := f.file.WriteAt(p, off); err != nil {
		return err
	}
	if !f.LazyChecksums {
		f.sums.add(p, off)
	}
	if f.Observer != nil {
		f.Observer.Wrote(off, off+n, f.size)
	}
	f.dirty += n
	if f.dirty >= writebackBytes && f.syncErr == nil {
		f.dirty = 0
		f.syncErr = unix.SyncFileRange(int(f.file.Fd()), 0, 0,
			unix.SYNC_FILE_RANGE_WAIT_BEFORE|unix.SYNC_FILE_RANGE_WRITE)
	}
	return f.syncErr
}

// changing invalidates what is known about the bytes [off, end).
func (f *File) changing(off, end int64) {
	f.sums.forget(off, end)
	if f.Observer != nil {
		f.Observer.Changing(off, end)
	}
}

// CopyFrom copies the content of src into f, which must be new. Unlike Write, it does not notify the Observer. It fails
// with EDQUOT or ENOSPC if there is no space, or with an I/O error from either file. After an error, the caller must
// discard f.
func (f *File) CopyFrom(ctx context.Context, src *File) error {
	if src.syncErr != nil {
		return src.syncErr
	}
	if err := f.prepare(ctx, src.size, src.size); err != nil {
		return err
	}
	if _, err := src.file.Seek(0, io.SeekStart); err != nil {
		return err
	}
	if _, err := io.CopyN(f.file, src.file, src.size); err != nil {
		return err
	}
	f.sums = src.sums.clone()
	// This reports a failed writeback, after which the copy may have read wrong data.
	src.syncErr = unix.SyncFileRange(int(src.file.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WAIT_BEFORE)
	return src.syncErr
}

// Truncate sets the size. After an error the content is undefined.
func (f *File) Truncate(ctx context.Context, size int64) error {
	if err := f.prepare(ctx, size, 0); err != nil {
		return err
	}
	f.changing(size, math.MaxInt64)
	return f.file.Truncate(size)
}

func (f *File) sync() error {
	if f.syncErr == nil {
		f.syncErr = f.area.fsync(f.file)
	}
	return f.syncErr
}

// Keep durably stores the file's content, followed by trailer, as a new file with the given name. Later changes to f do
// not affect the kept file. name is relative to the staging directory on f's disk. The parent directory of name must
// already exist in [Area.Dir]; Keep creates it on other disks.
//
// The caller must charge the kept file to the tenant's quota. When the file is no longer needed, the caller must pass
// its path to [Area.Remove].
//
// After a file system error, Keep removes the new name and returns the error. If f was kept or linked before, Keep
// first copies the content, which can fail with ENOSPC or EDQUOT.
//
// The system calls are pwrite, linkat, fsync of the file and fsync of its directory.
func (f *File) Keep(ctx context.Context, name string, trailer []byte) (*Kept, error) {
	if f.frozen.Load() { // the kernel cannot link a file again after its last name was removed
		if err := errors.Join(f.sync(), f.prepare(ctx, f.size, 0)); err != nil {
			return nil, err
		}
	}
	if f.disk.Dir != f.area.Dir {
		if err := f.area.makeDirs(f.disk, filepath.Dir(name)); err != nil {
			return nil, err
		}
	}
	path := filepath.Join(f.disk.Dir, name)
	f.frozen.Store(true)
	f.space.force(f.size + int64(len(trailer)))
	f.space.users.Add(1)
	f.area.setName(path, f.space)
	_, err := f.file.WriteAt(trailer, f.size)
	if err == nil {
		err = link(f.file, path)
	}
	if err == nil {
		err = errors.Join(f.sync(), f.area.Sync(filepath.Dir(path)))
	}
	if err != nil {
		_ = f.area.Remove(path) // the first error matters
		return nil, err
	}
	return &Kept{Path: path, size: f.size, sums: f.sums, dir: f.disk.Dir, space: f.space}, nil
}

// Upload calls store, records the outcome in [Area.Stats], and returns the error from store. It counts
// [objstore.ErrChanged] as a conflict.
func (f *File) Upload(store func() error) error {
	stats := &f.area.Stats
	if !f.retry { // writes must not wait for space that may never be freed
		stats.Uploading.Add(1)
		defer stats.Uploading.Add(-1)
	}
	err := store()
	f.retry = err != nil
	switch {
	case err == nil:
		stats.Stored.Add(1)
	case errors.Is(err, objstore.ErrChanged):
		stats.Conflicts.Add(1)
	default:
		stats.Failed.Add(1)
	}
	return err
}

// IsRetry reports whether the latest finished call of Upload has failed.
func (f *File) IsRetry() bool { return f.retry }

// Close closes and deletes the file. Hard links made by Keep and [Content.Link] remain.
func (f *File) Close() { f.close(false) }

// Detach closes the file. Unlike Close, it leaves a persistent file on disk for the next process to reopen.
func (f *File) Detach() { f.close(true) }

func (f *File) close(detached bool) {
	if f.space == nil {
		return
	}
	if f.Observer != nil {
		f.Observer.Close(detached)
	}
	f.area.Charge(f.tenant, -f.size)
	f.area.countOpen(f.disk, -1)
	f.size = 0
	defer f.space.release()
	f.space = nil
	if f.id != 0 && !detached {
		_ = os.Remove(labelOf(f.disk.path(f.id))) // most files have none
		_ = os.Remove(f.disk.path(f.id))          // RemoveOrphans tries again
	}
	_ = f.file.Close() // the content is synced or no longer needed
}
