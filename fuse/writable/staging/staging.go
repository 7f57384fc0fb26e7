// Package staging holds the content of files that are being written.
//
// A new staging file has no name, so a crash does not leave it behind. [File.Persist] lets it outlast
// the process, and [File.Keep] makes its current content permanent.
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

	"golang.org/x/sys/unix"
)

const (
	// spaceWait is how long a write waits for cache eviction while no upload can free space.
	spaceWait = 3 * time.Second
	spacePoll = 50 * time.Millisecond
)

// Stats holds the counters of an [Area].
type Stats struct {
	Bytes     atomic.Int64 // charged to all tenants
	Uploading atomic.Int64 // calls of Upload in progress

	Stored, Conflicts, Failed atomic.Int64 // finished uploads
	Discarded                 atomic.Int64 // files whose changes were dropped; counted by the caller
}

// An Area is a directory for staging files. All mounts of a node share one. Only Dir is required.
type Area struct {
	Dir     string
	MinFree int64 // bytes to leave free on the file system
	// Quota limits the bytes of each tenant. If it is 0, a tenant may use as much as remains free
	// or reclaimable, which is at most half of the space, and the tenant "" has no limit.
	Quota int64

	Reclaim     func()       // asks other users of the file system to free space
	Reclaimable func() int64 // bytes that Reclaim can free
	// Draining reports whether background uploads are freeing the space of a tenant.
	Draining func(tenant string) bool
	// Fsync flushes a file or directory. The default is [os.File.Sync].
	Fsync func(*os.File) error

	Stats Stats

	mu    sync.Mutex
	usage map[string]int64 // bytes by tenant
}

// Charge adds n bytes, which may be negative, to the usage of a tenant and returns the new total.
func (a *Area) Charge(tenant string, n int64) int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.usage == nil {
		a.usage = make(map[string]int64)
	}
	a.Stats.Bytes.Add(n)
	if a.usage[tenant] += n; a.usage[tenant] == 0 {
		delete(a.usage, tenant)
	}
	return a.usage[tenant]
}

// tryReserve charges growth bytes to a tenant if its limit allows that and write bytes are free.
func (a *Area) tryReserve(tenant string, growth, write int64) error {
	var st unix.Statfs_t
	if err := unix.Statfs(a.Dir, &st); err != nil {
		return err
	}
	free, limit := max(0, int64(st.Bavail)*st.Frsize-a.MinFree), a.Quota
	switch {
	case free < write:
		return fmt.Errorf("staging directory %s: %w", a.Dir, unix.ENOSPC)
	case limit > 0:
	case tenant == "":
		limit = math.MaxInt64
	case a.Reclaimable != nil:
		limit = free + a.Reclaimable()
	default:
		limit = free
	}
	// A write into a hole does not change the usage, but it reduces the free space.
	if a.Charge(tenant, growth) > limit && (growth > 0 || write > 0) {
		a.Charge(tenant, -growth)
		return fmt.Errorf("the tenant's staged files would exceed %d bytes (see --staging-quota): %w", limit, unix.EDQUOT)
	}
	return nil
}

// reserve is like tryReserve, but it waits while uploads or cache eviction can free space.
func (a *Area) reserve(ctx context.Context, tenant string, growth, write int64) error {
	for deadline := time.Now().Add(spaceWait); ; {
		draining := a.Draining != nil && a.Draining(tenant) // first, because it may end at any time
		err := a.tryReserve(tenant, growth, write)
		full := errors.Is(err, unix.ENOSPC)
		switch {
		case !full && !errors.Is(err, unix.EDQUOT):
			return err
		case draining || full && a.Stats.Uploading.Load() > 0:
			deadline = time.Now().Add(spaceWait)
		case !full || time.Now().After(deadline):
			return err
		}
		if full && a.Reclaim != nil {
			a.Reclaim()
		}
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

// Sync flushes a named file or directory.
func (a *Area) Sync(name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(a.fsync(f), f.Close())
}
