package writable

import (
	"context"
	"crypto/rand"
	"encoding/base32"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/writable/lease"
	"github.com/shardwell/shardwell/objstore"
)

// The purposes of the leases of a name, besides [objstore.ForLocks]. They do not exclude each other. See "Leases" in
// docs/design/writes.md.
const (
	forCreation = "create"            // O_EXCL, until the file is stored
	forRemoval  = objstore.ForRemoval // unlink, rmdir, the source of a rename, and the target of a directory's
)

const (
	// clockValidity keeps the drift of a reading of the origin's clock below a second.
	clockValidity = 10 * time.Minute
	// releaseTimeout bounds the time that an ending mount spends on leases, which otherwise expire.
	releaseTimeout = 5 * time.Second
)

// errLostLease is a conflict: the caller has relied on a lock that another mount has taken over.
var errLostLease = fmt.Errorf("%w: %w", objstore.ErrChanged, lease.ErrLost)

var whole = []lease.Range{lease.Whole}

// holderID returns the name under which this mount holds leases.
func (c *core) holderID() string {
	holder := c.nodes.state(c.root()).Holder
	return base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(holder[:])
}

// openLeases sets c.leases, and takes over the leases and locks of the previous process.
func (c *core) openLeases() {
	c.nodes.update(c.root(), func(s *state) {
		if s.Holder == (holderID{}) {
			_, _ = rand.Read(s.Holder[:]) // never fails
			handshake, _ := c.cfg.State.Init()
			s.KernelLocks = handshake != nil
		}
	})
	clock := &originClock{origin: c.origin}
	c.leases = lease.NewTable(lease.Config{
		Holder:   c.holderID(),
		Store:    func() (objstore.Leases, error) { return c.cfg.Backend.Leases() },
		Now:      clock.now,
		Remember: c.nodes.rememberLease,
	})
	needed := c.restoreLocks()
	for _, n := range c.nodes.byID {
		s := n.state
		if s.creation == creationClaimed {
			needed[objstore.TransientKey(s.key, forCreation)] = whole
		}
		if s.name == nameKept && objstore.IsTransientFor(s.key, forOpenFile) { // version 0.8 has taken no lease
			needed[keepingKey(s.key)] = whole
		}
		if s.Rename.NewParent != 0 {
			needed[objstore.TransientKey(s.key, forRemoval)] = whole
			needed[objstore.TransientKey(c.keyOf(s.Rename.NewParent, s.renameTo), forRemoval)] = whole
		}
	}
	for key, slot := range c.nodes.savedLeases {
		c.leases.Restore(key, needed[key], func() { c.nodes.freeExtra(slot) })
		delete(needed, key)
	}
	c.nodes.savedLeases = nil
	for name, ranges := range needed { // the previous process has learned of their loss
		if len(ranges) > 0 {
			c.locks.markLost(name)
		}
	}
}

// An originClock reads the origin's time, on which all nodes agree.
type originClock struct {
	origin  origin
	reading atomic.Pointer[clockReading]
}

type clockReading struct {
	objstore.Clock
	at time.Time
}

func (c *originClock) now(ctx context.Context) (time.Time, error) {
	if !c.origin.Bucket.IsObjectStore() {
		return time.Now(), nil
	}
	reading := c.reading.Load()
	if reading == nil || time.Since(reading.at) > clockValidity {
		req := objstore.ListRequest{Prefix: c.origin.Prefix, Delimiter: "/", Limit: 1}
		page, _, err := c.origin.Metadata.List(ctx, c.origin.query(), req)
		if err != nil {
			return time.Time{}, err
		}
		reading = &clockReading{page.Clock, time.Now()}
		c.reading.Store(reading)
	}
	if now := reading.Now(); !now.IsZero() {
		return now, nil
	}
	return time.Now(), nil
}

// isLeaseRefused reports whether the origin will not store a lease, although it may allow what the lease protects. For
// example, a policy may allow only deletions, or the lease's key may be too long.
func isLeaseRefused(err error) bool {
	return errors.Is(err, objstore.ErrPermission) || errors.Is(err, objstore.ErrInvalid) ||
		errors.Is(err, objstore.ErrNotExist)
}

// hold makes r the mount's only range in the lease with the given key.
func (c *core) hold(ctx context.Context, key string, r lease.Range) error {
	return c.leases.With(ctx, key, func(l *lease.Lease) error { return l.Hold(ctx, []lease.Range{r}) })
}

// checkLease returns a [*lease.Conflict] if another mount's hold is in the way of r.
func (c *core) checkLease(ctx context.Context, key string, r lease.Range) error {
	return c.leases.With(ctx, key, func(l *lease.Lease) error { return l.Check(ctx, r) })
}

func isTaken(err error) bool {
	_, ok := errors.AsType[*lease.Conflict](err)
	return ok
}

// releaseLease gives up a lease in the background.
func (c *core) releaseLease(key string, delay time.Duration) {
	_ = c.leases.With(c.ctx, key, func(l *lease.Lease) error { // otherwise the next process does it
		l.ReleaseAfter(delay)
		return nil
	})
}

// fence returns errLostLease if the calling thread relies on a lock or a claim that this mount has lost. Any loss
// counts for the file changed, which may be nil. A loss counts for all files if the thread has the locked file open,
// the lock is exclusive, and another mount may have taken it over. fence costs no request while all leases have been
// renewed in time.
func (c *core) fence(ctx context.Context, thread uint32, changed *node) error {
	doubtful := c.locks.doubtful(c.leases)
	for _, n := range c.nodes.beingWritten() {
		s := c.nodes.state(n)
		if s.creation != creationClaimed {
			continue
		}
		if key := objstore.TransientKey(s.key, forCreation); c.leases.Doubts(key) {
			doubtful = append(doubtful, leaseUse{node: n, key: key, isExclusive: true})
		}
	}
	doubtful = slices.DeleteFunc(doubtful, func(u leaseUse) bool {
		return u.node != changed && (!u.isExclusive || !c.hasOpen(thread, u.node))
	})
	for _, use := range doubtful {
		key := c.nodes.state(use.node).key
		err := c.leases.With(ctx, use.key, func(l *lease.Lease) error { return l.Verify(ctx) })
		if use.isLost {
			err = lease.ErrLost
		}
		switch {
		case err == nil:
		case !errors.Is(err, lease.ErrLost):
			return err
		case use.node == changed || !c.wentWithDirectory(ctx, key, err):
			return fmt.Errorf("%q: %w", key, errLostLease)
		}
	}
	return nil
}

// wentWithDirectory reports whether loss, the error of the lease for key, comes from the removal or rename of its
// directory. As on a local disk, the holder then goes on.
func (c *core) wentWithDirectory(ctx context.Context, key string, loss error) bool {
	return errors.Is(loss, lease.ErrRemoved) || errors.Is(c.checkParent(ctx, key), errNoParent)
}

// A leaseUse is a file whose locks or claim depend on a lease.
type leaseUse struct {
	node        *node
	key         string
	isExclusive bool
	isLost      bool // whatever the lease says
}

// hasOpen reports whether a thread is known to have a descriptor of n.
func (c *core) hasOpen(thread uint32, n *node) bool {
	device := c.cfg.Device()
	inode := c.nodes.state(n).ID
	return process.Inspect(c.inspections, func() bool { return process.HasOpen(thread, device, inode) })
}
