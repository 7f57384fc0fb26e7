package staging

import (
	"errors"
	"io"
	"math"
	"os"
	"sync/atomic"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// linkedMode marks a file that a cache may have linked. The link count would not do: the kernel can
// still read the file for a mount after the cache has removed its name.
const linkedMode = 0o700

var errFrozen = errors.New("the staging file has been given away already")

// A Content reads a staging file and provides its checksums. It is safe for concurrent use. Its reads fail once the
// file has been closed or replaced with a copy.
type Content struct {
	*io.SectionReader
	Saved objstore.Saved // of the File

	file   *os.File
	sums   *checksums
	dir    string
	space  *space
	frozen *atomic.Bool // of the File
}

var _ chunk.LocalFile = Content{}

// Content syncs the file and returns its content for an upload. It fails if the sync fails. The sync is needed to
// detect that the kernel could not write the data to disk, in which case reads may silently return wrong data.
func (f *File) Content() (Content, error) { return f.content(f.size), f.sync() }

// Draft returns the content of a file that may still change or grow. Data that is read from a draft is valid only under
// two conditions: those bytes do not change afterwards, and a later call of [File.Content] or [File.Keep] succeeds.
func (f *File) Draft() Content { return f.content(math.MaxInt64) }

func (f *File) content(size int64) Content {
	section := io.NewSectionReader(f.file, 0, size)
	return Content{section, f.Saved, f.file, f.sums, f.disk.Dir, f.space, &f.frozen}
}

// Checksum implements [chunk.Checksummer].
func (c Content) Checksum(off, n int64) (uint32, error) { return c.sums.sum(c, off, off+n) }

// Dir implements [chunk.LocalFile].
func (c Content) Dir() string { return c.dir }

// IsCharged implements [chunk.LocalFile].
func (c Content) IsCharged() bool { return c.space.users.Load() > 0 }

// Link implements [chunk.LocalFile] by creating a hard link. The linked content must not change, so the next change to
// the [File] first copies it. Link fails if the tenant's share of the disk has no room for such a copy.
func (c Content) Link(name string) error {
	if err := c.space.files.ChargeShare(c.Size(), 0); err != nil {
		return err
	}
	c.space.files.Release(c.Size(), 0)
	if c.frozen.Swap(true) {
		return errFrozen
	}
	if err := c.file.Chmod(linkedMode); err != nil {
		return err
	}
	return link(c.file, name)
}

// A Kept describes a file that [File.Keep] has made permanent. It is safe for concurrent use.
type Kept struct {
	Path  string
	size  int64 // without the trailer
	sums  *checksums
	dir   string
	space *space
}

// Checksum returns the CRC-32C of the n bytes at off. It uses the checksums that were recorded during sequential
// writes, and reads any other bytes from content. content must hold the same data as the file. All errors come from
// content.
func (k *Kept) Checksum(content io.ReaderAt, off, n int64) (uint32, error) {
	return k.sums.sum(content, off, off+n)
}

// Dir returns the staging directory of the disk that holds the file.
func (k *Kept) Dir() string { return k.dir }

// IsCharged reports whether the file still counts against the budget of that disk.
func (k *Kept) IsCharged() bool { return k.space != nil && k.space.users.Load() > 0 }

// Link creates a hard link to the file, so that a cache can take it over. It first removes the trailer that [File.Keep]
// appended. The trailer stays removed even if the link fails.
func (k *Kept) Link(name string) error {
	if err := errors.Join(os.Chmod(k.Path, linkedMode), os.Truncate(k.Path, k.size)); err != nil {
		return err
	}
	return os.Link(k.Path, name)
}
