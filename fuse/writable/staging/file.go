package staging

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

// writebackBytes is how much a file accepts before it starts writing to the disk. The disk then
// works while the application writes, and the final sync has at most twice this much left.
const writebackBytes = 8 << 20

// An Observer follows the changes to a [File].
type Observer interface {
	// Wrote is called after the bytes [off, off+n) were written.
	Wrote(off, n int64)
	// Truncated is called after the size was set.
	Truncated(size int64)
	// Close is called before the file is closed.
	Close()
}

// A File is a staging file. Only ReadAt may be called concurrently with other methods, and not
// with the first change or Keep that follows a Keep.
type File struct {
	Observer Observer // may be nil

	area   *Area
	tenant string
	file   *os.File
	space  *space // of file; nil after Close
	id     ID     // set by Persist and Restore
	size   int64
	dirty  int64 // bytes written since the last writeback
	frozen bool  // Keep may have named file, so changes require a copy

	syncErr error // kept, because the kernel reports a failed writeback only once
}

// Create returns an empty file whose size is charged to tenant. The error matches EDQUOT if the
// tenant's share is used up, and ENOSPC if the disk is. An Area without a directory always fails.
func (a *Area) Create(tenant string) (*File, error) {
	if a.Dir == "" {
		return nil, errors.New("this node has no disk for files being written: set --staging-dir or --cache-dir")
	}
	s := a.newSpace(tenant)
	// The first change waits for room, so that restoring a file does not depend on eviction.
	if err := s.explain(s.files.ChargeShare(0, 1)); err != nil {
		s.release()
		return nil, fmt.Errorf("create staging file: %w", err)
	}
	f, err := os.OpenFile(a.Dir, os.O_RDWR|unix.O_TMPFILE, 0o600)
	if err != nil {
		s.release()
		return nil, fmt.Errorf("create staging file: %w", err)
	}
	return &File{area: a, tenant: tenant, file: f, space: s}, nil
}

// Size returns the size in bytes.
func (f *File) Size() int64 { return f.size }

// prepare reserves space for a change that writes n bytes and results in the given size.
func (f *File) prepare(ctx context.Context, size, n int64) error {
	if f.space == nil {
		return os.ErrClosed
	}
	retained := min(f.size, size)
	if !f.frozen {
		return f.reserve(ctx, f.space, size, n)
	}
	clone, err := f.area.Create(f.tenant)
	if err != nil {
		return err
	}
	if err := f.reserve(ctx, clone.space, size, min(size, retained+n)); err != nil {
		clone.Close()
		return err
	}
	old := f.file
	defer f.space.release()
	defer old.Close()
	f.file = clone.file
	f.space = clone.space
	f.frozen = false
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
func (f *File) ReadAt(p []byte, off int64) (int, error) { return f.file.ReadAt(p, off) }

// Write writes p at off. Without space, it waits for running uploads before it returns ENOSPC or
// EDQUOT. After an error the content is undefined.
func (f *File) Write(ctx context.Context, p []byte, off int64) error {
	n := int64(len(p))
	if err := f.prepare(ctx, max(f.size, off+n), n); err != nil {
		return err
	}
	if _, err := f.file.WriteAt(p, off); err != nil {
		return err
	}
	if f.Observer != nil {
		f.Observer.Wrote(off, n)
	}
	f.dirty += n
	if f.dirty >= writebackBytes && f.syncErr == nil {
		f.dirty = 0
		f.syncErr = unix.SyncFileRange(int(f.file.Fd()), 0, 0,
			unix.SYNC_FILE_RANGE_WAIT_BEFORE|unix.SYNC_FILE_RANGE_WRITE)
	}
	return f.syncErr
}

// CopyFrom gives a new file the content of src. Unlike Write, it does not notify the Observer. It
// fails with EDQUOT or ENOSPC if there is no space, or with an I/O error of either file. The caller
// must then discard f.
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
	// This reports a failed writeback, after which the copy may have read wrong data.
	src.syncErr = unix.SyncFileRange(int(src.file.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WAIT_BEFORE)
	return src.syncErr
}

// Truncate sets the size. After an error the content is undefined.
func (f *File) Truncate(ctx context.Context, size int64) error {
	if err := f.prepare(ctx, size, 0); err != nil {
		return err
	}
	if f.Observer != nil {
		defer f.Observer.Truncated(size)
	}
	return f.file.Truncate(size)
}

func (f *File) sync() error {
	if f.syncErr == nil {
		f.syncErr = f.area.fsync(f.file)
	}
	return f.syncErr
}

// Content returns the content for an upload. It syncs the file, because reads can return wrong
// data after a failed writeback, and only a sync reports that failure.
func (f *File) Content() (*io.SectionReader, error) {
	return io.NewSectionReader(f.file, 0, f.size), f.sync()
}

// Keep durably stores the content and a trailer under a new name in the area's file system. Later
// changes to f do not affect it. The caller must add the named file to the tenant's quota, and pass
// the name to [Area.Remove] when it is no longer needed, even after an error.
//
// The system calls are pwrite, linkat, fsync of the file and fsync of its directory.
func (f *File) Keep(ctx context.Context, name string, trailer []byte) error {
	if f.frozen { // the kernel cannot link a file again after its last name was removed
		if err := errors.Join(f.sync(), f.prepare(ctx, f.size, 0)); err != nil {
			return err
		}
	}
	f.frozen = true
	f.space.force(f.size + int64(len(trailer)))
	f.space.users.Add(1)
	f.area.setName(name, f.space)
	if _, err := f.file.WriteAt(trailer, f.size); err != nil {
		return err
	}
	if err := link(f.file, name); err != nil {
		return err
	}
	return errors.Join(f.sync(), f.area.Sync(filepath.Dir(name)))
}

// Upload calls store and counts the result. It returns the error of store, and counts
// [objstore.ErrChanged] as a conflict.
func (f *File) Upload(store func() error) error {
	stats := &f.area.Stats
	stats.Uploading.Add(1)
	defer stats.Uploading.Add(-1)
	err := store()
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

// Close deletes the file, except for the names that Keep gave it.
func (f *File) Close() {
	if f.Observer != nil {
		f.Observer.Close()
	}
	f.area.Charge(f.tenant, -f.size)
	f.size = 0
	if f.space != nil {
		defer f.space.release()
		f.space = nil
	}
	if f.id != 0 {
		_ = os.Remove(f.area.path(f.id)) // RemoveOrphans tries again
	}
	_ = f.file.Close() // the content is synced or no longer needed
}
