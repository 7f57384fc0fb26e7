package node

import (
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/sizing"
)

const (
	// Mounts get 1/descriptorShare of the file descriptors. The cache disks take a quarter, and connections the rest.
	descriptorShare = 4
)

// allocateMemory divides the memory limit among the arena, the reply buffers and the Go heap.
func (n *Node) allocateMemory() (err error) {
	limit := int64(n.cfg.Memory)
	available := mem.Physical()
	source := "this machine has"
	group, inCgroup := mem.Limit()
	inCgroup = inCgroup && group < available
	if inCgroup {
		available, source = group, "the cgroup allows"
	}
	switch {
	case limit > available:
		return &config.Error{
			What: fmt.Sprintf("memory of %s is more than %s (%s)", n.cfg.Memory, source, config.Bytes(available)),
			Do:   "lower or omit --memory",
		}
	case limit == 0:
		limit = mem.DefaultLimit()
	}
	shares := sizing.Divide(limit)
	n.shares = shares
	n.arena, err = mem.NewGrowable(int(n.geometry.BlockBytes), shares.ArenaBytes, shares.ExtraBytes)
	if err != nil {
		return fmt.Errorf("memory of %d bytes: %w: raise --memory", limit, err)
	}
	n.garbageBytes = shares.GarbageBytes
	n.metadataBytes = shares.MetadataBytes
	n.budget.SetLimit(budget.Memory, shares.MountBytes)
	n.budget.SetLimit(budget.Descriptors, descriptorLimit()/descriptorShare)
	n.buffers = kernel.NewBuffers(shares.ReplyBytes)
	n.log.Debug("memory allocated", "limit", limit, "arena", shares.ArenaBytes, "replies", shares.ReplyBytes,
		"go", shares.GoMemLimit)
	return nil
}

// FollowHeapLimit calls set with the Go heap limit in bytes, immediately and after each change. The caller should pass
// the value to [runtime/debug.SetMemoryLimit]. The node does not do so itself, because the setting is process-wide.
//
// The limit falls by what the budget holds outside the heap: borrowed buffers, and directory logs that are not on a
// disk. Otherwise garbage would fill the same memory a second time.
func (n *Node) FollowHeapLimit(set func(bytes int64)) {
	n.budget.FollowOffHeap(func(bytes int64) {
		set(n.shares.GoMemLimit - min(bytes, n.shares.MountBytes)) // resumed mounts can exceed the budget
	})
}

// GarbageBytes returns the heap memory that is reserved for garbage and the node's own tables. Tenants cannot use it.
func (n *Node) GarbageBytes() int64 { return n.garbageBytes }

// descriptorLimit returns the number of files that the process may have open.
func descriptorLimit() int64 {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return 1024 // unreachable with a valid pointer
	}
	return int64(min(limit.Cur, budget.Unlimited))
}
