package fuse

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/objstore"
)

// A Directory configures what a mount of a directory origin takes from that file system beyond names and content. See
// "Directory origins" in docs/design/security.md.
type Directory struct {
	Inspector objstore.Inspector

	// SetsOwners makes chown change real owners and groups, and gives new files to their creators.
	SetsOwners bool
	// ShowsOwners makes stat show them for all files. SetsOwners alone does so for private ones.
	ShowsOwners bool
	// ShowsModes does the same for modes and ACLs, and requires ShowsOwners. Without it, stat shows the mount's modes,
	// less what the real file withholds.
	ShowsModes bool
	// ChecksCallers lets a process open and look up only what it could in the directory itself.
	ChecksCallers bool
	// HidesUpwardLinks shows a real link as its target if it points upward, and so could leave a bind mount.
	HidesUpwardLinks bool

	// LookupAge and OpenAge bound the age of the permissions that a lookup and an open rely on.
	LookupAge, OpenAge time.Duration
	// VersionsFollowModes is set if a change of permissions gives a file a new version, which the mount will notice.
	VersionsFollowModes bool
	// IsPending reports whether a version tag belongs to a change that has not reached the origin.
	IsPending func(version string) bool
}

const (
	// maxInspections bounds the threads that one mount can have waiting for a hung file system.
	maxInspections = 64
	// slowInspection is how long a request waits for the file system if it can do without an answer.
	slowInspection = 2 * time.Second
	// factBytes approximates the memory of one entry of a directory's caches, without its strings.
	factBytes = 192
)

var errSlowDirectory = errors.New("the origin directory does not respond")

// A directory holds what a mount has learned from its [Directory].
type directory struct {
	Directory
	cfg  *Config
	conn func() *kernel.Conn

	statuses  *budget.LRU[uint64, status]          // by node
	reachable *budget.LRU[string, dated[bool]]     // by directory; see Inspector.IsReachableByAll
	grants    *budget.LRU[grant, time.Time]        // when the file system allowed an access
	linkNames *budget.LRU[string, dated[linkSet]]  // by directory
	links     *budget.LRU[string, dated[realLink]] // by key

	root atomic.Pointer[dated[access]] // what the kernel has been told to check for the root, and since when

	invalidated atomic.Pointer[time.Time]
	slots       chan struct{} // semaphore of maxInspections
	overdue     atomic.Int64  // inspections that have been running for longer than slowInspection
}

// A dated value was current at the given time.
type dated[T any] struct {
	value T
	at    time.Time
}

// newDirectory returns nil unless the session has a directory origin.
func newDirectory(s *Session) *directory {
	if s.cfg.Directory == nil {
		return nil
	}
	memory := func() *budget.Account { return s.accounts.Cache(budget.Memory) }
	d := &directory{
		Directory: *s.cfg.Directory,
		cfg:       &s.cfg,
		conn:      func() *kernel.Conn { return s.conn },
		statuses:  budget.NewLRU[uint64, status](memory()),
		reachable: budget.NewLRU[string, dated[bool]](memory()),
		grants:    budget.NewLRU[grant, time.Time](memory()),
		linkNames: budget.NewLRU[string, dated[linkSet]](memory()),
		links:     budget.NewLRU[string, dated[realLink]](memory()),
		slots:     make(chan struct{}, maxInspections),
	}
	d.invalidate()
	return d
}

// run returns memory to the budget on demand, until ctx is done. The receiver may be nil.
func (d *directory) run(ctx context.Context) {
	if d == nil {
		return
	}
	var tasks sync.WaitGroup
	defer tasks.Wait()
	for _, run := range []func(context.Context){
		d.statuses.Run, d.reachable.Run, d.grants.Run, d.linkNames.Run, d.links.Run,
	} {
		tasks.Go(func() { run(ctx) })
	}
}

// invalidate expires all that d has learned. The receiver may be nil.
func (d *directory) invalidate() {
	if d != nil {
		d.invalidated.Store(new(time.Now()))
	}
}

func (d *directory) isFresh(at time.Time, maxAge time.Duration) bool {
	return time.Since(at) < maxAge && at.After(*d.invalidated.Load())
}

// isFailing reports whether the file system hangs or is down.
func (d *directory) isFailing() bool {
	return d.overdue.Load() > 0 || (d.cfg.Origin != nil && objstore.IsDown(d.cfg.Origin))
}

// inspect returns the result of call, which queries the file system. It gives up when ctx is done or the mount's
// timeout has passed. If the caller has a fallback, it gives up much sooner, and at once on a file system that hangs.
func inspect[T any](ctx context.Context, d *directory, hasFallback bool, call func() (T, error)) (none T, _ error) {
	timeout := d.cfg.MetadataTimeout
	if hasFallback {
		if d.overdue.Load() > 0 {
			return none, errSlowDirectory
		}
		timeout = slowInspection
	}
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, errSlowDirectory)
	defer cancel()
	select {
	case d.slots <- struct{}{}:
	case <-ctx.Done():
		return none, context.Cause(ctx)
	}
	var value T
	done := make(chan error, 1)
	go func() {
		late := time.AfterFunc(slowInspection, func() { d.overdue.Add(1) })
		var err error
		value, err = call()
		if !late.Stop() {
			d.overdue.Add(-1)
		}
		<-d.slots
		done <- err
	}()
	select {
	case err := <-done:
		return value, err
	case <-ctx.Done():
		return none, context.Cause(ctx)
	}
}
