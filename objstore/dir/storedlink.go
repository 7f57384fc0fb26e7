package dir

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

// A [Writer] stores a symbolic link as a regular file with the sticky bit. Linux ignores that bit on files, and no
// other write sets it. Real links would let a tenant redirect the daemon, and every program that uses the directory.

func hasLinkMark(info fs.FileInfo) bool {
	return info.Mode().IsRegular() && info.Mode()&fs.ModeSticky != 0 && info.Size() == objstore.LinkBytes
}

// LinkTarget returns the target of the link that is stored in f, or "" if f is not a stored link. Any error comes from
// reading f.
func LinkTarget(f *os.File) (string, error) {
	info, err := f.Stat()
	if err != nil || !hasLinkMark(info) {
		return "", err
	}
	content := make([]byte, objstore.LinkBytes)
	if _, err := f.ReadAt(content, 0); err != nil {
		return "", err
	}
	target := strings.TrimRight(string(content), "\x00")
	if !objstore.IsLink(info.Size(), target) {
		return "", nil
	}
	return target, nil
}

// headLink is Head for a file that had the mark of a link. It may have been replaced since.
func (s *Store) headLink(key string) (objstore.Info, error) {
	f, err := s.open(key, 0)
	if err != nil {
		return objstore.Info{}, fail(objstore.OpHead, key, err)
	}
	defer f.Close()
	var info objstore.Info
	stat, err := f.Stat()
	if err == nil {
		info = s.infoOf(key, stat)
		info.LinkTarget, err = LinkTarget(f)
	}
	if err != nil {
		return objstore.Info{}, fail(objstore.OpHead, key, err)
	}
	return info, nil
}

// realLink describes key as a stored link. It returns false if key is no symbolic link.
func (s *Store) realLink(key string) (objstore.Info, bool) {
	stat, err := follow(s, key, s.root.Lstat)
	if err != nil || stat.Mode()&fs.ModeSymlink == 0 {
		return objstore.Info{}, false
	}
	info := objstore.Info{Key: key, Size: objstore.LinkBytes, ETag: etagOf(stat), ModTime: stat.ModTime().UTC()}
	info.LinkTarget, err = follow(s, key, s.root.Readlink)
	return info, err == nil && objstore.IsLink(info.Size, info.LinkTarget)
}

// getLink is Get for the version of a real link itself, which a mount shows, and the store if the link dangles.
func (s *Store) getLink(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	link, ok := s.realLink(key)
	if !ok || link.ETag != etag || off > link.Size-n || objstore.CheckSize(ctx, link.Size) != nil {
		return nil, fail(objstore.OpGet, key, fs.ErrNotExist)
	}
	return io.NopCloser(io.NewSectionReader(objstore.LinkContent(link.LinkTarget), off, n)), nil
}

// PutLink implements [objstore.Namespace].
func (w *Writer) PutLink(ctx context.Context, key, target, previous string) (objstore.Info, error) {
	content := io.NewSectionReader(objstore.LinkContent(target), 0, objstore.LinkBytes)
	info, err := w.put(ctx, key, newFile{content: content, mode: sharedMode | unix.S_ISVTX}, previous)
	info.LinkTarget = target
	return info, err
}

// markLink sets the sticky bit of f. Some file systems ignore it without an error.
func markLink(f *os.File) error {
	info, err := f.Stat()
	if err == nil {
		err = f.Chmod(info.Mode() | fs.ModeSticky)
	}
	if err == nil {
		info, err = f.Stat()
	}
	if err == nil && info.Mode()&fs.ModeSticky == 0 {
		return fmt.Errorf("%w: a link needs the sticky bit, which the file system does not keep", objstore.ErrInvalid)
	}
	return err
}
