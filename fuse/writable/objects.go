package writable

import (
	"context"
	"crypto/sha256"
	"errors"
	"sync"

	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// An objectWriter stores and deletes the objects of nodes.
type objectWriter struct{ *core }

func (o objectWriter) findObject(ctx context.Context, key string) (foundObject, error) {
	info, _, err := o.cfg.Metadata.Head(ctx, o.origin.query(), key)
	if errors.Is(err, objstore.ErrNotExist) {
		return foundObject{}, nil
	}
	info.Key = key
	read := func() (checksum, error) {
		hash := sha256.New()
		err := o.readObject(ctx, info, func(data []byte, _ int64) error {
			_, err := hash.Write(data)
			return err
		})
		return checksum(hash.Sum(nil)), err
	}
	return foundObject{info, sync.OnceValues(read)}, err
}

// isOutdated reports whether a request has failed because its version is no longer current.
func isOutdated(err error) bool {
	return errors.Is(err, objstore.ErrChanged) || errors.Is(err, objstore.ErrNotExist)
}

// readObject passes the content of a version to write, in order.
func (o objectWriter) readObject(ctx context.Context, info objstore.Info, write func([]byte, int64) error) error {
	object := file{&node{state: state{key: info.Key}}, o.core}
	object.state.adopt(info)
	return object.copyStored(ctx, info.Size, write)
}

// download returns a staging file with the content of a version, which the caller must close.
func (o objectWriter) download(ctx context.Context, version objstore.Info) (*staging.File, error) {
	staged, err := o.cfg.Backend.Create()
	if err != nil {
		return nil, err
	}
	err = o.readObject(ctx, version, func(data []byte, off int64) error { return staged.Write(ctx, data, off) })
	if err != nil {
		staged.Close()
		return nil, err
	}
	return staged, nil
}

// removeFrom makes a change that removes an entry from a directory. It first creates the
// directory's marker, without which the directory would vanish with its last entry.
func (o objectWriter) removeFrom(ctx context.Context, parent uint64, change func(objstore.Namespace) error) error {
	return o.origin.modify(func(w objstore.Namespace) error {
		if err := o.mark(ctx, w, parent); err != nil {
			return err
		}
		return change(w)
	})
}

// removeOneOfSeveral is like removeFrom for an entry that is not the last, so it creates the marker at the same time.
func (o objectWriter) removeOneOfSeveral(
	ctx context.Context, parent uint64, change func(objstore.Namespace) error,
) error {
	return o.origin.modify(func(w objstore.Namespace) error {
		var marking sync.WaitGroup
		defer marking.Wait()
		marking.Go(func() {
			if o.mark(ctx, w, parent) != nil {
				o.clearings.Purge() // the next removal then waits for the marker, and reports the error
			}
		})
		return change(w)
	})
}

// mark creates the marker of a directory, unless it is known to have one.
func (o objectWriter) mark(ctx context.Context, w objstore.Namespace, dir uint64) error {
	n := o.nodes.get(dir)
	if n == nil || ctx.Err() != nil { // the caller has left, so the kernel may have forgotten the directory
		return context.Canceled
	}
	s := o.nodes.state(n)
	if s.Marked || !o.cfg.Bucket.IsObjectStore() {
		return nil
	}
	err := w.MakeDir(ctx, s.key+"/")
	if err == nil {
		o.nodes.update(n, func(s *state) { s.Marked = true })
	}
	return err
}

// A remover is objectWriter.removeFrom or objectWriter.removeOneOfSeveral.
type remover func(ctx context.Context, parent uint64, change func(objstore.Namespace) error) error

// deleteObject calls remove through from for the stored object of s, if it has one.
func (o objectWriter) deleteObject(
	ctx context.Context, from remover, parent uint64, s state, remove func(objstore.Namespace) error,
) error {
	if !s.version.exists() {
		return nil
	}
	err := from(ctx, parent, remove)
	if err == nil {
		o.cfg.Backend.Removed(s.info())
	}
	return err
}

// unlinkObject deletes an object in the fastest way. Unlink removes a name whatever its content, so it
// omits the condition where that costs a round trip.
func (o objectWriter) unlinkObject(
	ctx context.Context, w objstore.Namespace, object objstore.Info, seen objstore.Target, thread uint32,
) error {
	unlinker, ok := w.(Unlinker)
	switch {
	case ok:
		caller, _ := process.ID(thread) // 0 if the daemon cannot see it
		return unlinker.Unlink(ctx, object, caller)
	case o.cfg.Bucket.IsObjectStore():
		return w.Delete(ctx, object.Key, "", seen)
	}
	return w.Delete(ctx, object.Key, object.ETag, seen)
}
