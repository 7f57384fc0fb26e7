package writer

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/shardwell/shardwell/base/reword"
	"github.com/shardwell/shardwell/objstore"
)

// WriteID converts the value of a [WriteIDMark] to an [objstore.Info.WriteID]. The lack of a mark has an ID too.
func WriteID(mark string) uint64 { return xxhash.Sum64String(mark) }

// Delete implements [objstore.Writer].
func (w *Writer) Delete(ctx context.Context, key, version string, seen objstore.Target) error {
	return w.change(ctx, key, func(ctx context.Context) error {
		err := w.bucket.Delete(w.sparingSuccessors(ctx, key, seen), key, version)
		if errors.Is(err, objstore.ErrChanged) { // a missing object can also fail the condition
			_, statErr := w.bucket.Stat(ctx, key)
			err = cmp.Or(statErr, err)
		}
		if errors.Is(err, objstore.ErrNotExist) {
			return nil
		}
		return err
	})
}

// RemoveDir implements [objstore.Writer].
func (w *Writer) RemoveDir(ctx context.Context, dir string, seen objstore.Target) error {
	return w.Delete(ctx, dir, "", seen)
}

// sparingSuccessors returns the context for a deletion of key, which is meant for seen.
func (w *Writer) sparingSuccessors(ctx context.Context, key string, seen objstore.Target) context.Context {
	if seen == objstore.AnyObject {
		return ctx
	}
	return checkRepeats(ctx, key, func(ctx context.Context) error {
		current, err := w.bucket.Stat(ctx, key)
		switch {
		case errors.Is(err, objstore.ErrPermission): // a policy may allow only the deletion
			return nil
		case err != nil:
			return err
		}
		return checkTarget(seen, current)
	})
}

var errUnknownTarget = reword.Error(objstore.ErrInvalid, "the outcome of the deletion is unknown, "+
	"and the object may have been saved since: delete it again if it is unwanted")

// checkTarget returns nil if current is the object that a deletion meant when it began, and [objstore.ErrNotExist] if
// it is certainly a later one.
func checkTarget(seen objstore.Target, current Object) error {
	looksSame := sameETag(current.ETag, seen.ETag) && current.ModTime.Sub(seen.ModTime) < timeResolution
	switch {
	case looksSame && seen.WriteID == current.WriteID:
		return nil
	case seen.IsEarly:
		return errUnknownTarget
	}
	return objstore.ErrNotExist
}

// statMarkers describes the markers of directories, which need not exist. It omits those that it may not read.
func (w *Writer) statMarkers(ctx context.Context, dirs []string) (map[string]objstore.Info, error) {
	var mu sync.Mutex
	markers := make(map[string]objstore.Info, len(dirs))
	err := ForEach(ctx, dirs, func(ctx context.Context, dir string) error {
		marker, err := w.bucket.Stat(ctx, dir)
		switch {
		case errors.Is(err, objstore.ErrPermission):
			return nil
		case err != nil && !errors.Is(err, objstore.ErrNotExist):
			return w.fail(objstore.OpHead, dir, err)
		}
		marker.Key = dir
		mu.Lock()
		defer mu.Unlock()
		markers[dir] = marker.Info
		return nil
	})
	return markers, err
}
