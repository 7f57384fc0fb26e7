package fuse

import (
	"context"
	"os"
	"sync"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// objectDescriptors counts the data file and the sidecar of an object that is open in the cache.
const objectDescriptors = 2

// heldObjects charges a tenant for the objects that its open files keep open in the cache. The cache
// can hold only so many, and without a charge one tenant could make all others bypass the disk.
// It is safe for concurrent use.
type heldObjects struct {
	descriptors *budget.Account

	mu    sync.Mutex
	users map[chunk.Object]int
}

func newHeldObjects(g *budget.Group) *heldObjects {
	return &heldObjects{descriptors: g.Deferrable(budget.Descriptors), users: make(map[chunk.Object]int)}
}

// hold adds a user of obj, and reports whether the tenant's share allows that. Only the first user
// is charged.
func (h *heldObjects) hold(obj chunk.Object) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.users[obj] == 0 && !h.descriptors.Charge(objectDescriptors) {
		return false
	}
	h.users[obj]++
	return true
}

// release undoes a successful hold.
func (h *heldObjects) release(obj chunk.Object) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.users[obj]--
	if h.users[obj] == 0 {
		delete(h.users, obj)
		h.descriptors.Release(objectDescriptors)
	}
}

// An unheldFile opens its object for each read. It uses the cache, but has no prefetching and no
// passthrough.
type unheldFile struct {
	data Data
	obj  chunk.Object
}

func (u unheldFile) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	file, err := u.data.Open(u.obj)
	if err != nil {
		return 0, err
	}
	defer file.Close()
	return file.ReadAt(ctx, p, off)
}

func (unheldFile) Prefetch(int64, int64)       {}
func (unheldFile) CancelPrefetch(int64, int64) {}
func (unheldFile) Backing() (*os.File, bool)   { return nil, false }
func (unheldFile) CachedBytes() int64          { return 0 }
func (unheldFile) Close()                      {}
