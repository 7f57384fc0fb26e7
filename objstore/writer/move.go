package writer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/objstore"
)

const (
	// maxMovedObjects bounds the memory and duration of MoveDir.
	maxMovedObjects = 100_000
	// maxMovePasses bounds how often MoveDir copies the files that have been added during its previous pass.
	maxMovePasses = 3
	// ParallelRequests limits the concurrent requests of one copy or rename. At a latency of 65 ms, it allows 2,000
	// requests per second, which one S3 partition can serve.
	ParallelRequests = 128
	// orderedMarkers is the limit argument of [objstore.CopyOrder]. It is small because each of these markers adds a
	// sequential copy and deletion to the rename.
	orderedMarkers = 8
)

// statVersion returns the metadata of a version, or [objstore.ErrChanged] if its key has another.
func (w *Writer) statVersion(ctx context.Context, version objstore.Info) (Object, error) {
	current, err := w.bucket.Stat(ctx, version.Key)
	if err == nil && !sameETag(current.ETag, version.ETag) {
		err = objstore.ErrChanged
	}
	return current, w.fail(objstore.OpHead, version.Key, err)
}

// Copy implements [objstore.Publisher] with a server-side copy.
func (w *Writer) Copy(ctx context.Context, from objstore.Info, to, previous string) (objstore.Info, error) {
	src, err := w.statVersion(ctx, from)
	if err != nil {
		return objstore.Info{}, err
	}
	return w.CopyObject(ctx, src, to, previous)
}

// CopyObject makes a server-side copy of src. Unlike [Writer.Copy], it does not look up the source first.
func (w *Writer) CopyObject(ctx context.Context, src Object, to, previous string) (objstore.Info, error) {
	c := Write{Key: to, Previous: previous, Size: src.Size, Metadata: w.mark(metadataOfCopy(src), newWriteID())}
	return w.copy(ctx, c, src.Info, w.bucket.Begin == nil) // Azure cannot free the parts of a rejected copy
}

// copyOnce copies src to a new key, or accepts the copy that an earlier call has made.
func (w *Writer) copyOnce(ctx context.Context, src Object, to string) (objstore.Info, error) {
	c := Write{Key: to, Size: src.Size, Metadata: w.mark(metadataOfCopy(src), copyID(src))}
	return w.copy(ctx, c, src.Info, true)
}

// copy makes the write c. With checkFirst, it starts a large copy only if the condition holds.
func (w *Writer) copy(ctx context.Context, c Write, from objstore.Info, checkFirst bool) (objstore.Info, error) {
	return w.create(ctx, c, func(ctx context.Context) (objstore.Info, error) {
		if checkFirst && c.Size > objstore.MinPartBytes {
			if err := w.checkCondition(ctx, c); err != nil {
				return objstore.Info{}, err
			}
		}
		return w.bucket.Copy(ctx, c, from)
	})
}

// copyID returns the write ID of a copy of src. It derives from the source, so a repeated copy looks
// like a retry after a lost response.
func copyID(src Object) string {
	written, _, _ := strings.Cut(src.User[WriteIDMark], "-") // keeps the order for the next rename
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", src.Key, src.ETag, src.User[WriteIDMark]))
	return fmt.Sprintf("%.16s-%x", written, sum[:16])
}

// Move implements [objstore.Writer] with a copy and a delete.
func (w *Writer) Move(ctx context.Context, from objstore.Info, to, previous string) (objstore.Info, error) {
	src, err := w.statVersion(ctx, from)
	if err != nil {
		return objstore.Info{}, err
	}
	info, err := w.CopyObject(ctx, src, to, previous)
	if err != nil {
		return info, err
	}
	return info, w.Delete(ctx, from.Key, from.ETag, objstore.Target{Info: src.Info})
}

// MoveDir implements [objstore.Namespace.MoveDir]. If it fails, it keeps the copies that it has made. When an
// interrupted move is repeated, the result omits the objects whose sources were already deleted.
func (w *Writer) MoveDir(ctx context.Context, from, to string, guard objstore.Guard) ([]objstore.Moved, error) {
	listed, dirs, err := w.list(ctx, from)
	if err != nil {
		return nil, err
	}
	if err := objstore.CheckArrived(infosOf(listed)); err != nil {
		return nil, err
	}
	var hiding errgroup.Group
	hiding.Go(func() error { return w.hide(ctx, from, to) })
	markers, err := w.statMarkers(ctx, dirs)
	if err := cmp.Or(hiding.Wait(), err); err != nil {
		return nil, err
	}
	rename := func(key string) string { return to + strings.TrimPrefix(key, from) }
	move := dirMove{guard: guard, rename: rename, isCopied: make(map[string]bool)}
	for pass := 0; pass < maxMovePasses && len(move.pending(listed)) > 0; pass++ { // other mounts may add files
		if err := w.copyAll(ctx, &move, move.pending(listed)); err != nil {
			return nil, err
		}
		listed, dirs, err = w.listExcept(ctx, from, move.isCopied)
		if err == nil {
			err = objstore.CheckArrived(infosOf(listed))
		}
		if err != nil {
			return nil, err
		}
	}
	err = ForEach(ctx, dirs[1:], func(ctx context.Context, dir string) error { return w.MakeDir(ctx, rename(dir)) })
	if err != nil {
		return nil, err
	}
	locks, err := objstore.LoadLocks(ctx, w, infosOf(listed))
	if err == nil {
		err = locks.Carry(ctx, w, from, to)
	}
	if err != nil {
		return nil, err
	}
	if err := w.reveal(ctx, to, guard); err != nil {
		return nil, err
	}
	if err := w.MakeDir(ctx, to); err != nil {
		return nil, err
	}
	transient := slices.DeleteFunc(listed, func(o Object) bool { return !objstore.IsTransient(o.Key) })
	err = ForEach(ctx, transient, func(ctx context.Context, o Object) error {
		return w.Delete(ctx, o.Key, "", objstore.AnyObject)
	})
	if err != nil {
		return nil, err
	}
	for _, stage := range slices.Backward(move.stages) {
		err := ForEach(ctx, stage, func(ctx context.Context, i int) error {
			source := objstore.Target{Info: move.moved[i].From}
			return w.Delete(ctx, source.Key, source.ETag, source)
		})
		if err != nil {
			return nil, err
		}
	}
	removeDir := func(ctx context.Context, dir string) error {
		return w.RemoveDir(ctx, dir, objstore.Target{Info: markers[dir]})
	}
	for _, level := range slices.Backward(byDepth(dirs)) {
		if err := ForEach(ctx, level, removeDir); err != nil {
			return nil, err
		}
	}
	return move.moved, nil
}

// A dirMove records the copies that one call of MoveDir has made.
type dirMove struct {
	guard    objstore.Guard
	rename   func(key string) string
	moved    []objstore.Moved
	stages   [][]int         // indexes of moved, in the order of the copies
	isCopied map[string]bool // by the key of the source
}

// pending returns the files among listed that have no copy yet.
func (m *dirMove) pending(listed []Object) []Object {
	isDone := func(o Object) bool { return objstore.IsTransient(o.Key) || m.isCopied[o.Key] }
	return slices.DeleteFunc(slices.Clone(listed), isDone)
}

// copyAll copies sources in [objstore.CopyOrder].
func (w *Writer) copyAll(ctx context.Context, m *dirMove, sources []Object) error {
	first := len(m.moved)
	for _, source := range sources {
		m.moved = append(m.moved, objstore.Moved{From: source.Info})
		m.isCopied[source.Key] = true
	}
	for _, stage := range objstore.CopyOrder(infosOf(sources), orderedMarkers) {
		err := ForEach(ctx, stage, func(ctx context.Context, i int) (err error) {
			if err := m.guard(ctx); err != nil {
				return err
			}
			m.moved[first+i].To, err = w.copyOnce(ctx, sources[i], m.rename(sources[i].Key))
			return err
		})
		if err != nil {
			return err
		}
		for i := range stage {
			stage[i] += first
		}
		m.stages = append(m.stages, stage)
	}
	return nil
}

// ListTree implements [objstore.TreeLister.ListTree].
func (w *Writer) ListTree(ctx context.Context, dir string) (objects []objstore.Info, dirs []string, err error) {
	sources, dirs, err := w.list(ctx, dir)
	return infosOf(sources), dirs, err
}

func infosOf(objects []Object) (infos []objstore.Info) {
	for _, o := range objects {
		infos = append(infos, o.Info)
	}
	return infos
}

// ForEach calls do concurrently for the items, and stops at the first error.
func ForEach[T any](ctx context.Context, items []T, do func(context.Context, T) error) error {
	return forEach(ctx, items, ParallelRequests, do)
}

func forEach[T any](ctx context.Context, items []T, limit int, do func(context.Context, T) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(limit)
	for _, item := range items {
		group.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			return do(ctx, item)
		})
	}
	return group.Wait()
}

// byDepth groups directories by their depth, parents first. Servers that store a file tree refuse
// to delete the marker of a directory that has entries.
func byDepth(dirs []string) (levels [][]string) {
	for _, dir := range dirs {
		depth := strings.Count(dir, "/")
		for len(levels) <= depth {
			levels = append(levels, nil)
		}
		levels[depth] = append(levels[depth], dir)
	}
	return levels
}

// list returns the objects under dir, oldest first, and the sorted directory markers.
func (w *Writer) list(ctx context.Context, dir string) (sources []Object, dirs []string, err error) {
	return w.listExcept(ctx, dir, nil)
}

// listExcept is like list, but omits the keys in skip.
func (w *Writer) listExcept(
	ctx context.Context, dir string, skip map[string]bool,
) (sources []Object, dirs []string, err error) {
	dirs = []string{dir}
	for page, err := range objstore.Pages(ctx, w.bucket.List, objstore.ListRequest{Prefix: dir}) {
		if err != nil {
			return nil, nil, err
		}
		for _, info := range page.Objects {
			switch {
			case info.Key == dir || skip[info.Key] || !strings.HasPrefix(info.Key, dir):
			case slices.Contains(strings.Split(info.Key, "/"), ".."): // a proxy could resolve it
				return nil, nil, fmt.Errorf("%w: move %q: key %q is not a valid path",
					objstore.ErrInvalid, dir, info.Key)
			case strings.HasSuffix(info.Key, "/") && info.Size == 0:
				dirs = append(dirs, info.Key)
			default:
				sources = append(sources, Object{Info: info})
			}
		}
		if len(sources)+len(dirs) > maxMovedObjects {
			return nil, nil, fmt.Errorf("%w: move %q: more than %d objects", objstore.ErrInvalid, dir, maxMovedObjects)
		}
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(ParallelRequests)
	for i, listed := range sources {
		if objstore.IsTransient(listed.Key) { // it may be gone already
			continue
		}
		group.Go(func() (err error) {
			sources[i], err = w.bucket.Stat(ctx, listed.Key)
			return w.fail(objstore.OpHead, listed.Key, err)
		})
	}
	err = group.Wait()
	slices.Sort(dirs)
	sortByAge(sources)
	return sources, dirs, err
}

// sortByAge sorts objects by time, and then reorders those that have a position mark among themselves by position. An
// object's time can be the start of its upload, which can precede the writes that it had to wait for.
func sortByAge(sources []Object) {
	slices.SortFunc(sources, func(a, b Object) int {
		return cmp.Or(a.ModTime.Compare(b.ModTime), cmp.Compare(a.User[WriteIDMark], b.User[WriteIDMark]))
	})
	marked := slices.DeleteFunc(slices.Clone(sources), func(src Object) bool { return src.User[positionMark] == "" })
	slices.SortStableFunc(marked, func(a, b Object) int {
		return cmp.Compare(a.User[positionMark], b.User[positionMark])
	})
	for i := range sources {
		if sources[i].User[positionMark] != "" {
			sources[i] = marked[0]
			marked = marked[1:]
		}
	}
}
