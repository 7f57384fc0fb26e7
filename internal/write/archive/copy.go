package archive

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxMarkerBytes and orderedMarkers describe the files that may mark a renamed directory as complete:
// small ones that were written last. A rename on S3 uses the same rule.
const (
	maxMarkerBytes = 64 << 10
	orderedMarkers = 8
)

// A copier applies one entry to the archive. Repeating it has no further effect.
type copier struct {
	*leader
	entry  *entry
	store  objstore.Store
	writer objstore.Publisher
}

// copyEntry stores the files of e under their new names, and then removes the old names.
func (l *leader) copyEntry(ctx context.Context, e *entry) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("%s/%s: %w", l.uri(), e.Key, err)
		}
	}()
	origins := l.worker.service.cfg.Origins
	id := l.Identity()
	store, storeErr := origins.Open(ctx, l.Bucket, chunk.Access{Identity: id})
	writer, writerErr := origins.Writer(l.Bucket, id)
	if storeErr != nil {
		return storeErr
	} else if writerErr != nil {
		return writerErr
	}
	c := copier{leader: l, entry: e, store: store, writer: objstore.Using(writer, l.worker.capabilities)}
	if e.Kind == journal.Delete {
		return c.deleteObject(ctx, e.Key)
	}
	files, err := listFiles(l.root, e.path(dataName))
	if err != nil {
		return err
	}
	data, markers := splitMarkers(files)
	save := func(f file) error { return c.save(ctx, f) }
	if err := forEach(ctx, data, parallelCopies, save); err != nil {
		return err
	}
	if err := forEach(ctx, markers, 1, save); err != nil || e.From == "" {
		return err
	}
	removeOld := func(f file) error { return c.deleteObject(ctx, e.From+f.suffix) }
	if err := forEach(ctx, markers, parallelCopies, removeOld); err != nil {
		return err
	}
	if err := forEach(ctx, data, parallelCopies, removeOld); err != nil || e.Kind != journal.MakeDir {
		return err
	}
	return c.moveHistory(ctx)
}

// splitMarkers returns the likely markers among files in the order written, and the other files.
func splitMarkers(files []file) (data, markers []file) {
	slices.SortStableFunc(files, func(a, b file) int { return a.ModTime().Compare(b.ModTime()) })
	for _, f := range slices.Backward(files) {
		if f.Size() <= maxMarkerBytes && len(markers) < orderedMarkers {
			markers = append(markers, f)
		} else {
			data = append(data, f)
		}
	}
	slices.Reverse(markers)
	return data, markers
}

// versionTime returns the time that the archive records for f. It is the file's time to the second. The
// fraction identifies the version, because Lustre keeps only seconds.
func versionTime(f file) time.Time {
	hash := fnv.New64a()
	_, _ = fmt.Fprint(hash, f.inode(), f.ModTime().UnixNano()) // cannot fail
	return time.Unix(f.ModTime().Unix(), int64(hash.Sum64()%uint64(time.Second)))
}

// isCopyOf reports whether an object is known to have the content of f. Small files are not worth the
// risk: markers often have the same size and time.
func isCopyOf(object objstore.Info, f file) bool {
	return f.Size() > maxMarkerBytes && object.Size == f.Size() && object.ModTime.Equal(versionTime(f))
}

// head returns the object with a name. Its ETag is empty if there is none.
func (c copier) head(ctx context.Context, name string) (objstore.Info, error) {
	if err := c.checkName(name); err != nil {
		return objstore.Info{}, err
	}
	info, err := c.store.Head(ctx, c.Prefix+name)
	if errors.Is(err, objstore.ErrNotExist) {
		return objstore.Info{Key: c.Prefix + name}, nil
	}
	info.Key = c.Prefix + name
	return info, err
}

// save stores f under its new name. It copies the object with the old name if that has the same content.
func (c copier) save(ctx context.Context, f file) error {
	target, err := c.head(ctx, c.entry.Name()+f.suffix)
	if err != nil || isCopyOf(target, f) {
		return err
	}
	w := c.writer
	if lister, ok := w.(objstore.TreeLister); ok {
		w = lister.At(stampOf(c.entry.ID), versionTime(f))
	}
	if c.entry.From != "" && f.Size() > maxMarkerBytes {
		source, err := c.head(ctx, c.entry.From+f.suffix)
		if err == nil && isCopyOf(source, f) && c.checkLease() == nil {
			// After a failure, the link still has the content. The object may be in cold storage.
			if _, err := w.Copy(ctx, source, target.Key, target.ETag); err == nil {
				return nil
			}
		}
	}
	content, info, err := openRegular(c.root, c.entry.path(dataName)+f.suffix, os.O_RDONLY)
	if err != nil {
		return err
	}
	defer content.Close()
	if err := c.checkLease(); err != nil {
		return err
	}
	_, err = w.Put(ctx, target.Key, io.NewSectionReader(content, 0, info.Size()), target.ETag)
	return err
}

// deleteObject removes the old name of a file.
func (c copier) deleteObject(ctx context.Context, name string) error {
	if c.checkName(name) != nil {
		return nil // the archive cannot have it
	}
	if err := c.checkLease(); err != nil {
		return err
	}
	return c.writer.Delete(ctx, c.Prefix+name, "")
}

// moveHistory moves what the archive still has under the old name of a directory: the files that were
// deleted from it before the rename.
func (c copier) moveHistory(ctx context.Context) error {
	from := c.entry.From + "/"
	move := func(o objstore.Info) error {
		rest, ok := strings.CutPrefix(o.Key, c.Prefix+from)
		if !ok || c.checkName(from+rest) != nil || c.checkName(c.entry.Key+rest) != nil {
			return nil // a directory marker, or an object that another client has made
		}
		return c.moveObject(ctx, from+rest, c.entry.Key+rest)
	}
	for req := (objstore.ListRequest{Prefix: c.Prefix + from}); ; {
		page, err := c.store.List(ctx, req)
		if err == nil {
			err = forEach(ctx, page.Objects, parallelCopies, move)
		}
		if err != nil || page.Next == "" {
			return err
		}
		req.Token = page.Next
	}
}

func (c copier) moveObject(ctx context.Context, from, to string) error {
	source, err := c.head(ctx, from)
	if err != nil || source.ETag == "" {
		return err
	}
	target, err := c.head(ctx, to)
	if err != nil {
		return err
	}
	if err := c.checkLease(); err != nil {
		return err
	}
	_, err = c.writer.Move(ctx, source, target.Key, target.ETag)
	return err
}
