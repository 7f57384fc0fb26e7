// Package staging holds the content of files that are being written.
//
// Staging files have no name, so the cache cannot evict them and a crash leaves none behind.
package staging

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

const (
	// spaceWait is how long a write waits for cache eviction while no upload can free space.
	spaceWait = 3 * time.Second
	spacePoll = 50 * time.Millisecond
)

// Stats holds the counters of an [Area].
type Stats struct {
	Bytes     atomic.Int64 // total size of the open files
	Uploading atomic.Int64 // calls of Upload in progress

	Stored, Conflicts, Failed atomic.Int64 // finished uploads
	Discarded                 atomic.Int64 // files whose changes were dropped; counted by the caller
}

// An Area is a directory for staging files. All mounts of a node share one.
type Area struct {
	Dir     string
	MinFree int64  // bytes to leave free on the file system
	Quota   int64  // limit in bytes on the total size of one mount's files, or 0 for none
	Reclaim func() // asks other users of the file system to free space
	Stats   Stats
}

func (a *Area) freeBytes() (int64, error) {
	var st unix.Statfs_t
	err := unix.Statfs(a.Dir, &st)
	return max(0, int64(st.Bavail)*st.Frsize-a.MinFree), err
}

// awaitSpace blocks until n bytes are free, or returns ENOSPC.
func (a *Area) awaitSpace(ctx context.Context, n int64) error {
	for deadline := time.Now().Add(spaceWait); ; {
		switch free, err := a.freeBytes(); {
		case err != nil || free >= n:
			return err
		case a.Stats.Uploading.Load() > 0:
			deadline = time.Now().Add(spaceWait)
		case time.Now().After(deadline):
			return fmt.Errorf("staging directory %s: %w", a.Dir, unix.ENOSPC)
		}
		a.Reclaim()
		select {
		case <-time.After(spacePoll):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// A File is a staging file. Only ReadAt may be called concurrently.
type File struct {
	area  *Area
	usage *atomic.Int64
	file  *os.File
	size  int64

	syncErr error // kept, because the kernel reports a failed writeback only once
}

// Create returns an empty file. Its size is added to usage, which the files of a mount share.
func (a *Area) Create(usage *atomic.Int64) (*File, error) {
	if a.Dir == "" {
		return nil, errors.New("this node has no disk for files being written: set --staging-dir or --cache-dir")
	}
	f, err := os.OpenFile(a.Dir, os.O_RDWR|unix.O_TMPFILE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("create staging file: %w", err)
	}
	return &File{area: a, usage: usage, file: f}, nil
}

// Size returns the size in bytes.
func (f *File) Size() int64 { return f.size }

// resize records a new size, or returns EDQUOT if the growth would exceed the quota.
func (f *File) resize(size int64) error {
	growth, quota := size-f.size, f.area.Quota
	if used := f.usage.Add(growth); growth > 0 && quota > 0 && used > quota {
		f.usage.Add(-growth)
		return fmt.Errorf("the files being written exceed --staging-quota (%d bytes): %w", quota, unix.EDQUOT)
	}
	f.area.Stats.Bytes.Add(growth)
	f.size = size
	return nil
}

// ReadAt implements [io.ReaderAt].
func (f *File) ReadAt(p []byte, off int64) (int, error) { return f.file.ReadAt(p, off) }

// Write writes p at off. On a full disk it waits for running uploads before it returns ENOSPC.
// After an error the content is undefined.
func (f *File) Write(ctx context.Context, p []byte, off int64) error {
	if err := f.area.awaitSpace(ctx, int64(len(p))); err != nil {
		return err
	}
	if err := f.resize(max(f.size, off+int64(len(p)))); err != nil {
		return err
	}
	_, err := f.file.WriteAt(p, off)
	return err
}

// Truncate sets the size. After an error the content is undefined.
func (f *File) Truncate(size int64) error {
	if err := f.resize(size); err != nil {
		return err
	}
	return f.file.Truncate(size)
}

// Upload passes the content to store and counts the result.
func (f *File) Upload(store func(*io.SectionReader) error) error {
	stats := &f.area.Stats
	stats.Uploading.Add(1)
	defer stats.Uploading.Add(-1)
	// After a failed writeback, reads can return wrong data. Only a sync reports that failure.
	if f.syncErr == nil {
		f.syncErr = f.file.Sync()
	}
	err := f.syncErr
	if err == nil {
		err = store(io.NewSectionReader(f.file, 0, f.size))
	}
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

// Close deletes the file.
func (f *File) Close() {
	_ = f.resize(0)    // shrinking cannot fail
	_ = f.file.Close() // the content is no longer needed
}
