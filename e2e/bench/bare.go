package main

import (
	"context"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/e2e/cage"
)

// startServer runs this program with args and waits until it has mounted dir.
func startServer(h *cage.Host, dir string, args ...string) (*cage.Process, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	p, err := h.Start(cage.Command{Name: "bare", Args: append([]string{self}, args...)})
	if err != nil {
		return nil, err
	}
	if err := until(func() error {
		if !p.Running() {
			return fmt.Errorf("bare FUSE server ended: %s", p.Output())
		}
		if !cage.Mounted(dir) {
			return fmt.Errorf("bare FUSE server is not mounted: %s", p.Output())
		}
		return nil
	}); err != nil {
		return nil, err
	}
	return p, nil
}

// cachedCommand is the first argument of the child process that runs serveCached.
const cachedCommand = "bare-cached"

// A cachedFile lets the kernel keep its pages and omit FLUSH.
type cachedFile struct{ fs.MemRegularFile }

func (*cachedFile) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_KEEP_CACHE | fuse.FOPEN_NOFLUSH, 0
}

// serveCached serves the small-file dataset from memory with full kernel caching until dir is
// unmounted.
func serveCached(dir string) error {
	root, timeout, data := new(fs.Inode), time.Hour, make([]byte, smallFileBytes)
	server, err := fs.Mount(dir, root, &fs.Options{
		EntryTimeout: &timeout, AttrTimeout: &timeout,
		MountOptions: fuse.MountOptions{
			DirectMountStrict: true, DirectMountFlags: syscall.MS_RDONLY, FsName: "bare", ExplicitDataCacheControl: true,
		},
		OnAdd: func(ctx context.Context) {
			for i := range smallFileCount {
				file := &cachedFile{fs.MemRegularFile{Data: data}}
				root.AddChild(smallFileName(i), root.NewPersistentInode(ctx, file, fs.StableAttr{}), false)
			}
		},
	})
	if err == nil {
		server.Wait()
	}
	return err
}
