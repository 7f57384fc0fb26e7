package dir

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

// madeXattr is the extended attribute that holds the time passed to MakeDirAt, in RFC 3339 format. The modification
// time cannot hold it, because that advances whenever a delayed upload arrives in the directory.
const madeXattr = "user.shardwell.made"

// MakeDirAt implements [objstore.DirDater]. If the file system lacks extended attributes, the time is not recorded.
func (w *Writer) MakeDirAt(ctx context.Context, dir string, made time.Time) error {
	if err := w.MakeDir(ctx, dir); err != nil {
		return err
	}
	return w.locate(dir, func(l location) error {
		f, err := l.open(unix.O_DIRECTORY)
		if err != nil {
			return nil // the directory exists, which is all that must succeed
		}
		_ = unix.Fsetxattr(int(f.Fd()), madeXattr, []byte(made.UTC().Format(time.RFC3339Nano)), 0)
		return f.Close()
	})
}

// headDir describes a directory, whose name ends in a slash, like a marker object.
func (s *Store) headDir(ctx context.Context, dir string) (objstore.Info, error) {
	name := strings.TrimSuffix(dir, "/")
	if err := errors.Join(ctx.Err(), checkKey(name)); err != nil {
		return objstore.Info{}, err
	}
	f, err := s.open(name, unix.O_DIRECTORY)
	if err != nil {
		return objstore.Info{}, err
	}
	defer f.Close()
	stat, err := f.Stat()
	if err != nil {
		return objstore.Info{}, err
	}
	if !stat.IsDir() {
		return objstore.Info{}, fmt.Errorf("%w: not a directory", objstore.ErrNotExist)
	}
	info := objstore.Info{Key: dir, ETag: etagOf(stat), ModTime: stat.ModTime().UTC()}
	info.Withheld = objstore.WithheldByDir(uint32(stat.Mode().Perm()))
	value := make([]byte, len(time.RFC3339Nano))
	n, _ := unix.Fgetxattr(int(f.Fd()), madeXattr, value) // -1 if there is none
	made, err := time.Parse(time.RFC3339Nano, string(value[:max(n, 0)]))
	if err == nil {
		info.ModTime = made
	}
	return info, nil
}
