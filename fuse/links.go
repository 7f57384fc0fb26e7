package fuse

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/tree"
)

// The namespace of a read-only mount records a symbolic link as a file. A reply about a node that
// [namespace.Node.MayBeLink] therefore needs setLinkAttr, which can block.

// setLinkAttr turns the attributes of n into those of a link, if it is one.
func (f *fileSystem) setLinkAttr(ctx context.Context, n namespace.Node, out *gofuse.Attr) error {
	if !n.MayBeLink() {
		return nil
	}
	target, _, err := f.ns.LinkTarget(ctx, n.ID)
	if target != "" {
		out.Mode = syscall.S_IFLNK | 0o777
		out.Size = uint64(len(target))
	}
	return err
}

// Readlink serves both readlink(2) and the kernel's path walk. It refuses a target that could leave the mount,
// because a dataset must not be able to redirect a program to the program's own files.
func (f *fileSystem) Readlink(_ <-chan struct{}, h *gofuse.InHeader) ([]byte, gofuse.Status) {
	target, isSafe, err := f.ns.LinkTarget(f.conn.Context(h), h.NodeId)
	switch {
	case errors.Is(err, namespace.ErrStale), err == nil && target == "": // the link has been replaced
		return nil, gofuse.Status(syscall.ESTALE) // the kernel repeats the lookup
	case err != nil:
		return nil, f.dirStatus(err, "readlink", f.ns.Parent(h.NodeId), "")
	case !isSafe:
		return nil, gofuse.EACCES
	}
	return []byte(target), gofuse.OK
}

// linkNotices names the first link that Readlink refuses, if the mount has seen one.
func (f *fileSystem) linkNotices() []string {
	skipped := f.ns.SkippedKeys()
	i := slices.IndexFunc(skipped, func(k namespace.SkippedKey) bool { return k.Reason == tree.OutwardLink.String() })
	if i < 0 {
		return nil
	}
	return []string{fmt.Sprintf("%q %s: only a writable mount follows it", skipped[i].Key, skipped[i].Reason)}
}
