// Package direct implements bucket durability: a change is acknowledged when the origin has stored it.
//
// For example, close on a new checkpoint file returns after its upload has completed. The parts
// of a large file are sent while it is being written. The content
// then enters the cluster's cache, so that a restore does not download it again. Package writeback
// implements the alternative, peer durability.
package direct

import (
	"context"
	"errors"
	"io"

	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Origins opens buckets for writing.
type Origins interface {
	Writer(objstore.Bucket, chunk.Identity) (objstore.Publisher, error)
}

// A Cache is the read cache. It is updated after each change to the origin, on a best-effort basis.
type Cache interface {
	Insert(ctx context.Context, obj chunk.Object, content io.ReaderAt) // on this node only
	Populate(ctx context.Context, obj chunk.Object, content io.ReaderAt)
	Copy(ctx context.Context, from, to chunk.Object)
	Drop(chunk.Object)
}

// A Backend stores the changes of one mount. All fields except Prefix, Tenant and DeniesDeletion are required and must
// not change after the first call. It is safe for concurrent use.
type Backend struct {
	Bucket   objstore.Bucket
	Prefix   string                // the mounted prefix
	Identity func() chunk.Identity // the mount's current credentials
	Tenant   string                // the tenant that is charged for staging files
	Area     *staging.Area
	Origins  Origins
	Cache    Cache

	DeniesDeletion bool // see [objstore.Capabilities.DeniesDeletion]
}

var (
	_ writable.Backend   = (*Backend)(nil)
	_ writable.Populator = (*Backend)(nil)
)

// Names implements [writable.Backend].
func (b *Backend) Names() (objstore.Namespace, error) {
	return b.Origins.Writer(b.Bucket, b.Identity())
}

// Origin implements [writable.Backend].
func (b *Backend) Origin() (objstore.Writer, error) { return b.Origins.Writer(b.Bucket, b.Identity()) }

// Leases implements [writable.Backend].
func (b *Backend) Leases() (objstore.Leases, error) { return b.Origins.Writer(b.Bucket, b.Identity()) }

// DecidesRemovals implements [writable.Backend].
func (b *Backend) DecidesRemovals() bool { return false }

// Stats implements [writable.Backend].
func (b *Backend) Stats() *staging.Stats { return &b.Area.Stats }

// Create implements [writable.Backend].
func (b *Backend) Create() (*staging.File, error) { return b.Area.Create(b.Tenant) }

// Store implements [writable.Backend].
func (b *Backend) Store(ctx context.Context, f *staging.File, key, previous string) (objstore.Info, error) {
	content, contentErr := f.Content()
	writer, writerErr := b.Origins.Writer(b.Bucket, b.Identity())
	if err := errors.Join(contentErr, writerErr); err != nil {
		return objstore.Info{}, err
	}
	var info objstore.Info
	var err error
	early := takeUpload(f)
	parts, hasParts := writer.(objstore.PartWriter)
	if hasParts && f.Size() > objstore.MinPartBytes {
		info, err = b.storeParts(ctx, content, target{key, previous, parts.ParallelParts()}, early)
	} else {
		early.abort()
		writer, err = objstore.KeepingKey(ctx, writer, f.Saved, objstore.Info{Key: key, ETag: previous})
		if err == nil {
			info, err = writer.Put(ctx, key, content.SectionReader, previous, f.Saved)
		}
	}
	if err == nil && f.IsLog {
		b.Cache.Insert(ctx, b.Bucket.Object(info), content)
	} else if err == nil && !f.IsInTransit {
		b.Cache.Populate(ctx, b.Bucket.Object(info), content)
	}
	return info, err
}

// Populate implements [writable.Populator].
func (b *Backend) Populate(ctx context.Context, f *staging.File, info objstore.Info) {
	if content, err := f.Content(); err == nil {
		b.Cache.Populate(ctx, b.Bucket.Object(info), content)
	}
}

// MayDelete implements [writable.Populator].
func (b *Backend) MayDelete() bool { return !b.DeniesDeletion }

// Moved implements [writable.Backend].
func (b *Backend) Moved(ctx context.Context, m objstore.Moved) {
	b.Cache.Copy(ctx, b.Bucket.Object(m.From), b.Bucket.Object(m.To))
	b.Removed(m.From)
}

// Removed implements [writable.Backend].
func (b *Backend) Removed(info objstore.Info) { b.Cache.Drop(b.Bucket.Object(info)) }
