package main

import (
	"fmt"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/control"
)

// room is what files under way still need of a file system. The zero value is ready.
type room struct {
	mu  sync.Mutex
	due int64 // bytes
}

// take reserves the bytes of a file, unless there is too little left. A file system that does not say how much it has is tried.
func (r *room) take(f *os.File, size int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &fs); err == nil && fs.Blocks > 0 {
		blocks := fs.Bavail
		if os.Geteuid() == 0 {
			blocks = fs.Bfree // the rest is kept for root
		}
		if free := int64(blocks)*fs.Frsize - r.due; size > free {
			return fmt.Errorf("has %s, and there is room for %s", sizeOf(size), sizeOf(max(0, free)))
		}
	}
	r.due += size
	return nil
}

// give takes bytes off that were written, or will not be.
func (r *room) give(n int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.due -= n
}

// incoming is a file that is being copied, and what of it has come.
type incoming struct {
	*os.File
	g            *getter
	size, copied int64
}

// begin empties the file for an object, once more when the node was restarted, and refuses one for which there is no room.
func (i *incoming) begin(e control.Entry) error {
	i.g.bytes.Add(-i.copied)
	i.end()
	if _, err := i.Seek(0, io.SeekStart); err != nil {
		return err
	}
	if err := i.Truncate(0); err != nil {
		return err
	}
	if err := i.g.room.take(i.File, e.Size); err != nil {
		return err
	}
	i.size = e.Size
	return nil
}

func (i *incoming) write(p []byte) error {
	n, err := i.Write(p)
	i.copied += int64(n)
	i.g.bytes.Add(int64(n))
	i.g.room.give(int64(n))
	return err
}

// end gives back the room that was not used.
func (i *incoming) end() {
	i.g.room.give(i.size - i.copied)
	i.size, i.copied = 0, 0
}
