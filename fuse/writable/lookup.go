package writable

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// dirValidity bounds how long a directory outlives a removal that the cluster has not announced:
// one by another client of the bucket, or across a partition.
const dirValidity = 5 * time.Second

// A confirmation records that the origin had a directory during a generation of the [Cluster].
type confirmation struct {
	generation uint64 // 0 if unknown
	at         time.Time
	hasMarker  bool
}

// A resolver turns names into nodes.
type resolver struct {
	*core
	listings *listings
	siblings *siblings

	inUnlink func(thread uint32) bool // see process.IsUnlinking
}

// Lookup resolves a name. The result reflects the changes made on all cluster nodes, and takes as few origin requests
// as possible. See "Lookups" in docs/design/writes.md.
func (r resolver) Lookup(_ <-chan struct{}, h *gofuse.InHeader, name string, out *gofuse.EntryOut) gofuse.Status {
	return r.withName(h, name, "lookup", func(_ context.Context, key string) error {
		for {
			before := r.nodes.state(r.nodes.find(key))
			began := time.Now()
			found, confirmed, err := r.query(h, key, before)
			if err == nil && found != nil {
				err = r.noteLookup(r.cfg.Context(h), key, found, began)
			}
			if err != nil {
				found = nil
			}
			// An error would detach the mounts below a directory, and stop a program that reopens its open log.
			isOpenLog := before.changing() && before.Log
			keepsNode := before.isDir() || (isOpenLog && !errors.Is(r.cfg.Context(h).Err(), context.Canceled))
			if err != nil && !keepsNode {
				return err
			}
			n, err := r.nodes.resolve(key, before, found)
			if errors.Is(err, errRaced) {
				continue
			}
			if err == nil {
				r.nodes.confirm(n, confirmed)
				r.setEntry(n, out)
			}
			return err
		}
	})
}

// IsLocal reports whether a name is a file with changes that are not stored yet. Its lookup sends no request.
func (r resolver) IsLocal(parent uint64, name string) bool {
	return r.nodes.state(r.nodes.find(r.keyOf(parent, name))).local()
}

// query returns the current entry of key, or nil if the known node is still valid.
func (r resolver) query(h *gofuse.InHeader, key string, known state) (*entry, confirmation, error) {
	if known.local() {
		return nil, confirmation{}, nil
	}
	listed, ok := r.listedForUnlink(h, path.Base(key))
	mayBeLink := listed.Size == objstore.LinkBytes // the unlink may then be of a path that leads through it
	if ok && !known.isDir() && !mayBeLink {
		if (known.Written || known.Writing) && !known.isLost() {
			return nil, confirmation{}, nil // the node may be newer than the listing
		}
		return &entry{Entry: listed}, confirmation{}, nil
	}
	ctx := r.cfg.Context(h)
	ahead, confirmed, ended := r.statAhead(ctx, h, key, known)
	defer ended()
	if ahead != nil {
		return ahead, confirmed, nil
	}
	sibling, _ := r.siblings.get(key)
	if known.ID == 0 && sibling.ETag != "" {
		// A recent listing showed a file, so a HEAD is probably enough. A directory needs the confirmation below.
		e, err := r.origin.statFile(ctx, key)
		if err != nil || e.Kind != tree.Dir {
			return &e, confirmation{}, err
		}
	}
	return r.queryOrigin(ctx, h, key, known)
}

// queryOrigin is like query, but uses no earlier listing.
func (r resolver) queryOrigin(
	ctx context.Context, h *gofuse.InHeader, key string, known state,
) (*entry, confirmation, error) {
	now := r.beginConfirmation(ctx, known)
	if known.isDir() && r.nodes.isConfirmed(known.ID, now.generation) {
		return nil, confirmation{}, nil
	}
	e, err := r.restatFor(ctx, h, key, known)
	if err == nil {
		err = r.findDirTime(ctx, key, known, &e)
	}
	if err != nil {
		return nil, confirmation{}, err
	}
	if err := r.followUpload(ctx, known, e); err != nil {
		return nil, confirmation{}, err
	}
	neverStored := known.isLost() && !known.version.exists() && e.Kind == 0
	if neverStored && r.isUnlinking(h) {
		return nil, confirmation{}, nil // a program removes its temporary file after an error, and must find it
	}
	// Several first lookups in one directory suggest a restore, whose further lookups a listing makes cheaper.
	isNewFile := known.ID == 0 && e.Kind == tree.File
	if isNewFile && r.cfg.Bucket.IsObjectStore() && r.siblings.noteFound(key) {
		r.siblings.load(ctx, r.origin, key)
	}
	now.hasMarker = e.marked
	return &e, now, nil
}

// restatFor is like origin.restat, but also begins the listing that a clearing thread will need next.
func (r resolver) restatFor(ctx context.Context, h *gofuse.InHeader, key string, known state) (entry, error) {
	if known.ID == 0 && r.listings.peek(h.NodeId, path.Base(key)).Kind == tree.Dir {
		if o, ok := r.enter(ctx, h.Pid, key+"/"); ok {
			return o.statDir(ctx, key, true)
		}
	}
	return r.origin.restat(ctx, key, known)
}

// listedForUnlink returns a file's entry in an open listing of its directory, if the lookup is the
// first half of an unlink. Deleting a tree then takes one round trip per file instead of two. The
// entry serves once, so the kernel's retry after a conflict reaches the origin.
func (r resolver) listedForUnlink(h *gofuse.InHeader, name string) (tree.Entry, bool) {
	if !r.listings.isOpen(h.NodeId) || !r.isUnlinking(h) {
		return tree.Entry{}, false
	}
	return r.listings.take(h.NodeId, name)
}

func (r resolver) isUnlinking(h *gofuse.InHeader) bool {
	return process.Inspect(r.inspections, func() bool { return r.inUnlink(h.Pid) })
}

// findDirTime searches for the time of e if it is a directory. On S3, where that
// costs round trips, it does so only for a directory with a new marker or without a node.
func (c *core) findDirTime(ctx context.Context, key string, known state, e *entry) (err error) {
	lacksTime := e.Kind == tree.Dir && e.ModTime.IsZero()
	isNew := e.marked || !known.isDir()
	isObjectStore := c.cfg.Bucket.IsObjectStore()
	switch {
	case !lacksTime || (isObjectStore && !isNew):
	case isObjectStore && e.firstBelow != "":
		e.ModTime, err = objstore.DirTimeBelow(ctx, c.cfg.Metadata, c.origin.query(), e.firstBelow)
	default:
		var marker objstore.Info
		marker, err = objstore.DirInfo(ctx, c.cfg.Metadata, c.origin.query(), key+"/")
		e.ModTime = marker.ModTime
		e.withheld = marker.Withheld
	}
	return err
}

// beginConfirmation records the time and the cluster's generation. Call it before looking up a name that may be a
// directory, so that a concurrent removal invalidates the result.
func (c *core) beginConfirmation(ctx context.Context, known state) confirmation {
	now := confirmation{at: time.Now()}
	if c.cfg.Bucket.IsObjectStore() && (known.ID == 0 || known.isDir()) {
		now.generation = c.cfg.Cluster.Generation(ctx)
	}
	return now
}

var errNoParent = fmt.Errorf("%w", objstore.ErrChanged)

// checkParent returns errNoParent if another node has removed or renamed the directory of key, as a lookup
// would find. Storing the object would bring the directory back.
func (c *core) checkParent(ctx context.Context, key string) error {
	dir, _ := path.Split(key)
	if dir == c.cfg.Prefix {
		return nil
	}
	dir = strings.TrimSuffix(dir, "/")
	n := c.nodes.find(dir)
	known := c.nodes.state(n)
	now := c.beginConfirmation(ctx, known)
	if c.nodes.isConfirmed(known.ID, now.generation) {
		return nil
	}
	e, err := c.origin.restat(ctx, dir, known)
	if err == nil && e.Kind != tree.Dir {
		return errNoParent
	}
	if err == nil && known.isDir() && now.generation != 0 && c.findDirTime(ctx, dir, known, &e) == nil {
		c.nodes.update(n, e.refresh) // the next lookup relies on the confirmation too
		now.hasMarker = e.marked
		c.nodes.confirm(n, now)
	}
	return err
}

// checkNotStranded returns errNoParent if another node has renamed the directory of a new file during its store, and
// has missed the file. before is the directory's confirmation from before the store. checkNotStranded sends no request
// unless the cluster has announced the removal of a directory since.
func (c *core) checkNotStranded(ctx context.Context, key string, before confirmation) error {
	if !before.hasMarker || c.cfg.writeBehind() != Immediate || c.cfg.Cluster.Generation(ctx) == before.generation {
		return nil
	}
	dir, _ := path.Split(key)
	marker, err := c.objects.findObject(ctx, dir)
	if err != nil || marker.ETag != "" { // after an error, the file is stored all the same
		return nil
	}
	if found, _ := c.objects.findObject(ctx, key); found.ETag == "" { // it has moved with the others
		return nil
	}
	return fmt.Errorf("%q has stayed behind in a renamed directory: %w", key, errNoParent)
}

// confirmationOf returns the latest confirmation of the directory with the given key, if any.
func (t *table) confirmationOf(key string) confirmation {
	n := t.find(key)
	if n == nil {
		return confirmation{}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return n.confirmed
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

// Forget drops kernel references to a node.
func (r resolver) Forget(id, count uint64) { r.nodes.forget(id, count) }

// A resolution is what a lookup does with the node of a name.
type resolution uint8

const (
	keepNode     resolution = iota
	repeatLookup            // the response may be older than the node
	refreshNode             // the node takes the attributes in the response
	adoptVersion            // the node stays, although its object was replaced
	replaceNode             // the name gets a new node; open files keep the old one
	removeNode              // the name does not exist
)

// reconcile compares the node of a name with e, the origin's response, which is nil if none was needed. before and now
// are the node's states around the request. They are zero if there is no node.
func reconcile(before, now state, e *entry, cfg *Config) resolution {
	changedMeanwhile := now.ID != before.ID || now.version != before.version || now.isLost() != before.isLost()
	switch {
	case now.local(): // the origin does not have the current content
		return keepNode
	case changedMeanwhile:
		return repeatLookup
	case e == nil:
		return keepNode
	}

	hasNode := now.ID != 0
	isFile := e.Kind == tree.File
	isLink := e.linkTarget != ""
	bothEmpty := now.isEmptyFile() && isFile && e.Size == 0
	switch {
	case hasNode && now.matches(e.Entry, cfg) && now.isLink() == isLink:
		return refreshNode
	case hasNode && bothEmpty: // a lock file keeps its inode
		return adoptVersion
	case e.Kind != 0:
		return replaceNode
	}
	return removeNode
}
