package writeback

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/write/blobstore"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/dir"
)

const (
	// copyAttempts is the number of peers that a file tries before it is stored at the origin.
	copyAttempts = 3
	// spillPrefix starts the temporary names of such files at the origin. The leader renames them in journal order.
	spillPrefix = objstore.JournalName + "-"
	// privateSpillDir holds those that a directory of a directory origin will protect, as the root would not.
	privateSpillDir = spillPrefix + "private/"
	// maxMovedObjects keeps a directory rename within the journal's limits at any key length.
	maxMovedObjects = 1024
	// maxAppendBytes is the file size up to which appends are recognized. It covers a TensorBoard
	// file with 400,000 scalars.
	maxAppendBytes = 16 << 20
	// maxLogs bounds prefixWorker.logs. An entry matters until its file is uploaded.
	maxLogs = 1024
)

var errNoSecondCopy = errors.New("cannot make a second copy")

// Create returns a staging file that is copied to a peer while it is written. Its errors are those
// of [staging.Area.Create].
func (c *Client) Create() (*staging.File, error) {
	s := c.worker.service
	f, err := s.cfg.Area.Create(c.tenant)
	if err == nil {
		f.Observer = s.blobs.NewSender(f, c.worker.id, c.tenant)
	}
	return f, err
}

// Store writes the content of f to key. f must come from Create. Store returns once two nodes have the content. If no
// second copy can be made, it waits until the origin has the content. previous is the version that key is expected to
// have; on a mismatch, the error matches [objstore.ErrChanged]. Other errors come from the staging disk, the journal or
// the origin.
func (c *Client) Store(ctx context.Context, f *staging.File, key, previous string) (info objstore.Info, err error) {
	c.streaks.reset()
	c.worker.logs.Add(key, f.IsLog)
	if f.Size() == 0 {
		q := c.about(objstore.Info{Key: key, ETag: previous})
		err = c.change(ctx, q, func(v *journal.View) ([]journal.Op, error) {
			op, err := c.replace(ctx, v, journal.Put, key, previous)
			op.Sum, _ = blobstore.Sum(nil, 0) // reads nothing
			recordSaved(&op, f.Saved)
			info = c.track(&op)
			return []journal.Op{op}, err
		})
		return info, err
	}
	if err := c.checkPermission(ctx, key); err != nil { // before any copy is kept
		return info, err
	}
	if err := c.worker.saveSpec(c.link.Spec()); err != nil {
		return info, err
	}
	if f.IsRetry() {
		if err := c.checkAppend(ctx); err != nil {
			return info, err
		}
	}
	for failures := 0; failures < copyAttempts; {
		info, err = c.keepTwice(ctx, f, key, previous)
		if errors.Is(err, errNoSecondCopy) {
			failures++
		} else if !errors.Is(err, errNoRoom) {
			return info, err
		}
	}
	c.worker.service.Fallbacks.Add(1)
	c.warnings.Do(func() {
		c.worker.service.cfg.Logger.Warn("falling back to bucket durability", "key", key, "cause", err)
	})
	return c.spill(ctx, f, key, previous)
}

// checkAppend returns an error if the journal does not accept changes. Without this check, a close that keeps retrying
// would fill two disks, because the copies from each failed attempt stay until the journal's clock advances.
func (c *Client) checkAppend(ctx context.Context) error {
	v, err := c.viewInGeneration(ctx, journal.Query{})
	if err != nil {
		return err
	}
	if v.Health == journal.Stuck {
		return fmt.Errorf("%w: %s", journal.ErrStuck, v.Error)
	}
	return c.link.append(ctx, journal.Change{Generation: c.generation})
}

// keepTwice makes one attempt to keep f on two nodes and add it to the journal.
func (c *Client) keepTwice(ctx context.Context, f *staging.File, key, previous string) (info objstore.Info, err error) {
	// The sender is still busy with a large file, so requests to the origin cost no time here.
	start := time.Now()
	q := c.about(objstore.Info{Key: key, ETag: previous})
	checked, err := c.viewToChange(ctx, q)
	if err != nil {
		return info, err
	}
	op, err := c.replace(ctx, checked, journal.Put, key, previous)
	if err != nil {
		return info, err
	}

	sender := f.Observer.(*blobstore.Sender)
	base := checked
	var readErr error
	kept, err := sender.Keep(ctx, c.link.Spec(), func() (time.Duration, error) {
		if time.Since(start) > journal.MaxTick { // leave most of the window for the append
			base, readErr = c.viewToChange(ctx, q)
			if readErr != nil {
				return 0, readErr
			}
		}
		return base.Clock + journal.Window, nil
	})
	if err != nil {
		return info, cmp.Or(readErr, ctx.Err(), fmt.Errorf("%w: %w", errNoSecondCopy, err))
	}

	err = c.commit(ctx, q, base, func(v *journal.View) (_ []journal.Op, err error) {
		if v != checked {
			op, err = c.replace(ctx, v, journal.Put, key, previous)
		}
		op.Size = f.Size()
		op.Sum = kept.Sum
		op.Blob = journal.Blob{ID: kept.ID, Holders: [2]string{op.Node, kept.Peer}}
		op.IsAppend = extends(v, &op, f)
		recordSaved(&op, f.Saved)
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
func extends(v *journal.View, op *journal.Op, content io.ReaderAt) bool {
	// Filling an empty file, which a program may have created as a placeholder, is not an append.
	if op.PreviousSize == 0 || op.Size <= op.PreviousSize || op.Size > maxAppendBytes {
		return false
	}
	old := v.Last(op.Key)
	if old == nil || old.Size != op.PreviousSize || old.LinkTarget != "" {
		return false
	}
	sum, err := blobstore.Sum(io.NewSectionReader(content, 0, old.Size), old.Size)
	return err == nil && sum == old.Sum
}

// track returns the object that op produces, and makes the worker record its stored version once op is applied.
func (c *Client) track(op *journal.Op) objstore.Info {
	c.worker.versions.ContainsOrAdd(op.ID, "")
	return infoOf(op)
}

// replace returns an operation that overwrites the given version of key.
func (c *Client) replace(
	ctx context.Context, v *journal.View, kind journal.Kind, key, previous string,
) (journal.Op, error) {
	old, err := c.expect(ctx, v, key, previous)
	if errors.Is(err, errStale) && v.LastPending(key) != nil {
		err = fmt.Errorf("%w: %w", err, writable.ErrPendingChange)
	}
	if err == nil && old.ETag == "" && !c.link.Bucket.IsObjectStore() { // a directory would block the upload
		var page objstore.Page
		page, _, err = c.List(ctx, objstore.Query{}, objstore.ListRequest{Prefix: key, Delimiter: "/"})
		if slices.Contains(page.Prefixes, key+"/") {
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
	if err := errors.Join(syncErr, err); err != nil {
		return objstore.Info{}, err
	}
	temp, err := c.putSpill(ctx, w, key, content)
	if err != nil {
		return temp, err
	}
	info, err := c.Move(ctx, temp, key, previous)
	if errors.Is(err, errStale) {
		_ = w.Delete(ctx, temp.Key, "", objstore.AnyObject) // AbortUploads tries again
	}
	if err == nil && c.await(ctx) == nil { // the file is durable regardless
		info.ETag = c.Resolve(info.ETag)
		if !c.worker.forged.Load() && !journal.IsPending(info.ETag) {
			c.worker.populate(ctx, c.link.Bucket.Object(info), content)
		}
	}
	return info, err
}

// putSpill stores the content of key under a temporary name. In a directory origin, it makes the file in the directory
// of key, which determines its group and ACL.
func (c *Client) putSpill(
	ctx context.Context, w objstore.Publisher, key string, content staging.Content,
) (objstore.Info, error) {
	name := spillPrefix + rand.Text()
	if c.link.Bucket.IsObjectStore() {
		w, err := c.link.keepingKey(ctx, w, key, content.Saved)
		if err != nil {
			return objstore.Info{}, err
		}
		return w.Put(ctx, c.link.Prefix+name, content.SectionReader, "", content.Saved)
	}
	token, err := w.Prepare(ctx, objstore.Upload{
		Key: key, Size: content.Size(), TempDir: c.link.Prefix, Saved: content.Saved,
		Open: func() io.ReaderAt { return content.SectionReader },
	})
	if err != nil {
		return objstore.Info{}, err
	}
	var info objstore.Info
	spills, err := c.spillDir(w, token)
	if err == nil {
		info, err = w.Complete(ctx, spills+name, token, "")
	}
	if err != nil {
		_ = w.Abort(ctx, key, token) // AbortUploads tries again
	}
	return info, err
}

// spillDir returns a directory of a directory origin in which the file with the key prepared gains no readers.
func (c *Client) spillDir(w objstore.Publisher, prepared string) (string, error) {
	home, _ := path.Split(prepared)
	files, ok := w.(*dir.Writer)
	if !ok || home == c.link.Prefix || dir.Inspect(c.link.Bucket.Origin).IsReachableByAll(home) {
		return c.link.Prefix, nil
	}
	private := c.link.Prefix + privateSpillDir
	return private, files.EnsurePrivateDir(private)
}

// copyFrom makes src the source of op. pending is the pending operation that creates src, or nil if src is uploaded.
func copyFrom(op *journal.Op, src objstore.Info, pending *journal.Op) {
	op.From = src.Key
	op.FromVersion = src.ETag
	op.Size = src.Size
	op.LinkTarget = src.LinkTarget
	saved := objstore.Saved{Mode: objstore.ModeWithout(src.Withheld)}
	if pending != nil {
		op.Sum = pending.Sum
		op.Blob = pending.Blob
		saved = savedOf(pending)
	}
	saved.FileTime = cmp.Or(src.FileTime, max(src.ModTime.UnixNano(), 0))
	recordSaved(op, saved)
}

// Move renames an object through the journal; see [objstore.Namespace.Move]. It returns [objstore.ErrChanged] if the
// source or the target does not have the expected version. It also returns errors from the journal, such as
// [journal.ErrDiscarded].
func (c *Client) Move(ctx context.Context, from objstore.Info, to, previous string) (info objstore.Info, err error) {
	c.streaks.reset()
	q := c.about(from, objstore.Info{Key: to, ETag: previous})
	err = c.change(ctx, q, func(v *journal.View) ([]journal.Op, error) {
		src, err := c.expect(ctx, v, from.Key, from.ETag)
		if err != nil || src.ETag == "" {
			return nil, cmp.Or(err, errStale)
		}
		op, err := c.replace(ctx, v, journal.Copy, to, previous)
		copyFrom(&op, src, v.LastPending(src.Key))
		info = c.track(&op)
		return []journal.Op{op, c.newOp(journal.Delete, src)}, err
	})
	return info, err
}

// Delete deletes an object through the journal. Unlike [objstore.Namespace.Delete], it requires a version. It returns
// [objstore.ErrChanged] if key has another version, and any error from the journal.
func (c *Client) Delete(ctx context.Context, key, version string, _ objstore.Target) error {
	_, err := c.delete(ctx, key, version)
	return err
}

func (c *Client) delete(ctx context.Context, key, version string) (wasMissing bool, err error) {
	q := c.about(objstore.Info{Key: key, ETag: version})
	err = c.change(ctx, q, func(v *journal.View) ([]journal.Op, error) {
		old, err := c.expect(ctx, v, key, version)
		wasMissing = old.ETag == "" && (err == nil || errors.Is(err, errStale))
		if wasMissing {
			return nil, nil
		}
		return []journal.Op{c.newOp(journal.Delete, old)}, err
	})
	return wasMissing, err
}

// AbortUploads aborts the unfinished uploads under dir that started before the given time. It also deletes the unused
// temporary objects that Store left before that time. It attempts both steps, and joins their errors.
func (c *Client) AbortUploads(ctx context.Context, dir string, before time.Time) error {
	w, err := c.link.writer()
	if err != nil {
		return err
	}
	err = c.deleteSpills(ctx, w, c.link.Prefix, before)
	if !c.link.Bucket.IsObjectStore() {
		err = errors.Join(err, c.deleteSpills(ctx, w, c.link.Prefix+privateSpillDir, before))
	}
	return errors.Join(err, w.AbortUploads(ctx, dir, before))
}

// deleteSpills deletes the objects that [Client.spill] stored in dir before a time and that no rename needs.
func (c *Client) deleteSpills(ctx context.Context, w objstore.Publisher, dir string, before time.Time) error {
	spills := dir + spillPrefix
	page, err := c.link.list(ctx, objstore.ListRequest{Prefix: spills, Delimiter: "/"})
	unused := slices.DeleteFunc(page.Objects, func(info objstore.Info) bool {
		return !strings.HasPrefix(info.Key, spills) || info.ModTime.IsZero() || !info.ModTime.Before(before)
	})
	if err != nil || len(unused) == 0 {
		return err
	}
	s, err := c.link.log.Read(ctx)
	if err != nil {
		return err
	}
	for _, info := range unused {
		if !slices.ContainsFunc(s.Pending(), func(op journal.Op) bool { return op.From == info.Key }) {
			err = errors.Join(err, w.Delete(ctx, info.Key, "", objstore.AnyObject))
		}
	}
	return err
}
