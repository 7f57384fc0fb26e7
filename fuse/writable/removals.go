package writable

import (
	"context"
	"errors"
	"slices"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/writable/lease"
	"github.com/shardwell/shardwell/objstore"
)

// An origin cannot tell which of two mounts has removed a name: S3 reports success for a missing key, and a rename
// takes several requests. A mount therefore takes the name's lease, and then checks that the name still exists.

// An exclusion keeps the other mounts from removing some names. The zero value excludes nobody.
type exclusion struct {
	fs    *core
	keys  []string      // of the leases
	found objstore.Info // see earlyRemoval
}

// exclude waits for the removal leases of some keys. The caller must end the result.
func (c *core) exclude(ctx context.Context, keys ...string) (exclusion, error) {
	e := exclusion{fs: c}
	for _, key := range slices.Sorted(slices.Values(keys)) {
		key = objstore.TransientKey(key, forRemoval)
		previous, _ := c.removals.Swap(key, nil)
		if early, ok := previous.(*earlyRemoval); ok {
			<-early.done
			e.found = early.found
		}
		err := c.awaitLease(ctx, key)
		if isLeaseRefused(err) {
			c.removals.Delete(key)
			continue
		}
		e.keys = append(e.keys, key)
		if err != nil {
			e.end()
			return exclusion{}, err
		}
	}
	return e, nil
}

func (c *core) awaitLease(ctx context.Context, key string) error {
	for attempts := 0; ; attempts++ {
		err := c.hold(ctx, key, lease.Whole)
		if !isTaken(err) {
			return err
		}
		if err := backoff.Sleep(ctx, lease.Pause(attempts)); err != nil {
			return err
		}
	}
}

// guard is an [objstore.Guard].
func (e exclusion) guard(ctx context.Context) error {
	for _, key := range e.keys {
		if err := e.fs.leases.With(ctx, key, func(l *lease.Lease) error { return l.Verify(ctx) }); err != nil {
			return err
		}
	}
	return nil
}

func (e exclusion) end() {
	for _, key := range e.keys {
		e.fs.releaseLease(key, 0)
		e.fs.removals.Delete(key)
	}
}

// takeFile makes the caller the only one that removes the object of n, and returns the file's current version. The
// error is ENOENT if another mount has removed it first. The caller must end the exclusion.
func (c *core) takeFile(ctx context.Context, h *gofuse.InHeader, n *node) (exclusion, objstore.Target, error) {
	s := c.nodes.state(n)
	known := objstore.Target{Info: s.info()}
	if !s.version.exists() || (s.version.isObject() && c.cfg.Backend.DecidesRemovals()) {
		return exclusion{}, known, nil
	}
	e, err := c.exclude(ctx, s.key)
	if err != nil {
		return e, known, err
	}
	found := objstore.Target{Info: e.found, IsEarly: true}
	if found.ETag == "" || !c.cfg.hasVersion(s, found.ETag) {
		var current foundObject
		current, err = c.objects.findObject(ctx, s.key)
		found = objstore.Target{Info: current.Info}
	}
	switch {
	case err == nil && found.ETag != "":
		c.nodes.update(n, func(s *state) { s.Removal = kernel.RequestID(h) })
		return e, found, nil
	case err == nil && (s.local() || s.Removal == kernel.RequestID(h)): // it is here, or this request has removed it
		return e, known, nil
	case err == nil:
		err = syscall.ENOENT
	}
	e.end()
	return exclusion{}, known, err
}

// findMarker returns the target for removing the marker that dir has now.
func (c *core) findMarker(ctx context.Context, dir string) (objstore.Target, error) {
	if !c.cfg.Bucket.IsObjectStore() || c.cfg.Backend.DecidesRemovals() {
		return objstore.AnyObject, nil
	}
	marker, err := c.objects.findObject(ctx, dir)
	if errors.Is(err, objstore.ErrPermission) { // a policy may allow only the deletion
		return objstore.AnyObject, nil
	}
	marker.Key = dir
	return objstore.Target{Info: marker.Info}, err
}

// remains describes what a listing has found in a directory besides its entries.
type remains struct {
	exists     bool     // the listing had any key
	hasUnsaved bool     // UnsavedDir
	transient  []string // keys
	arriving   []string // directories, possibly the listed one
}

func (r *remains) add(page objstore.Page) {
	r.exists = r.exists || len(page.Objects)+len(page.Prefixes) > 0
	r.arriving = page.Arriving // later pages repeat those of earlier ones
	for _, object := range page.Objects {
		if objstore.IsTransient(object.Key) {
			r.transient = append(r.transient, object.Key)
		}
	}
}

// checkUnlocked returns EBUSY if one of keys is the lease of an exclusive lock of another mount. That lock would not
// follow its file to a new name, or exclude anyone once its lease is deleted.
func (c *core) checkUnlocked(ctx context.Context, keys ...string) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelNodes)
	for _, key := range keys {
		if !objstore.IsTransientFor(key, objstore.ForLocks) {
			continue
		}
		group.Go(func() error {
			reading := lease.Range{End: lease.Whole.End}
			err := c.leases.With(ctx, key, func(l *lease.Lease) error {
				return errors.Join(l.EndBurst(ctx), l.Check(ctx, reading))
			})
			if isTaken(err) {
				return syscall.EBUSY
			}
			if isLeaseRefused(err) {
				return nil
			}
			return err
		})
	}
	return group.Wait()
}

// sweep deletes the transient objects and the backups in the empty directory dir, which would keep it in existence.
func (c *core) sweep(ctx context.Context, dir string, r remains) error {
	w, err := c.cfg.Backend.Origin()
	if err != nil {
		return err
	}
	keys := r.transient
	err = c.checkUnlocked(ctx, keys...)
	if errors.Is(err, syscall.EBUSY) {
		return syscall.ENOTEMPTY
	}
	if err == nil && r.hasUnsaved {
		err = c.origin.pages(ctx, dir+UnsavedDir+"/", 0, func(page objstore.Page) bool {
			for _, object := range page.Objects {
				keys = append(keys, object.Key)
			}
			return true
		})
	}
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelNodes)
	for _, key := range keys {
		group.Go(func() error { return w.Delete(ctx, key, "", objstore.AnyObject) })
	}
	return group.Wait()
}

// clearArrival waits for the rename that hides the directory at key, or deletes its copies if its mount is gone.
func (c *core) clearArrival(ctx context.Context, key string) error {
	e, err := c.exclude(ctx, key)
	if err != nil {
		return err
	}
	defer e.end()
	return c.origin.modify(func(w objstore.Namespace) error { return w.ClearArrival(ctx, key+"/", e.guard) })
}
