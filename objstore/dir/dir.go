// Package dir implements [objstore.Store] for a directory, typically on a network file system that
// every node mounts at the same path.
//
// A key is a path below the root, without empty, "." or ".." elements. Symbolic links are followed only within the
// root. Listings report links that leave it in [objstore.Page.Skipped], and omit special files, which have no content.
// A link that is created through a mount is stored as a regular file with the sticky bit, and this package never
// follows it. A dangling link appears as such a stored link. An [Inspector] tells mounts about the other real links,
// and about permissions.
//
// The size, modification time and inode number of a file are checked before and after each read.
//
// A system call on a hung file system cannot be canceled, so it may outlast its context.
package dir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/reword"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A Store reads the files below a directory. It is safe for concurrent use.
type Store struct {
	// StampsSince returns the time from which change times are part of versions, or zero for never. It must be the same
	// on all nodes that share cached data. It is optional; set it before the first call.
	StampsSince func() time.Time

	root     *os.Root
	path     string
	realPath string // path without links
	scan     scanner
}

var _ objstore.Store = (*Store)(nil)

// New opens the directory at an absolute path. The error is [objstore.ErrNoBucket] if it is
// missing.
func New(path string) (*Store, error) {
	if !filepath.IsAbs(path) {
		return nil, fmt.Errorf("origin directory %q: must be absolute: %w", path, objstore.ErrInvalid)
	}
	root, err := os.OpenRoot(path)
	if err != nil {
		if class := classOf(err); class == objstore.ErrNotExist {
			err = reword.Error(objstore.ErrNoBucket, "no such directory")
		} else if class != nil {
			err = fmt.Errorf("%w: %w", class, err)
		}
		return nil, fmt.Errorf("origin directory %q: %w", path, err)
	}
	realPath, err := filepath.EvalSymlinks(path)
	if err != nil {
		realPath = path
	}
	return &Store{root: root, path: path, realPath: realPath, scan: scanner{maxNames: maxWindowNames}}, nil
}

// Close closes the directory. Open bodies remain readable. It returns the error of [os.Root.Close].
func (s *Store) Close() error { return s.root.Close() }

// Origin returns the canonical URL of a directory, such as "file:///mnt/data".
func Origin(path string) string { return "file://" + filepath.Clean(path) }

// checkKey rejects keys that os.Root would resolve to a different name.
func checkKey(key string) error {
	if key == "" || len(key) > chunk.MaxKeyBytes || strings.IndexByte(key, 0) >= 0 {
		return fmt.Errorf("%w: key of %d bytes", objstore.ErrInvalid, len(key))
	}
	for part := range strings.SplitSeq(key, "/") {
		if part == "" || part == "." || part == ".." {
			return fmt.Errorf("%w: %w", objstore.ErrNotExist, errors.New("not a valid path"))
		}
	}
	return nil
}

// classOf returns the objstore error class of a system error, or nil if it is transient.
func classOf(err error) error {
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR), errors.Is(err, syscall.ENAMETOOLONG),
		errors.Is(err, syscall.EISDIR), errors.Is(err, syscall.ELOOP), errors.Is(err, syscall.ENXIO):
		return objstore.ErrNotExist
	case errors.Is(err, fs.ErrPermission):
		return objstore.ErrPermission
	case errors.Is(err, syscall.ESTALE):
		return objstore.ErrChanged
	case errors.Is(err, fs.ErrInvalid), errors.Is(err, fs.ErrClosed):
		return objstore.ErrInvalid
	case isEscape(err):
		return objstore.ErrPermission
	}
	return nil
}

// errEscape returns the unexported error with which os.Root rejects a path outside the root.
var errEscape = sync.OnceValue(func() error {
	root, err := os.OpenRoot("/")
	if err != nil {
		return err
	}
	defer root.Close()
	_, err = root.Stat("..")
	if pe := (*fs.PathError)(nil); errors.As(err, &pe) {
		return pe.Err
	}
	return err
})

// isEscape reports whether err was caused by a link that leaves the root.
func isEscape(err error) bool {
	var pe *fs.PathError
	return errors.As(err, &pe) && pe.Err == errEscape()
}

// fail adds the operation, key and error class to err.
func fail(op objstore.Op, key string, err error) error {
	if class := classOf(err); class != nil && !errors.Is(err, class) {
		if op == objstore.OpGet && class == objstore.ErrNotExist {
			class = objstore.ErrChanged // the version existed when it was looked up
		}
		err = fmt.Errorf("%w: %w", class, err)
	}
	return fmt.Errorf("%s %q: %w", op, key, err)
}

// Head implements [objstore.Store]. A key that ends in a slash names a directory.
func (s *Store) Head(ctx context.Context, key string) (objstore.Info, error) {
	if strings.HasSuffix(key, "/") {
		info, err := s.headDir(ctx, key)
		if err != nil {
			return objstore.Info{}, fail(objstore.OpHead, key, err)
		}
		return info, nil
	}
	if err := errors.Join(ctx.Err(), checkKey(key)); err != nil {
		return objstore.Info{}, fail(objstore.OpHead, key, err)
	}
	info, err := s.stat(key)
	if classOf(err) == objstore.ErrNotExist {
		if link, ok := s.realLink(key); ok {
			return link, nil
		}
	}
	if err != nil {
		return objstore.Info{}, fail(objstore.OpHead, key, err)
	}
	if !info.Mode().IsRegular() {
		return objstore.Info{}, fail(objstore.OpHead, key, fmt.Errorf("%w: not a regular file", objstore.ErrNotExist))
	}
	if hasLinkMark(info) {
		return s.headLink(key)
	}
	found := s.infoOf(key, info)
	found.FileTime = s.fileTime(key, info)
	return found, nil
}

// Get implements [objstore.Store].
func (s *Store) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	if off < 0 || n <= 0 {
		return nil, fail(objstore.OpGet, key, fmt.Errorf("range [%d, +%d): %w", off, n, objstore.ErrInvalid))
	}
	if err := errors.Join(ctx.Err(), checkKey(key)); err != nil {
		return nil, fail(objstore.OpGet, key, err)
	}
	f, err := s.open(key, 0)
	if classOf(err) == objstore.ErrNotExist {
		return s.getLink(ctx, key, etag, off, n)
	}
	if err != nil {
		return nil, fail(objstore.OpGet, key, err)
	}
	b := &body{ctx: ctx, file: f, key: key, etag: etag, off: off, left: n}
	if err := cmp.Or(awaitNextTick(ctx, f), b.check()); err != nil {
		_ = f.Close() // read-only
		if errors.Is(err, objstore.ErrChanged) {
			if link, err := s.getLink(ctx, key, etag, off, n); err == nil {
				return link, nil
			}
		}
		return nil, fail(objstore.OpGet, key, err)
	}
	return b, nil
}

// awaitNextTick waits until a write to f would change its times, so that the data which is then read is the
// last of its version. Linux advances file times every 10 ms at most, and Lustre keeps only whole seconds.
func awaitNextTick(ctx context.Context, f *os.File) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	for _, changed := range []time.Time{info.ModTime(), changeTime(info)} {
		tick := tickOf(changed)
		if age := time.Since(changed); age.Abs() < tick {
			return backoff.Sleep(ctx, tick-age)
		}
	}
	return nil
}

// tickOf returns for how long further changes can get the file time t.
func tickOf(t time.Time) time.Duration {
	const tick = 10 * time.Millisecond
	if t.Nanosecond() == 0 {
		return tick + time.Second
	}
	return tick
}

// A body reads a range of one file version.
type body struct {
	ctx       context.Context
	file      *os.File
	key, etag string
	off, left int64
}

// check verifies that the file still has the requested version.
func (b *body) check() error {
	info, err := b.file.Stat()
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() || !hasVersion(info, b.etag) {
		return objstore.ErrChanged
	}
	if err := objstore.CheckSize(b.ctx, info.Size()); err != nil {
		return err
	}
	if b.off > info.Size()-b.left {
		return fmt.Errorf("range [%d, +%d) of %d bytes: %w", b.off, b.left, info.Size(), objstore.ErrInvalid)
	}
	return nil
}

// Read checks the version after reading, before it returns any bytes.
func (b *body) Read(p []byte) (int, error) {
	if b.left == 0 {
		return 0, io.EOF
	}
	if err := b.ctx.Err(); err != nil {
		return 0, fail(objstore.OpGet, b.key, err)
	}
	if int64(len(p)) > b.left {
		p = p[:b.left]
	}
	n, err := b.file.ReadAt(p, b.off)
	if cerr := b.check(); cerr != nil {
		return 0, fail(objstore.OpGet, b.key, cerr)
	}
	b.off += int64(n)
	b.left -= int64(n)
	if err == io.EOF && b.left > 0 {
		err = io.ErrUnexpectedEOF
	}
	if err != nil && b.left > 0 {
		return n, fail(objstore.OpGet, b.key, err)
	}
	return n, nil
}

func (b *body) Close() error { return b.file.Close() }
