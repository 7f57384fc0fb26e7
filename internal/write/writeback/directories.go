package writeback

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/internal/write/blobstore"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
)

// MakeDir creates a directory through the journal; see [objstore.Namespace.MakeDir]. It returns errors from the
// journal, such as [journal.ErrDiscarded].
func (c *Client) MakeDir(ctx context.Context, dir string) error {
	start := uint64(math.MaxUint64)
	q := journal.Query{Keys: []string{dir, strings.TrimSuffix(dir, "/")}}
	return c.change(ctx, q, func(v *journal.View) ([]journal.Op, error) {
		// All ranks create the same directory at once, and one operation serves them all.
		start = min(start, v.Head)
		last := v.Last(dir)
		if last != nil && last.Kind == journal.MakeDir && last.Position >= start {
			return nil, nil
		}
		var err error
		if !c.link.Bucket.IsObjectStore() { // a file would block the upload
			_, err = c.expect(ctx, v, strings.TrimSuffix(dir, "/"), "")
		}
		return []journal.Op{c.newOp(journal.MakeDir, objstore.Info{Key: dir})}, err
	})
}

// ClaimDir implements [objstore.Namespace.ClaimDir]. The journal remembers each change for [journal.Window], so it has
// any directory that was made since the caller's lookup, and the origin need not be asked.
func (c *Client) ClaimDir(ctx context.Context, dir string, claim objstore.Claim) error {
	name := strings.TrimSuffix(dir, "/")
	var outcome error
	q := journal.Query{Keys: []string{dir, name}, IDs: []string{claim.ID}}
	err := c.change(ctx, q, func(v *journal.View) ([]journal.Op, error) {
		if v.Find(claim.ID) != nil {
			return nil, nil
		}
		for _, key := range q.Keys {
			last := v.Last(key)
			isRecent := last != nil && !last.Removes()
			mayBlockUpload := key == name && !c.link.Bucket.IsObjectStore()
			if isRecent || mayBlockUpload {
				_, outcome = c.expect(ctx, v, key, "")
			}
			if outcome != nil {
				return nil, nil // waits until lookups find the winner's directory
			}
		}
		op := c.newOp(journal.MakeDir, objstore.Info{Key: dir})
		op.ID = claim.ID
		return []journal.Op{op}, nil
	})
	return cmp.Or(err, outcome)
}

// RemoveDir removes a directory through the journal; see [objstore.Namespace.RemoveDir]. It returns errors from the
// journal, such as [journal.ErrDiscarded].
func (c *Client) RemoveDir(ctx context.Context, dir string, _ objstore.Target) error {
	return c.change(ctx, journal.Query{}, func(*journal.View) ([]journal.Op, error) {
		return []journal.Op{c.newOp(journal.RemoveDir, objstore.Info{Key: dir})}, nil
	})
}

// errRenameAtOrigin reports that a directory is too large for the journal, or that an interrupted
// rename at the origin has to be finished there.
var errRenameAtOrigin = errors.New("the journal cannot rename the directory")

// MoveDir renames a directory through the journal; see [objstore.Namespace.MoveDir]. If the origin can rename
// atomically, or if the directory is large, MoveDir instead waits for the pending changes to be uploaded and renames
// the directory at the origin. Errors come from the journal or the origin.
func (c *Client) MoveDir(
	ctx context.Context, from, to string, guard objstore.Guard,
) (moved []objstore.Moved, err error) {
	w, err := c.link.writer()
	if err != nil {
		return nil, err
	}
	lister, ok := w.(objstore.TreeLister)
	if ok && !c.hasManyObjects(ctx, from) {
		var locks objstore.Locks
		q := journal.Query{Dir: from, Scope: journal.WholeTree}
		err = c.change(ctx, q, func(v *journal.View) (ops []journal.Op, err error) {
			files, dirs, err := lister.ListTree(ctx, from)
			if errors.Is(err, objstore.ErrNotExist) { // the leader has deleted a listed object
				return nil, journal.ErrRaced
			} else if err != nil {
				return nil, err
			}
			files, dirs = overlayTree(v, from, files, dirs)
			if len(files)+len(dirs) > maxMovedObjects {
				return nil, errRenameAtOrigin
			}
			locks, err = objstore.LoadLocks(ctx, w, files)
			if err != nil {
				return nil, err
			}
			ops, moved, err = c.moveTree(ctx, v, from, to, files, dirs)
			return ops, err
		})
		if err == nil {
			_ = locks.Carry(ctx, w, from, to) // the rename has succeeded, and any earlier copy would reveal its target
		}
		if !errors.Is(err, errRenameAtOrigin) {
			return moved, err
		}
	}
	if _, err := c.flush(ctx); err != nil {
		return nil, err
	}
	if err := c.await(ctx); err != nil {
		return nil, err
	}
	return w.MoveDir(ctx, from, to, guard)
}

// ClearArrival implements [objstore.Namespace.ClearArrival]. The journal completes its own renames, so only one at the
// origin or a discarded one can be unfinished.
func (c *Client) ClearArrival(ctx context.Context, dir string, guard objstore.Guard) error {
	w, err := c.link.writer()
	if err != nil {
		return err
	}
	if err := c.await(ctx); err != nil {
		return err
	}
	return w.ClearArrival(ctx, dir, guard)
}

// hasManyObjects reports whether dir is known to be too large for a rename in the journal. It only
// lists, whereas ListTree also sends a request for each object.
func (c *Client) hasManyObjects(ctx context.Context, dir string) bool {
	count := 0
	for page, err := range objstore.Pages(ctx, c.link.list, objstore.ListRequest{Prefix: dir}) {
		count += len(page.Objects)
		if err != nil || count > maxMovedObjects {
			return err == nil
		}
	}
	return false
}

// overlayTree applies v to the stored contents of dir. It returns the files in the order in which
// they were written, and all directories with parents first.
func overlayTree(v *journal.View, dir string, files []objstore.Info, markers []string) ([]objstore.Info, []string) {
	ops := v.PendingUnder(dir)
	files = slices.DeleteFunc(files, func(f objstore.Info) bool { return ops[f.Key] != nil })
	keys := append(slices.DeleteFunc(markers, func(key string) bool { return ops[key] != nil }), dir)
	for key, op := range ops {
		if op.Kind == journal.MakeDir {
			keys = append(keys, key)
		} else if !op.Removes() {
			files = append(files, infoOf(op))
		}
	}
	order := make(map[string]int)
	for i := range v.Entries {
		order[v.Entries[i].Key] = i + 1
	}
	slices.SortStableFunc(files, func(a, b objstore.Info) int { return cmp.Compare(order[a.Key], order[b.Key]) })
	for _, f := range files {
		keys = append(keys, f.Key)
	}
	dirs := make(map[string]bool)
	for _, key := range keys {
		for i := len(dir) - 1; i < len(key); i++ {
			if key[i] == '/' {
				dirs[key[:i+1]] = true
			}
		}
	}
	return files, slices.Sorted(maps.Keys(dirs))
}

func (c *Client) moveTree(ctx context.Context, v *journal.View, from, to string, files []objstore.Info, dirs []string) (
	ops []journal.Op, moved []objstore.Moved, err error) {
	if err := objstore.CheckArrived(files); err != nil {
		return nil, nil, err
	}
	list := objstore.ListWith(c, objstore.Query{})
	for page, err := range objstore.Pages(ctx, list, objstore.ListRequest{Prefix: to, Delimiter: "/"}) {
		if err != nil {
			return nil, nil, err
		}
		if !isEmpty(page, to) {
			return nil, nil, errRenameAtOrigin
		}
		if len(page.Objects) > 0 && page.Objects[0].Key == to { // a lookup would find that object first
			ops = append(ops[:0], c.newOp(journal.RemoveDir, objstore.Info{Key: to}))
		}
	}
	renamed := func(key string) objstore.Info { return objstore.Info{Key: to + key[len(from):]} }
	pending := v.PendingUnder(from)
	hint, marker := objstore.ArrivalKeys(to)
	seal := c.link.Bucket.ArrivalSeal(to)
	ops = append(ops, c.putEmpty(hint), c.putEmpty(seal), c.putEmpty(marker))
	for _, f := range files {
		if objstore.IsTransient(f.Key) {
			continue
		}
		op := c.newOp(journal.Copy, renamed(f.Key))
		copyFrom(&op, f, pending[f.Key])
		ops = append(ops, op)
		moved = append(moved, objstore.Moved{From: f, To: c.track(&op)})
	}
	for _, dir := range dirs[1:] {
		ops = append(ops, c.newOp(journal.MakeDir, renamed(dir)))
	}
	ops = append(ops, c.newOp(journal.Delete, objstore.Info{Key: marker}))
	ops = append(ops, c.newOp(journal.Delete, objstore.Info{Key: seal}))
	ops = append(ops, c.newOp(journal.Delete, objstore.Info{Key: hint}))
	ops = append(ops, c.newOp(journal.MakeDir, objstore.Info{Key: to}))
	for _, f := range slices.Backward(files) {
		ops = append(ops, c.newOp(journal.Delete, f))
	}
	for _, dir := range slices.Backward(dirs) {
		ops = append(ops, c.newOp(journal.RemoveDir, objstore.Info{Key: dir}))
	}
	for i := range ops {
		ops[i].After = math.MaxUint64 // one at a time, because any file may be a marker
	}
	return ops, moved, nil
}

func (c *Client) putEmpty(key string) journal.Op {
	op := c.newOp(journal.Put, objstore.Info{Key: key})
	op.Sum, _ = blobstore.Sum(nil, 0) // reads nothing
	return op
}
