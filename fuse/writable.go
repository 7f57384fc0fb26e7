package fuse

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// openWritable sets s.fs, s.conn and s.reads.
func (s *Session) openWritable() (err error) {
	c := &s.cfg
	errs := newErrorLog(c.Logger, &s.stats)
	const ownerWrite fs.FileMode = 0o200
	f := new(writableFS)
	f.FS, err = writable.New(writable.Config{
		Bucket: c.Bucket, Prefix: tree.DirPrefix(c.Prefix), Rules: tree.Rules{UTF8: c.UTF8Keys},
		Metadata: c.Metadata, Backend: c.Writes, Cluster: c.Cluster, CloseTimeout: c.CloseTimeout, Retrying: c.Retrying,
		Changed:     c.Changed,
		LazyAppends: c.LazyAppends, AtomicFiles: c.AtomicFiles,
		State: c.State, OpenFiles: &s.stats.OpenFiles, Logger: c.Logger,
		Owner: gofuse.Owner{Uid: c.UID, Gid: c.GID}, FileMode: c.FileMode | ownerWrite, DirMode: c.DirMode | ownerWrite,
		AllowOther:  c.AllowOther && c.User == nil,
		Memory:      s.accounts.Account(budget.Memory),
		Descriptors: s.accounts.Account(budget.Descriptors),
		Inodes:      s.accounts.Account(budget.Memory),
		Prune:       s.dropUnusedEntries,
		Device:      s.DeviceNumber,
		Readers:     f.readers,
		DropPages:   func(node uint64) { s.conn.DropPages(node) },
		Context:     func(h *gofuse.InHeader) context.Context { return s.conn.Context(h) },
		Fate:        func(h *gofuse.InHeader) process.Fate { return s.conn.Fate(h) },
		Abandoned:   func() int { return s.conn.Abandoned() },
		WithCaller: func(ctx context.Context, h *gofuse.InHeader) (context.Context, context.CancelFunc) {
			return s.conn.WithCaller(ctx, h)
		},

		Status: func(err error, op, key string) gofuse.Status {
			if errno, ok := err.(syscall.Errno); ok { // a normal result, such as ENOTEMPTY
				return gofuse.Status(errno)
			}
			return errs.report(toErrno(err), err, op, key)
		},
		Open: func(name string, info objstore.Info) (writable.Reader, error) {
			if err := c.checkStored(info.Key); err != nil {
				return nil, err
			}
			file, err := c.Data.Open(c.Bucket.Object(info))
			if err != nil {
				return nil, err
			}
			return prefetchingReader{file, f.handles.prefetch.Open(name, info.Size, file)}, nil
		},
	})
	if err == nil {
		s.conn, err = kernel.New(kernel.Config{
			FS:    statusFS{f.withDirectory(s), c.Status},
			State: c.State, Buffers: c.Buffers, Stats: &s.stats.RequestStats,
			Logger: c.Logger,
			OnInit: s.onInit, Writable: true, Crashed: c.Crashed, ExternalMount: c.Mounter != nil,
			HoldsKilled:   f.HoldsKilled,
			NoPassthrough: c.NoPassthrough,
			Requests:      s.requests,
			LockWaits:     s.accounts.Account(budget.Memory),
			Lookups:       s.lookupQueue(f.IsLocal),
			Readers:       s.accounts.Deferrable(budget.Memory),
		})
	}
	if err != nil {
		return fmt.Errorf("serve %s: %w", c.URI, err)
	}
	f.readPath = newReadPath(s, f.resolve)
	// Inherited handles keep their passthrough, and otherwise read through f.FS.
	f.handles.restore(func(uint64) (chunk.Object, error) { return chunk.Object{}, nil })
	s.reads = &f.readPath
	s.fs = f
	return nil
}

// checkStored is like checkRead, but allows a file that has not reached the origin yet.
func (c *Config) checkStored(key string) error {
	if err := c.checkRead(key, ""); !errors.Is(err, objstore.ErrNotExist) {
		return err
	}
	return nil
}

func (f *writableFS) run(ctx context.Context) { f.Run(ctx) }

func (f *writableFS) stop() {
	f.Close()
	f.handles.closeAll()
}

func (f *writableFS) close() error {
	f.stop() // leaves the handover state as it is
	return nil
}

// Waiting describes the files that a writable mount has failed to store and is retrying. It does not block.
func (s *Session) Waiting() writable.Waiting {
	if f, ok := s.fs.(*writableFS); ok {
		return f.Waiting()
	}
	return writable.Waiting{}
}

// FailedSaves describes the most recent files that could not be stored, and why. It returns "" if there are none. It
// does not block.
func (s *Session) FailedSaves() string {
	if f, ok := s.fs.(*writableFS); ok {
		return f.FailedSaves()
	}
	return ""
}

// Notices returns messages for the user, one sentence each. They report killed writers, files that are uploaded
// repeatedly, and refused system calls or symbolic links. Notices does not block.
func (s *Session) Notices() []string {
	if f, ok := s.fs.(*writableFS); ok {
		return f.Notices()
	}
	if f, ok := s.fs.(*fileSystem); ok {
		return f.linkNotices()
	}
	return nil
}

// dropUnusedEntries reconfigures the file system without a change, which empties its dentry cache.
// It requires CAP_SYS_ADMIN. Invalidating each entry would instead wait for directory locks, and a
// daemon that is killed during that wait cannot exit.
func (s *Session) dropUnusedEntries() error {
	fd, err := unix.Fspick(unix.AT_FDCWD, s.Dir(), unix.FSPICK_CLOEXEC|unix.FSPICK_SYMLINK_NOFOLLOW)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	return unix.FsconfigReconfigure(fd)
}

// A prefetchingReader implements [writable.Reader].
type prefetchingReader struct {
	file  File
	reads *prefetch.Reader
}

func (r prefetchingReader) Read(
	ctx context.Context, off int64, n int, alloc func(int) ([]byte, error),
) ([]byte, error) {
	r.reads.Read(off, int64(n))
	return readFull(ctx, r.file, off, n, alloc, nil)
}

func (r prefetchingReader) Close() {
	r.reads.Close()
	r.file.Close()
}
