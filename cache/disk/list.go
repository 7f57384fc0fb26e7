package disk

import (
	"context"
	"errors"
	"fmt"
	"math"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Entry describes one object on the disk.
type Entry struct {
	ID      chunk.ObjectID
	Object  chunk.Object
	Present uint32 // cached blocks
	Total   uint32 // blocks in the object
	Bytes   int64  // allocated size
	Owned   bool
	LastUse int64 // see [File.LastRead]
	InUse   bool  // a program has it open or mapped, so it cannot be evicted now
}

// Each calls visit for every cached object, in no particular order, until visit fails or ctx is done. It skips objects
// whose sidecar is damaged or unreadable. If a sidecar was unreadable, Each returns the read error at the end. Objects
// added or removed concurrently may be missed.
func (d *Dir) Each(ctx context.Context, visit func(Entry) error) error {
	return d.EachMatching(ctx, nil, visit)
}

// A Filter selects objects without reading their sidecars.
type Filter struct {
	Match      func(chunk.ObjectID) bool
	AboveBytes int64 // larger objects are selected regardless of Match; must be at least the block size
}

// EachMatching is like [Dir.Each], but visits only the objects that filter selects. A nil filter selects all objects.
// The error wraps visit's error if visit failed, or the cause of ctx if ctx is done. Any other error means that a
// subdirectory or a sidecar was unreadable.
func (d *Dir) EachMatching(ctx context.Context, filter *Filter, visit func(Entry) error) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var unread error
	read := func(id chunk.ObjectID, minBytes, maxBytes int64) error {
		e, err := d.store.entry(id)
		if isReadFailure(err) {
			unread = err
		}
		if err != nil || e.Object.Size < minBytes || e.Object.Size > maxBytes {
			return ctx.Err() // skip the object
		}
		lastUse, isOpen := d.files.useOf(id, e.LastUse)
		e.LastUse = undoBackdating(lastUse)
		e.InUse = isOpen || d.space.isLent(id)
		if err := visit(e); err != nil {
			stop(err)
		}
		return ctx.Err()
	}
	err := d.store.eachPrefix(ctx, func(p int) error {
		return d.store.eachName(ctx, p, func(dir FSFile, name string) error {
			id, kind, ok := parseName(name)
			if !ok {
				return nil
			}
			// With a filter, a small object is found through its sidecar, and a large one through its data file. The
			// ranges of sizes do not overlap, so no object is visited twice.
			switch {
			case kind == metaSuffix && filter == nil:
				return read(id, 0, math.MaxInt64)
			case kind == metaSuffix && filter.Match(id):
				return read(id, 0, filter.AboveBytes)
			case kind == dataSuffix && filter != nil && mayExceed(dir, name, filter.AboveBytes):
				return read(id, filter.AboveBytes+1, math.MaxInt64)
			}
			return nil
		})
	})
	switch {
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case err == nil:
		err = unread
	}
	if err != nil {
		return fmt.Errorf("list cache directory %s: %w", d.cfg.Path, err)
	}
	return nil
}

// isReadFailure reports whether the disk has failed to read a sidecar, so that a listing may lack a cached object. A
// sidecar that is missing or damaged only means that its object is not cached.
func isReadFailure(err error) bool {
	errno, fromKernel := errors.AsType[syscall.Errno](err)
	isMissing := errno == unix.ENOENT || isNoFile(err)
	return errors.Is(err, ErrHung) || (fromKernel && !isMissing)
}

// mayExceed reports whether the object of a data file may be larger than limit bytes. A data file has the size of its
// object. If stat fails, the sidecar decides.
func mayExceed(dir FSFile, name string, limit int64) bool {
	st, err := dir.StatAt(name)
	return err != nil || st.Size > limit
}
