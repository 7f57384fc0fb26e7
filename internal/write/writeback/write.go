package writeback

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/replica"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// replicaAttempts is the number of peers that a file tries before it is stored at the origin.
	replicaAttempts = 3
	// spillPrefix starts the names of the objects that hold such files until their turn.
	spillPrefix = objstore.JournalName + "-"
	// maxMovedObjects keeps a directory rename within the journal's limits at any key length.
	maxMovedObjects = 1024
	// maxAppendBytes is the file size up to which appends are recognized. It covers a TensorBoard
	// file with 400,000 scalars.
	maxAppendBytes = 16 << 20
)

var errNoReplica = errors.New("cannot make a replica")

// Create returns a staging file that is copied to a peer while it is written.
func (c *Client) Create() (*staging.File, error) {
	s := c.volume.service
	f, err := s.cfg.Area.Create(c.tenant)
	if err == nil {
		f.Observer = s.blobs.NewSender(f, c.volume.id, c.tenant)
	}
	return f, err
}

// Store is like [objstore.Writer.Put] for a file from Create. It returns when two nodes have the
// content or, failing that, when the origin has it.
func (c *Client) Store(ctx context.Context, f *staging.File, key, previous string) (info objstore.Info, err error) {
	if f.Size() == 0 {
		err = c.change(ctx, func(s *journal.State) ([]journal.Op, error) {
			op, err := c.replace(ctx, s, journal.Put, key, previous)
			op.Sum, _ = replica.Sum(nil, 0) // reads nothing
			info = c.track(&op)
			return []journal.Op{op}, err
		})
		return info, err
	}
	if err := c.volume.saveSpec(c.link.Spec()); err != nil {
		return info, err
	}
	for failures := 0; failures < replicaAttempts; {
		if info, err = c.replicate(ctx, f, key, previous); errors.Is(err, errNoReplica) {
			failures++
		} else if !errors.Is(err, errNoRoom) {
			return info, err
		}
	}
	c.volume.service.Fallbacks.Add(1)
	c.warnings.Do(func() {
		c.volume.service.cfg.Logger.Warn("falling back to bucket durability", "key", key, "cause", err)
	})
	return c.spill(ctx, f, key, previous)
}

// replicate makes one attempt to keep f on two nodes and add it to the journal.
func (c *Client) replicate(ctx context.Context, f *staging.File, key, previous string) (info objstore.Info, err error) {
	// The sender is still busy with a large file, so requests to the origin cost no time here.
	start := time.Now()
	checked, err := c.link.log.Read(ctx)
	if err != nil {
		return info, err
	} else if checked.Epoch != c.epoch {
		return info, journal.ErrDiscarded
	}
	op, err := c.replace(ctx, checked, journal.Put, key, previous)
	if err != nil {
		return info, err
	}

	sender, base := f.Observer.(*replica.Sender), checked
	var readErr error
	kept, err := sender.Keep(ctx, c.link.Spec(), func() (time.Duration, error) {
		if time.Since(start) > journal.MaxTick { // leave most of the window for the append
			if base, readErr = c.link.log.Read(ctx); readErr != nil {
				return 0, readErr
			}
		}
		return base.Clock + journal.Window, nil
	})
	if err != nil {
		return info, cmp.Or(readErr, ctx.Err(), fmt.Errorf("%w: %w", errNoReplica, err))
	}

	err = c.commit(ctx, base, func(s *journal.State) (_ []journal.Op, err error) {
		if s != checked {
			op, err = c.replace(ctx, s, journal.Put, key, previous)
		}
		op.Size, op.Sum, op.Blob = f.Size(), kept.Sum, journal.Blob{ID: kept.ID, Holders: [2]string{op.Node, kept.Peer}}
		op.IsAppend = extends(s, &op, f)
		info = c.track(&op)
		return []journal.Op{op}, err
	})
	if errors.Is(err, errStale) {
		sender.Drop(kept)
	}
	return info, err
}

// extends reports whether content, which op stores, is the previous version with more bytes at its
// end. It recognizes only versions that are recent enough to be in the journal.
func extends(s *journal.State, op *journal.Op, content io.ReaderAt) bool {
	// Filling an empty file, which a program may have created as a placeholder, is not an append.
	if op.PreviousSize == 0 || op.Size <= op.PreviousSize || op.Size > maxAppendBytes {
		return false
	}
	for _, old := range slices.Backward(s.Ops) {
		if old.Key == op.Key {
			sum, err := replica.Sum(io.NewSectionReader(content, 0, old.Size), old.Size)
			return err == nil && sum == old.Sum && old.Size == op.PreviousSize
		}
	}
	return false
}

// track returns the result of op and makes the volume remember what becomes of it.
func (c *Client) track(op *journal.Op) objstore.Info {
	c.volume.versions.ContainsOrAdd(op.ID, "")
	return infoOf(op)
}

// replace returns an operation that overwrites the given version of key.
func (c *Client) replace(ctx context.Context, s *journal.State, kind journal.Kind, key, previous string) (journal.Op, error) {
	old, err := c.expect(ctx, s, key, previous)
	if err == nil && old.ETag == "" && !c.link.Bucket.IsS3() { // a directory would block the upload
		var page objstore.Page
		if page, err = c.list(ctx, s, objstore.ListRequest{Prefix: key, Delimiter: "/"}); slices.Contains(page.Prefixes, key+"/") {
			err = errStale
		}
	}
	return c.newOp(kind, old), err
}

// spill stores f at the origin under a temporary name and renames it in journal order. A file with
// a single copy must not enter the journal, because its loss would block all later changes.
func (c *Client) spill(ctx context.Context, f *staging.File, key, previous string) (objstore.Info, error) {
	content, syncErr := f.Content()
	w, err := c.link.writer()
	if err = errors.Join(syncErr, err); err != nil {
		return objstore.Info{}, err
	}
	temp, err := w.Put(ctx, c.link.Prefix+spillPrefix+rand.Text(), content, "")
	if err != nil {
		return temp, err
	}
	info, err := c.Move(ctx, temp, key, previous)
	if errors.Is(err, errStale) {
		_ = w.Delete(ctx, temp.Key, "") // AbortUploads tries again
	}
	if err == nil && c.await(ctx) == nil { // the file is durable regardless
		if info.ETag = c.Resolve(info.ETag); !c.volume.forged.Load() && !journal.IsPending(info.ETag) {
			c.volume.service.cache.Seed(ctx, c.link.Bucket.Object(info), content)
		}
	}
	return info, err
}

// copyFrom sets the source of op to src, which is the result of the operation pending, if any.
func copyFrom(op *journal.Op, src objstore.Info, pending *journal.Op) {
	if op.From, op.FromVersion, op.Size = src.Key, src.ETag, src.Size; pending != nil {
		op.Sum, op.Blob = pending.Sum, pending.Blob
	}
}

// Move is like [objstore.Namespace.Move].
func (c *Client) Move(ctx context.Context, from objstore.Info, to, previous string) (info objstore.Info, err error) {
	err = c.change(ctx, func(s *journal.State) ([]journal.Op, error) {
		src, err := c.expect(ctx, s, from.Key, from.ETag)
		if err != nil || src.ETag == "" {
			return nil, cmp.Or(err, errStale)
		}
		op, err := c.replace(ctx, s, journal.Copy, to, previous)
		copyFrom(&op, src, s.Last(src.Key))
		info = c.track(&op)
		return []journal.Op{op, c.newOp(journal.Delete, src)}, err
	})
	return info, err
}

// Delete is like [objstore.Namespace.Delete], but requires a version.
func (c *Client) Delete(ctx context.Context, key, version string) error {
	return c.change(ctx, func(s *journal.State) ([]journal.Op, error) {
		old, err := c.expect(ctx, s, key, version)
		if old.ETag == "" && (err == nil || errors.Is(err, errStale)) {
			return nil, nil
		}
		return []journal.Op{c.newOp(journal.Delete, old)}, err
	})
}

// MakeDir is like [objstore.Namespace.MakeDir].
func (c *Client) MakeDir(ctx context.Context, dir string) error {
	start := uint64(math.MaxUint64)
	return c.change(ctx, func(s *journal.State) ([]journal.Op, error) {
		// All ranks create the same directory at once, and one operation serves them all.
		start = min(start, s.Head())
		for _, op := range slices.Backward(s.Since(start)) {
			if op.Key == dir && op.Kind == journal.MakeDir {
				return nil, nil
			} else if op.Key == dir {
				break
			}
		}
		var err error
		if !c.link.Bucket.IsS3() { // a file would block the upload
			_, err = c.expect(ctx, s, strings.TrimSuffix(dir, "/"), "")
		}
		return []journal.Op{c.newOp(journal.MakeDir, objstore.Info{Key: dir})}, err
	})
}

// RemoveDir is like [objstore.Namespace.RemoveDir].
func (c *Client) RemoveDir(ctx context.Context, dir string) error {
	return c.change(ctx, func(*journal.State) ([]journal.Op, error) {
		return []journal.Op{c.newOp(journal.RemoveDir, objstore.Info{Key: dir})}, nil
	})
}

var errTooLarge = errors.New("the directory is too large for the journal")

// MoveDir is like [objstore.Namespace.MoveDir]. If the origin renames atomically, or the directory is
// large, MoveDir waits for the pending changes and then renames it at the origin.
func (c *Client) MoveDir(ctx context.Context, from, to string) (moved []objstore.Moved, err error) {
	w, err := c.link.writer()
	if err != nil {
		return nil, err
	}
	if lister, ok := w.(objstore.TreeLister); ok {
		err = c.change(ctx, func(s *journal.State) (ops []journal.Op, err error) {
			files, dirs, err := lister.ListTree(ctx, from)
			if errors.Is(err, objstore.ErrNotExist) { // the leader has deleted a listed object
				return nil, journal.ErrRaced
			} else if err != nil {
				return nil, err
			}
			if files, dirs = overlayTree(s, from, files, dirs); len(files)+len(dirs) > maxMovedObjects {
				return nil, errTooLarge
			}
			ops, moved, err = c.moveTree(ctx, s, from, to, files, dirs)
			return ops, err
		})
		if !errors.Is(err, errTooLarge) {
			return moved, err
		}
	}
	if err := c.await(ctx); err != nil {
		return nil, err
	}
	return w.MoveDir(ctx, from, to)
}

// overlayTree applies s to the stored contents of dir. It returns the files in the order in which
// they were written, and all directories with parents first.
func overlayTree(s *journal.State, dir string, files []objstore.Info, markers []string) ([]objstore.Info, []string) {
	ops := pendingUnder(s, dir)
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
	for i := range s.Ops {
		order[s.Ops[i].Key] = i + 1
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

func (c *Client) moveTree(ctx context.Context, s *journal.State, from, to string, files []objstore.Info, dirs []string) (
	ops []journal.Op, moved []objstore.Moved, err error) {
	for req, more := (objstore.ListRequest{Prefix: to, Delimiter: "/"}), true; more; more = req.Token != "" {
		page, err := c.list(ctx, s, req)
		if err != nil {
			return nil, nil, err
		}
		if req.Token = page.Next; !isEmpty(page, to) {
			return nil, nil, fmt.Errorf("directory %q: %w", to, errStale)
		}
	}
	renamed := func(key string) objstore.Info { return objstore.Info{Key: to + key[len(from):]} }
	pending := pendingUnder(s, from)
	for _, f := range files {
		op := c.newOp(journal.Copy, renamed(f.Key))
		copyFrom(&op, f, pending[f.Key])
		ops, moved = append(ops, op), append(moved, objstore.Moved{From: f, To: c.track(&op)})
	}
	for _, dir := range dirs {
		ops = append(ops, c.newOp(journal.MakeDir, renamed(dir)))
	}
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

// AbortUploads is like [objstore.Namespace.AbortUploads], and also deletes unused temporary objects.
func (c *Client) AbortUploads(ctx context.Context, dir string, before time.Time) error {
	w, err := c.link.writer()
	if err != nil {
		return err
	}
	s, err := c.link.log.Read(ctx)
	if err != nil {
		return err
	}
	page, err := c.link.list(ctx, objstore.ListRequest{Prefix: c.link.Prefix + spillPrefix, Delimiter: "/"})
	for _, info := range page.Objects {
		if strings.HasPrefix(info.Key, c.link.Prefix+spillPrefix) && !info.ModTime.IsZero() && info.ModTime.Before(before) && s.Last(info.Key) == nil {
			err = errors.Join(err, w.Delete(ctx, info.Key, ""))
		}
	}
	return errors.Join(err, w.AbortUploads(ctx, dir, before))
}
