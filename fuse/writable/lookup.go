package writable

import (
	"context"
	"errors"
	"path"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable/process"
	"github.com/shardwell/shardwell/objstore"
)

// dirValidity bounds how long a directory outlives a removal that the cluster has not announced:
// one by another client of the bucket, or across a partition.
const dirValidity = 5 * time.Second

// A confirmation records that the origin had a directory during a generation of the [Cluster].
type confirmation struct {
	generation uint64 // 0 if unknown
	at         time.Time
}

// Lookup resolves a name with as few origin requests as still reflect the changes of all nodes. See
// "Lookups" in docs/design/writes.md.
func (f *FS) Lookup(_ <-chan struct{}, h *gofuse.InHeader, name string, out *gofuse.EntryOut) gofuse.Status {
	return f.withName(h.NodeId, name, "lookup", func(key string) error {
		for {
			before := f.nodes.state(f.nodes.find(key))
			found, confirmed, err := f.query(h, key, before)
			if err != nil && !before.isDir() { // an error would detach the mounts below a directory
				return err
			}
			n, err := f.nodes.resolve(key, before, found)
			if errors.Is(err, errRaced) {
				continue
			}
			if err == nil {
				f.nodes.confirm(n, confirmed)
				f.setEntry(n, out)
			}
			return err
		}
	})
}

// query returns the current entry of key, or nil if the known node can stand for it.
func (f *FS) query(h *gofuse.InHeader, key string, known state) (*entry, confirmation, error) {
	if known.local() {
		return nil, confirmation{}, nil
	}
	listed, ok := f.listedForUnlink(h, path.Base(key))
	if ok && !known.isDir() {
		if known.Written && !known.Failed {
			return nil, confirmation{}, nil // the node may be newer than the listing
		}
		return &entry{Entry: listed}, confirmation{}, nil
	}
	ctx := f.cfg.Context(h)
	sibling, _ := f.siblings.get(key)
	if known.ID == 0 && sibling.ETag != "" {
		e, err := f.origin.statFile(ctx, key)
		if err != nil || e.Kind != tree.Dir {
			return &e, confirmation{}, err
		}
	}
	now := confirmation{at: time.Now()}
	if f.cfg.Bucket.IsS3() && (known.ID == 0 || known.isDir()) {
		now.generation = f.cfg.Cluster.Generation(ctx) // first, so that a later removal changes it
	}
	if known.isDir() && f.nodes.isConfirmed(known.ID, now.generation) {
		return nil, confirmation{}, nil
	}
	e, err := f.statWithTime(ctx, key, known)
	if err != nil {
		return nil, confirmation{}, err
	}
	if known.ID == 0 && e.Kind == tree.File && f.cfg.Bucket.IsS3() && f.siblings.noteFound(key) {
		f.siblings.load(ctx, f.origin, key)
	}
	return &e, now, nil
}

// listedForUnlink returns a file's entry in an open listing of its directory, if the lookup is the
// first half of an unlink. Deleting a tree then takes one round trip per file instead of two. The
// entry serves once, so the kernel's retry after a conflict reaches the origin.
func (f *FS) listedForUnlink(h *gofuse.InHeader, name string) (tree.Entry, bool) {
	if !f.listings.isOpen(h.NodeId) || !process.Within(func() bool { return process.IsUnlinking(h.Pid) }) {
		return tree.Entry{}, false
	}
	return f.listings.take(h.NodeId, name)
}

// statWithTime is origin.restat, and also searches for the time of a directory. On S3, where that
// costs round trips, it does so only for a directory with a new marker or without a node.
func (f *FS) statWithTime(ctx context.Context, key string, known state) (entry, error) {
	e, err := f.origin.restat(ctx, key, known)
	if err != nil || e.Kind != tree.Dir || !e.ModTime.IsZero() {
		return e, err
	}
	if e.marked || !known.isDir() || !f.cfg.Bucket.IsS3() {
		e.ModTime, err = objstore.DirTime(ctx, f.cfg.Metadata, f.origin.query(), key+"/")
	}
	return e, err
}

func (t *table) confirm(n *node, c confirmation) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c.generation != 0 {
		n.confirmed = c
	}
}

// isConfirmed reports whether the origin has recently had a directory during the given generation.
func (t *table) isConfirmed(id, generation uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := t.byID[id]
	return n != nil && generation != 0 && n.confirmed.generation == generation &&
		time.Since(n.confirmed.at) < dirValidity
}
