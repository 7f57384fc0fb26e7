package writable

import (
	"context"
	"sync"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// A thread is clearing a directory once it has removed clearingLength names in a row, without opening a file or
	// pausing for clearingGap. A worker that claims tasks by deleting them does either between two claims.
	clearingLength = 4
	clearingGap    = time.Second
	// maxClearings allows a thread for each core of a large node. A forgotten one only costs time.
	maxClearings = 256
)

// A clearing counts the removals that a thread has made in a row.
type clearing struct {
	length  int
	last    time.Time
	entered *enteredDir // since the last removal, or nil
}

func (c clearing) isUnderWay() bool {
	return c.length >= clearingLength && time.Since(c.last) < clearingGap
}

// isClearing reports whether the caller is removing a tree, as rm -r does. Its removals take no lease.
func (d directories) isClearing(h *gofuse.InHeader) bool {
	c, _ := d.clearings.Peek(h.Pid)
	return c.isUnderWay() && d.listings.isOpen(h.NodeId)
}

// entryToClear returns the entry of name in the listing that the caller is clearing, or else the zero entry.
func (d directories) entryToClear(h *gofuse.InHeader, name string) tree.Entry {
	if !d.isClearing(h) {
		return tree.Entry{}
	}
	return d.listings.peek(h.NodeId, name)
}

// removerFor returns the fastest way in which the caller can remove an entry.
func (d directories) removerFor(h *gofuse.InHeader) remover {
	const twoEntries = 4 // with "." and ".."
	if d.isClearing(h) && d.listings.length(h.NodeId) >= twoEntries && d.cfg.writeBehind() == Immediate {
		return d.objects.removeOneOfSeveral
	}
	return d.objects.removeFrom
}

// noteRemoval counts a removal that began at the given time and has ended with err.
func (d directories) noteRemoval(thread uint32, began time.Time, err error) {
	c, _ := d.clearings.Peek(thread)
	if err != nil || thread == 0 || began.Sub(c.last) >= clearingGap {
		c.length = 0
	}
	d.clearings.Add(thread, clearing{length: c.length + 1, last: time.Now()})
}

// An enteredDir is a subdirectory that a clearing thread is about to empty. rm looks it up, and then lists it twice.
// One page answers all three, while the cluster announces no change.
type enteredDir struct {
	objstore.Metadata
	dir       string
	epoch     epoch
	firstPage func() (objstore.Page, error)
}

func (e *enteredDir) List(
	ctx context.Context, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	if req.Prefix == e.dir && req.Token == "" {
		if page, err := e.firstPage(); err == nil {
			return page, 0, nil
		}
	}
	return e.Metadata.List(ctx, q, req)
}

// enter starts to list dir if the thread is clearing. It returns the origin for the thread's queries about dir, and
// whether that has the listing.
func (c *core) enter(ctx context.Context, thread uint32, dir string) (origin, bool) {
	current, _ := c.clearings.Peek(thread)
	if !current.isUnderWay() || !c.cfg.Bucket.IsObjectStore() {
		return c.origin, false
	}
	entered := &enteredDir{Metadata: c.cfg.Metadata, dir: dir, epoch: c.epochOf(ctx, dir)}
	entered.firstPage = sync.OnceValues(func() (objstore.Page, error) {
		ctx, cancel := context.WithTimeout(c.ctx, clearingGap)
		defer cancel()
		page, _, err := c.cfg.Metadata.List(ctx, c.origin.query(), objstore.ListRequest{Prefix: dir, Delimiter: "/"})
		return page, err
	})
	c.background.Go(func() { _, _ = entered.firstPage() }) // List handles the error
	current.entered = entered
	c.clearings.Add(thread, current)
	return c.origin.with(entered), true
}

// originForListing returns the origin from which a thread lists dir.
func (c *core) originForListing(ctx context.Context, thread uint32, dir string) origin {
	current, _ := c.clearings.Peek(thread)
	entered := current.entered
	if !current.isUnderWay() || entered == nil || entered.dir != dir {
		return c.origin
	}
	if entered.epoch == (epoch{}) || entered.epoch != c.epochOf(ctx, dir) {
		return c.origin
	}
	return c.origin.with(entered)
}
