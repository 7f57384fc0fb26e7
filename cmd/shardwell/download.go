package main

import (
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/objects"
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
	linkTarget   string // if the object is a symbolic link
}

// begin truncates the file and reserves space. It runs again if the node restarts.
func (i *download) begin(e objects.Entry) error {
	i.g.bytes.Add(-i.copied)
	i.end()
	if _, err := i.Seek(0, io.SeekStart); err != nil {
		return err
	}
	if err := i.Truncate(0); err != nil {
		return err
	}
	if err := i.g.space.reserve(i.File, e.Size); err != nil {
		return err
	}
	i.size = e.Size
	i.linkTarget = e.LinkTarget
	return nil
}

func (i *download) write(p []byte) error {
	n, err := i.Write(p)
	i.copied += int64(n)
	i.g.bytes.Add(int64(n))
	i.g.space.release(int64(n))
	return err
}

// publish renames the completed temporary file part to its final name. If the object is a symbolic link, publish
// leaves it to [getter.createLinks].
func (i *download) publish(part, to string) error {
	if i.linkTarget != "" {
		i.g.links.addLink(to, i.linkTarget)
		return i.g.root.Remove(part)
	}
	if err := i.g.root.Rename(part, to); err != nil {
		return err
	}
	i.g.links.addFile(to)
	i.g.files.Add(1)
	return nil
}

// end releases the unused part of the reservation.
func (i *download) end() {
	i.g.space.release(i.size - i.copied)
	i.size, i.copied = 0, 0
}
