package fuse

import (
	"context"
	"strconv"
	"strings"
	"syscall"

	"github.com/cespare/xxhash/v2"
	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Extended attributes.
const (
	xattrETag        = "user.shardwell.etag"
	xattrVersion     = "user.shardwell.version"      // object ID, 32 hexadecimal digits
	xattrSource      = "user.shardwell.source"       // URI
	xattrCached      = "user.shardwell.cached"       // fraction on this node, 0.0000 to 1.0000
	xattrCachedBytes = "user.shardwell.cached_bytes" // bytes on this node
	xattrPlan        = "user.shardwell.plan"         // plan progress; on directories, unlisted
	xattrNode        = "user.shardwell.node"         // this node; see nodeToken; on files, unlisted
	xattrOwners      = "user.shardwell.owners"       // the owner in each zone, one per line; on files, unlisted
)

var (
	fileXattrs = []string{xattrETag, xattrVersion, xattrSource, xattrCached, xattrCachedBytes}
	dirXattrs  = []string{xattrSource}
)

func (f *fileSystem) ListXAttr(_ <-chan struct{}, h *gofuse.InHeader, dest []byte) (uint32, gofuse.Status) {
	n, err := f.ns.Stat(h.NodeId)
	if err != nil {
		return 0, gofuse.Status(toErrno(err))
	}
	names := fileXattrs
	if n.Kind == tree.Dir {
		names = dirXattrs
	}
	return copyXattr(dest, strings.Join(names, "\x00")+"\x00")
}

func (f *fileSystem) GetXAttr(_ <-chan struct{}, h *gofuse.InHeader, attr string, dest []byte) (uint32, gofuse.Status) {
	var value string
	n, err := f.ns.Stat(h.NodeId)
	switch {
	case err != nil:
	case n.Kind == tree.File:
		value, err = f.fileXattr(f.conn.Context(h), n.ID, attr)
	case attr == xattrPlan:
		value = f.next.Describe(process.User(h.Pid, h.Uid))
	case attr == xattrSource:
		value, err = f.ns.DirKey(n.ID)
		value = f.cfg.keyURI(value)
	default:
		err = syscall.ENODATA
	}
	if err != nil {
		return 0, gofuse.Status(toErrno(err))
	}
	return copyXattr(dest, value)
}

func (f *fileSystem) fileXattr(ctx context.Context, id uint64, attr string) (string, error) {
	obj, err := f.ns.Object(id)
	switch {
	case err != nil:
		return "", err
	case attr == xattrETag:
		return chunk.ParseVersion(obj.ETag).ETag, nil
	case attr == xattrVersion:
		return obj.ID().String(), nil
	case attr == xattrSource:
		return obj.URI(), nil
	case attr == xattrNode && f.cfg.Owners != nil:
		return nodeToken(f.cfg.Node), nil
	case attr == xattrOwners && f.cfg.Owners != nil:
		var tokens []string
		for _, id := range f.cfg.Owners(obj) {
			tokens = append(tokens, nodeToken(id))
		}
		return strings.Join(tokens, "\n"), nil
	case attr != xattrCached && attr != xattrCachedBytes:
		return "", syscall.ENODATA
	}
	// Cache residency reveals what other tenants have read.
	if err := f.ns.Authorize(ctx, id); err != nil {
		return "", err
	}
	file, err := f.cfg.Data.Open(obj)
	if err != nil {
		return "", err
	}
	defer file.Close()
	if attr == xattrCachedBytes {
		return strconv.FormatInt(file.CachedBytes(), 10), nil
	}
	fraction := 1.0
	if obj.Size > 0 {
		fraction = float64(file.CachedBytes()) / float64(obj.Size)
	}
	return strconv.FormatFloat(fraction, 'f', 4, 64), nil
}

// nodeToken returns the name of a node in attributes. Loaders only compare these names, so tenants need not see IDs.
// An owner follows from the object's version and the ring, and so says nothing about what anyone has read.
func nodeToken(id string) string { return strconv.FormatUint(xxhash.Sum64String(id), 16) }

// copyXattr copies value to dest, or reports its size if dest is too small.
func copyXattr(dest []byte, value string) (uint32, gofuse.Status) {
	if len(dest) < len(value) {
		return uint32(len(value)), gofuse.ERANGE
	}
	return uint32(copy(dest, value)), gofuse.OK
}
