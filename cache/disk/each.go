package disk

import (
	"context"
	"errors"
	"fmt"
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
	LastUse int64 // sidecar mtime, in Unix nanoseconds
}

// Each calls visit for every cached object, in no particular order, until visit fails or ctx is
// done. It skips damaged sidecars. It also skips unreadable ones, and returns their error at the
// end. Objects added or removed concurrently may be missed.
func (d *Dir) Each(ctx context.Context, visit func(Entry) error) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var unread error
	err := d.store.eachObject(ctx, func(id chunk.ObjectID) error {
		e, err := d.store.entry(id)
		if errno := syscall.Errno(0); errors.Is(err, ErrHung) ||
			errors.As(err, &errno) && errno != unix.ENOENT && !isNoFile(err) {
			unread = err
		}
		if err != nil {
			return ctx.Err() // skip the object
		}
		if err := visit(e); err != nil {
			stop(err)
		}
		return ctx.Err()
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
