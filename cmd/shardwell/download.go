package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A spaceTracker counts the disk space that unfinished files still need. The zero value is ready to
// use.
type spaceTracker struct {
	mu       sync.Mutex
	reserved int64 // in bytes
}

// reserve reserves n bytes on f's file system. It succeeds if the free space is unknown.
func (r *spaceTracker) reserve(f *os.File, n int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &fs); err == nil && fs.Blocks > 0 {
		blocks := fs.Bavail
		if os.Geteuid() == 0 {
			blocks = fs.Bfree // includes the blocks reserved for root
		}
		if free := int64(blocks)*fs.Frsize - r.reserved; n > free {
			return fmt.Errorf("needs %s, but the free space is %s", size(n), size(free))
		}
	}
	r.reserved += n
	return nil
}

// release cancels the reservation of n bytes.
func (r *spaceTracker) release(n int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reserved -= n
}

// A download is a file being copied.
type download struct {
	*os.File
	g            *getter
	size, copied int64
	checksum     uint32 // of the bytes copied
	object       objects.Entry
}

// begin empties the file and reserves space. It runs again if the node restarts.
func (i *download) begin(e objects.Entry) error {
	if err := i.rewind(); err != nil {
		return err
	}
	i.end()
	if err := i.g.space.reserve(i.File, e.Size); err != nil {
		return err
	}
	i.size = e.Size
	i.object = e
	return nil
}

// rewind discards what has been written. It leaves an empty file alone, because ext4 and XFS answer a truncation by
// flushing the file when it is closed.
func (i *download) rewind() error {
	if i.copied == 0 {
		return nil
	}
	i.g.bytes.Add(-i.copied)
	i.checksum = 0
	if _, err := i.Seek(0, io.SeekStart); err != nil {
		return err
	}
	return i.Truncate(0)
}

func (i *download) write(p []byte) error {
	n, err := i.Write(p)
	i.checksum = chunk.ExtendChecksum(i.checksum, p[:n])
	i.copied += int64(n)
	i.g.bytes.Add(int64(n))
	i.g.space.release(int64(n))
	return err
}

// publish renames the completed temporary file part to its final name, and records that it is a copy of uri. The file
// stays open, and thus locked.
func (i *download) publish(part, to, uri string) error {
	// NFS reports failed writes when a descriptor is closed.
	duplicate, err := unix.FcntlInt(i.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if err := unix.Close(duplicate); err != nil {
		return err
	}
	if err := i.g.root.Rename(part, to); err != nil {
		return err
	}
	writeRecord(int(i.Fd()), uri, i.object, i.checksum)
	return nil
}

// end releases the unused part of the reservation.
func (i *download) end() {
	i.g.space.release(i.size - i.copied)
	i.size, i.copied = 0, 0
}

var errUnchanged = errors.New("the destination has this version")

// file copies one object, unless an earlier command has copied the same version.
func (g *getter) file(ctx context.Context, uri, name, to string, listed objects.Entry) error {
	err := errUnchanged
	if !g.hasCopy(to, objectURI(uri, name), listed) {
		err = g.download(ctx, uri, name, to, listed)
	}
	if !errors.Is(err, errUnchanged) {
		return err
	}
	g.total.Add(-listed.Size)
	g.links.addFile(to)
	g.unchanged.Add(1)
	return nil
}

// hasCopy reports whether the destination has the version e of uri. A mount keeps no records, and looking for one would
// cost it requests.
func (g *getter) hasCopy(to, uri string, e objects.Entry) bool {
	return !g.isInMount && isCopyOf(g.root, to, uri, e)
}

func objectURI(uri, name string) string { return strings.TrimSuffix(tree.DirPrefix(uri)+name, "/") }

// download copies one object to a temporary file and renames it when complete.
func (g *getter) download(ctx context.Context, uri, name, to string, listed objects.Entry) error {
	if dir := path.Dir(to); dir != "." {
		if err := g.makeDirs(uri, dir); err != nil {
			return fmt.Errorf("%s: %w", to, err)
		}
	}
	f, part, err := g.createPart(to, g.modes.limit(copyFileMode, objectURI(uri, name), listed.Version))
	if err != nil {
		return fmt.Errorf("%s: %w", printable.String(to), err)
	}
	in := &download{File: f, g: g}
	req := objects.ReadRequest{URI: uri, Name: name, Options: g.requestOptions(), RefuseStale: !g.allowStale}
	req.Listed = listed
	begin := func(e objects.Entry) error {
		if name == "" && g.hasCopy(to, objectURI(uri, name), e) {
			return errUnchanged
		}
		if name == "" {
			g.total.Store(e.Size)
		}
		if e.Version != listed.Version {
			if err := in.limitMode(objectURI(uri, name), e.Version); err != nil {
				return err
			}
		}
		return in.begin(e)
	}
	err = g.from.Read(ctx, req, begin, in.write)
	if listed.Version != "" && errors.Is(err, objstore.ErrChanged) { // overwritten since the listing
		req.Listed = objects.Entry{}
		err = g.from.Read(ctx, req, begin, in.write)
	}
	in.end()
	isFile := in.object.LinkTarget == ""
	if err == nil && isFile {
		err = in.publish(part, to, objectURI(uri, name))
	}
	if err != nil || !isFile {
		err = cmp.Or(err, g.root.Remove(part)) // before the close, which unlocks the file or makes a mount store it
	}
	err = cmp.Or(err, f.Close())
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", printable.String(to), err)
	case isFile:
		g.links.addFile(to)
		g.files.Add(1)
	default:
		g.links.addLink(to, in.object.LinkTarget) // see createLinks
	}
	return nil
}
