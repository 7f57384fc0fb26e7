// Package staging holds the content of files that are being written.
//
// A new staging file has no name, so a crash does not leave it behind. [File.Persist] lets it outlast
// the process, and [File.Keep] makes its current content permanent. A [Stream] sends a file while it
// is being written, and [Content.Link] lets a cache take it over.
package staging

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/base/budget"
)

const (
	// spaceWait is how long a write waits for cache eviction while no upload can free space.
	spaceWait = 3 * time.Second
	spacePoll = 50 * time.Millisecond
)

// Stats holds the counters of an [Area].
type Stats struct {
	Bytes     atomic.Int64 // total bytes charged to all tenants
	Uploading atomic.Int64 // calls of Upload in progress, except retries

	Stored, Conflicts, Failed atomic.Int64 // finished uploads
	Discarded                 atomic.Int64 // files whose changes were dropped; counted by the caller
	Replaced                  atomic.Int64 // closes that overwrote another writer's version; counted by the caller
}

// An Area holds staging files on one or more disks. All mounts of a node share one Area. Only Dir is required.
type Area struct {
	Dir string
	// Budget is charged for the space and inodes of the files, and makes room for them.
	Budget *budget.Budget
	// MoreDisks are used in addition to Dir.
	MoreDisks []Disk
	// Usable reports whether new files may be created on the disk with the directory dir. If nil, all disks are usable.
	Usable func(dir string) bool
	// Quota, if not 0, limits the total size of each tenant's files, in bytes. It replaces the tenant's share of
	// Budget.
	Quota int64

	// Draining reports whether background uploads are freeing the space of a tenant.
	Draining func(tenant string) bool
	// Fsync flushes a file or directory. The default is [os.File.Sync].
	Fsync func(*os.File) error

	Stats Stats

	dirMu     sync.Mutex   // see makeDirs
	sealed    atomic.Bool  // see Seal
	leftNotes atomic.Int64 // left minus resolved by this process

	mu    sync.Mutex
	open  map[string]int64  // number of Files by directory
	usage map[string]int64  // bytes by tenant
	named map[string]*space // by path

	copies sync.Map // see copiesOf
}

// A copyMode is the weight with which a copy of a frozen file holds its tenant's semaphore.
type copyMode int64

const (
	concurrently copyMode = 1
	alone        copyMode = math.MaxInt64
)

// copiesOf returns the semaphore for the copies of a tenant's frozen files.
func (a *Area) copiesOf(tenant string) *semaphore.Weighted {
	copies, _ := a.copies.LoadOrStore(tenant, semaphore.NewWeighted(int64(alone)))
	return copies.(*semaphore.Weighted)
}

// Charge adds n bytes to the usage that counts against a tenant's quota, and returns the new usage. n may be negative.
func (a *Area) Charge(tenant string, n int64) int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.usage == nil {
		a.usage = make(map[string]int64)
	}
	a.Stats.Bytes.Add(n)
	a.usage[tenant] += n
	if a.usage[tenant] == 0 {
		delete(a.usage, tenant)
	}
	return a.usage[tenant]
}

// tryReserve charges growth bytes to a tenant's quota, if that allows it and allocate succeeds.
func (a *Area) tryReserve(tenant string, growth int64, allocate func() error) error {
	var err error
	if a.Charge(tenant, growth) > a.Quota && a.Quota > 0 && growth > 0 {
		err = fmt.Errorf("the tenant's staged files would exceed %d bytes (see --staging-quota): %w", a.Quota,
			unix.EDQUOT)
	} else {
		err = allocate()
	}
	if err != nil {
		a.Charge(tenant, -growth)
	}
	return err
}

// reserve is like tryReserve, but it waits while uploads or cache eviction can free space.
func (a *Area) reserve(ctx context.Context, tenant string, growth int64, allocate func() error) error {
	for deadline := time.Now().Add(spaceWait); ; {
		draining := a.Draining != nil && a.Draining(tenant) // first, because it may end at any time
		err := a.tryReserve(tenant, growth, allocate)
		full := errors.Is(err, unix.ENOSPC)
		switch {
		case !full && !errors.Is(err, unix.EDQUOT):
			return err
		case draining || (full && a.Stats.Uploading.Load() > 0):
			deadline = time.Now().Add(spaceWait)
		case !full || time.Now().After(deadline):
			return err
		}
		activity.From(ctx).Set(activity.Upload) // only uploads free space
		select {
		case <-time.After(spacePoll):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (a *Area) fsync(f *os.File) error {
	if a.Fsync != nil {
		return a.Fsync(f)
	}
	return f.Sync()
}

// Sync flushes a named file or directory. It returns the errors of open, fsync and close.
func (a *Area) Sync(name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(a.fsync(f), f.Close())
}
