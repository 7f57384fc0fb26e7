package dir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

// fileTimeXattr holds a file's ETag and its [objstore.Info.FileTime]. The real modification time stays that of the
// save, because versions and the order of an archive depend on it. The ETag voids the record when the content changes.
const fileTimeXattr = "user.shardwell.time"

// maxFileTimeBytes is enough for three hexadecimal numbers and a decimal one.
const maxFileTimeBytes = 80

// markFileTime records the time that a program has set for f. A file system without extended attributes ignores it.
func markFileTime(f *os.File, fileTime int64) error {
	stat, err := f.Stat()
	if err != nil {
		return err
	}
	err = unix.Fsetxattr(int(f.Fd()), fileTimeXattr, fmt.Append(nil, etagOf(stat), " ", fileTime), 0)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	return err
}

// fileTime returns the time that markFileTime has recorded for the file at key, or 0.
func (s *Store) fileTime(key string, stat fs.FileInfo) int64 {
	text := make([]byte, maxFileTimeBytes)
	n, err := unix.Getxattr(filepath.Join(s.realPath, key), fileTimeXattr, text)
	if err != nil {
		return 0
	}
	number, isCurrent := strings.CutPrefix(string(text[:n]), etagOf(stat)+" ")
	fileTime, err := strconv.ParseInt(number, 10, 64)
	if !isCurrent || err != nil {
		return 0
	}
	return fileTime
}

var _ objstore.FileDater = (*Writer)(nil)

// SetFileTime implements [objstore.FileDater]. A tenant must own the file.
func (w *Writer) SetFileTime(_ context.Context, version objstore.Info, fileTime int64) (objstore.Info, error) {
	err := w.withFile(version.Key, func(f *os.File, _ location) error {
		var st unix.Stat_t
		stat, err := f.Stat()
		if err := errors.Join(err, unix.Fstat(int(f.Fd()), &st)); err != nil {
			return err
		}
		if !hasVersion(stat, version.ETag) {
			return objstore.ErrChanged
		}
		if !w.tenant.mayChangeMode(&st) {
			return fs.ErrPermission
		}
		return markFileTime(f, fileTime)
	})
	version.FileTime = fileTime
	return w.store.restamp(version), err
}
