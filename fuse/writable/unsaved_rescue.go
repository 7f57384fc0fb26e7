package writable

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// UnsavedDir is [tree.UnsavedDir].
const UnsavedDir = tree.UnsavedDir

const (
	// maxRescuedBytes is the largest file that is copied to UnsavedDir. It is enough for tables and shards. A larger
	// file is probably an incomplete checkpoint, which is useless.
	maxRescuedBytes = 1 << 30
	// maxUnsavedFiles and maxUnsavedBytes bound UnsavedDir. One page lists it.
	maxUnsavedFiles = 256
	maxUnsavedBytes = 64 << 30
	// maxTrimmed bounds the deletions of one pass, because all nodes of a killed job trim at once.
	maxTrimmed = 32
	// rescueTimeout bounds the time for which a failing origin keeps a discarded file in staging. It grows
	// with the bytes that await their rescue.
	rescueTimeout = 15 * time.Second
	// parallelRescues handles the files of 64 ranks within kernel.ExitGrace at a latency of 100 ms.
	parallelRescues = 16
	// maxRescuedPathBytes leaves room in a name for the time and the reason.
	maxRescuedPathBytes = 200
	// unsavedTimeLayout makes names sort by age.
	unsavedTimeLayout = "20060102T150405.000000000Z-"
)

// unsavedName returns a file name that has the current time and the end of path.
func unsavedName(path string) string {
	path = url.PathEscape(path)
	return time.Now().UTC().Format(unsavedTimeLayout) + path[max(0, len(path)-maxRescuedPathBytes):]
}

// acknowledge marks changes that no writer is waiting for any more. If they can be stored neither under their name nor
// in UnsavedDir, they stay on the node's disk, even if the daemon is killed.
func (f file) acknowledge() {
	s := f.current()
	if f.staged == nil || !s.unsaved() {
		return
	}
	if err := f.staged.Label(unsavedName(f.fs.cfg.Bucket.Object(s.info()).URI())); err != nil {
		f.fs.cfg.Logger.Error("cannot protect unsaved changes from the end of the daemon", "key", s.key, "error", err)
	}
}

// rescue takes the staging file of changes that are being discarded, and makes one attempt to put it in
// UnsavedDir. Of a log that is too large, it keeps the end. reason becomes the extension.
func (f file) rescue(lost *loss, reason string) {
	s := f.current()
	staged := f.staged
	if staged == nil || !s.unsaved() || s.Size == 0 {
		return
	}
	f.staged = nil
	if s.Size > maxRescuedBytes && !s.Log {
		path, _ := staged.Abandon() // keeps only what was acknowledged; after an error, the next daemon does
		lost.place.Store(path)
		return
	}
	c := f.fs
	dir := c.unsavedDirOf(s.key)
	key := fmt.Sprintf("%s%s.%s", dir, unsavedName(lost.path), reason)
	lost.place.Store(strings.TrimSuffix(c.pathOf(dir), "/"))
	c.goStore(func() {
		defer staged.Close()
		if err := c.putUnsaved(staged, key); err != nil {
			if errors.Is(err, errNoParent) {
				_ = staged.Label(unsavedName(c.cfg.Bucket.Object(s.info()).URI())) // otherwise Abandon drops it
			}
			path, keepErr := staged.Abandon()
			lost.place.Store(path)
			c.cfg.Logger.Warn("cannot keep a copy of a discarded file at the origin", "key", s.key,
				"local_copy", path, "error", errors.Join(err, keepErr))
			return
		}
		c.cfg.Logger.Warn("kept a copy of a discarded file", "key", s.key, "copy", key)
	})
}

func (c *core) putUnsaved(staged *staging.File, key string) error {
	size := min(staged.Size(), maxRescuedBytes)
	queued := c.rescueBytes.Add(size)
	defer c.rescueBytes.Add(-size)
	ctx, cancel := context.WithTimeout(c.rescueCtx, rescueTimeout+maxStoreTime(queued))
	defer cancel()
	if err := c.rescues.Acquire(ctx, 1); err != nil {
		return err
	}
	defer c.rescues.Release(1)
	content, contentErr := staged.Content()
	w, writerErr := c.unsavedWriter()
	if err := errors.Join(contentErr, writerErr); err != nil {
		return err
	}
	dir, _ := path.Split(key)
	if err := c.checkParent(ctx, strings.TrimSuffix(dir, "/")); err != nil { // the copy would bring it back
		return err
	}
	isRescued := func(_ int, file objstore.Info) bool {
		return !strings.HasPrefix(file.Key, dir+previousPrefix) && !strings.HasPrefix(file.Key, dir+latePrefix)
	}
	// Trimming first keeps the bounds if the origin refuses deletions.
	if err := c.origin.trim(ctx, w, dir, maxUnsavedFiles-1, maxUnsavedBytes-size, isRescued); err != nil {
		return err
	}
	end := io.NewSectionReader(content, content.Size()-size, size)
	if _, err := w.Put(ctx, key, end, "", objstore.Saved{}); err != nil {
		return err
	}
	_ = c.origin.trim(ctx, w, dir, maxUnsavedFiles, maxUnsavedBytes, isRescued) // for concurrent rescues
	return nil
}

func (c *core) unsavedDir() string { return c.cfg.Prefix + UnsavedDir + "/" }

// unsavedDirOf returns the directory for the copies of the file at key. In an object store it lies beside the file, so
// that the same policy applies to both. A file system has one private directory for all.
func (c *core) unsavedDirOf(key string) string {
	dir, _ := path.Split(key)
	if !c.cfg.Bucket.IsObjectStore() {
		return c.unsavedDir()
	}
	return dir + UnsavedDir + "/"
}

// unsavedWriter returns the writer for UnsavedDir. It writes to the origin itself, because with peer durability a
// refusal would block all later changes.
func (c *core) unsavedWriter() (objstore.Writer, error) {
	w, err := c.cfg.Backend.Origin()
	if files, ok := w.(privateDirMaker); ok && err == nil {
		return files.MakePrivateDir(c.unsavedDir())
	}
	return w, err
}

// A privateDirMaker writes to a file system, where a rescued file may come from a private directory.
type privateDirMaker interface {
	MakePrivateDir(dir string) (objstore.Writer, error)
}

// trim deletes files, lowest names first, until the rest are within the bounds files and bytes. It considers only the
// files that start with prefix and for which counts is true. If that needs more than maxTrimmed deletions, it makes a
// random selection of them and returns an error.
func (o origin) trim(
	ctx context.Context, w objstore.Namespace, prefix string, files int, bytes int64,
	counts func(index int, file objstore.Info) bool,
) error {
	page, _, err := o.Metadata.List(ctx, o.query(), objstore.ListRequest{Prefix: prefix, Delimiter: "/"})
	if err != nil {
		return err
	}
	var excess []string
	for i, object := range slices.Backward(page.Objects) {
		if !counts(i, object) {
			continue
		}
		files--
		bytes -= object.Size
		if files < 0 || bytes < 0 {
			excess = append(excess, object.Key)
		}
	}
	for deleted, i := range rand.Perm(len(excess)) {
		if deleted == maxTrimmed {
			return fmt.Errorf("%s is full", prefix)
		}
		if err := w.Delete(ctx, excess[i], "", objstore.AnyObject); err != nil {
			return err
		}
	}
	return nil
}
