package fuse

// When the kernel invalidates a directory entry, it detaches every mount below
// it and makes getcwd fail there. It does so on FUSE_NOTIFY_INC_EPOCH, on
// FUSE_NOTIFY_INVAL_ENTRY without FUSE_EXPIRE_ONLY, and when a repeated lookup
// fails or returns a different node ID. None of these may happen to a directory
// that still exists.

import (
	"context"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// oldKernelDirTimeout limits how long a kernel without FUSE_EXPIRE_ONLY caches
// a directory entry, since there is no safe way to expire it earlier.
const oldKernelDirTimeout = time.Second

// lookupStable looks up name in d. A known directory remains visible until the
// origin confirms that it is gone; origin errors are reported by operations on
// its contents instead.
func (s *Session) lookupStable(ctx context.Context, d *dirlog.Dir, name string) (found, error) {
	lookup := func(ctx context.Context) (found, error) {
		if s.cfg.Tars != nil || d.Virtual {
			return s.lookupView(ctx, d, name)
		}
		return s.lookup(ctx, d, name)
	}
	last, ok := s.knownDir(d, name)
	if !ok {
		return lookup(ctx)
	}
	// orLast keeps each component of a path from using up a whole NameBudget.
	f, err := orLast(ctx, s, last, func(ctx context.Context) (found, error) {
		f, err := lookup(ctx)
		if err == syscall.ESTALE {
			err = objstore.ErrChanged // a replaced archive, not an outage
		}
		return f, err
	})
	errno := toErrno(err, atLookup)
	if err == nil || errno == syscall.ENOENT || errno == syscall.ESTALE {
		return f, err
	}
	s.logError(errno, err, "look up", s.dirName(d)+name)
	return last, nil
}

// knownDir returns the directory that name last referred to, however long ago.
func (s *Session) knownDir(d *dirlog.Dir, name string) (found, bool) {
	index, ok := findDir(d, name)
	if !ok && name == tarViewName && s.cfg.Tars != nil && !d.Virtual {
		return s.knownTarView(d)
	}
	if !ok || d.Virtual && s.tarReplaced(d, index) {
		return found{}, false
	}
	return found{dir: d, index: index}, true
}

// findDir returns the newest record of name if that is a directory.
func findDir(d *dirlog.Dir, name string) (index uint32, ok bool) {
	index, ok = d.Find(name)
	return index, ok && d.View(index, false).Kind == tree.Dir
}
