package writable

import (
	"context"
	"strings"
	"sync"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/writable/lease"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// A thread is clearing a directory once it has removed clearingLength names in a row, without opening a file or
	// pausing for clearingGap.
	clearingLength = 4
	clearingGap    = time.Second
	// maxClearings allows a thread for each core of a large node. A forgotten one only costs time.
	maxClearings = 256
	// removeAheadNames hides the two round trips of a lease and a HEAD, and their spread.
	removeAheadNames = 4
	// maxRemoveAhead is the longest delay that a wrong guess causes for another mount.
	maxRemoveAhead = 4 * time.Second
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

// isClearing reports whether the caller is removing a tree, as rm -r does. Its checks then start early.
func (d directories) isClearing(h *gofuse.InHeader) bool {
	c, _ := d.clearings.Peek(h.Pid)
	return c.isUnderWay() && d.listings.isOpen(h.NodeId)
}

// An earlyRemoval has the removal lease of a name that a clearing thread will probably delete. The exclusion of that
// name takes it over.
type earlyRemoval struct {
	done  chan struct{}
	found objstore.Info // under the lease; without an ETag if the removal itself has to look
}

// removeAhead prepares the removal of the files that follow name in the open listing of dir, if the caller is clearing.
func (d directories) removeAhead(h *gofuse.InHeader, dir, name string) {
	if !d.isClearing(h) || !d.cfg.Bucket.IsObjectStore() || d.cfg.Backend.DecidesRemovals() {
		return
	}
	for _, next := range d.listings.filesAfter(h.NodeId, name, removeAheadNames) {
		d.prepareRemoval(h.Pid, dir+next, true)
	}
}

// prepareRemoval takes the removal lease of key in the background, if that is free, and then looks for the object of a
// file. It gives the lease up as soon as the thread stops clearing.
func (c *core) prepareRemoval(thread uint32, key string, isFile bool) {
	leaseKey := objstore.TransientKey(key, forRemoval)
	early := &earlyRemoval{done: make(chan struct{})}
	if _, isInUse := c.removals.LoadOrStore(leaseKey, early); isInUse {
		return
	}
	c.background.Go(func() {
		ctx, cancel := context.WithTimeout(c.ctx, maxRemoveAhead)
		defer cancel()
		err := c.hold(ctx, leaseKey, lease.Whole)
		if err == nil && isFile {
			if found, err := c.objects.findObject(ctx, key); err == nil {
				early.found = found.Info
			}
		}
		close(early.done)
		mayBeUsed := func() bool {
			current, _ := c.clearings.Peek(thread)
			owner, _ := c.removals.Load(leaseKey)
			return owner == early && current.isUnderWay()
		}
		for mayBeUsed() && ctx.Err() == nil {
			_ = backoff.Sleep(ctx, clearingGap/4) // the loop checks ctx
		}
		_ = c.leases.With(c.ctx, leaseKey, func(l *lease.Lease) error { // otherwise the next process does it
			if c.removals.CompareAndDelete(leaseKey, early) {
				l.ReleaseAfter(0)
			}
			return nil
		})
	})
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
	c.prepareRemoval(thread, strings.TrimSuffix(dir, "/"), false)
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
