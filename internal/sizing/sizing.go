// Package sizing derives a node's buffers and limits from its memory limit. The daemon and the simulation
// share it, so that every simulated node is one that can exist.
package sizing

import (
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/cache/meta"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// The FUSE reply buffers get at most 1/replyShare of the memory limit.
	replyShare = 8
	// The metadata cache gets at most 1/metadataShare of the heap.
	metadataShare = 8
	// 1/garbageShare of the heap stays out of the budget, for garbage and for the node's own tables.
	garbageShare = 8
	// A mount prefetches at most 1/prefetchShare of the disks, so that its data is not evicted before it is read.
	prefetchShare = 8
	// runtimeBytes estimates the memory for code, stacks and runtime metadata.
	runtimeBytes = 32 << 20
	// maxEndpointRequests is the largest value of --max-origin-requests. It fills 400 Gbit/s several times.
	maxEndpointRequests = 4096
	// minOffers is the least result of Offers. It keeps a few slow holders from occupying all offers.
	minOffers = 16
)

// Memory holds the shares of a memory limit, in bytes.
type Memory struct {
	mem.Budget
	ReplyBytes int64 // for [kernel.NewBuffers]

	// The parts of the heap.
	MetadataBytes int64
	GarbageBytes  int64
	MountBytes    int64 // the limit of the node's resource budget
}

// Divide divides the value of --memory among the arena, the reply buffers and the Go heap.
func Divide(limitBytes int64) Memory {
	replies := min(kernel.MaxBufferBytes, limitBytes/replyShare)
	m := Memory{Budget: mem.Divide(limitBytes, replies+runtimeBytes), ReplyBytes: replies}
	m.MetadataBytes = min(meta.DefaultMemoryBytes, m.GoMemLimit/metadataShare)
	m.GarbageBytes = m.GoMemLimit / garbageShare
	m.MountBytes = m.GoMemLimit - m.MetadataBytes - m.GarbageBytes
	return m
}

// PrefetchBytes returns how much a mount can fetch ahead of its readers, on a node whose disks hold diskBytes. Without
// disks, that includes the memory that the arena can borrow.
func (m Memory) PrefetchBytes(diskBytes int64) int64 {
	if diskBytes == 0 {
		return m.ArenaBytes/2 + m.ExtraBytes
	}
	return max(m.ArenaBytes/2, diskBytes/prefetchShare)
}

// OriginRequests returns how many origin requests may run at once on a node whose arena has the given number
// of buffers: the default for one endpoint, and the limit for all together.
//
// The total is 3/8 of the buffers, because each stalled response holds one. The memory tier holds up to half, which
// leaves an eighth for peers and for buckets that start a request above the limit. One endpoint gets a third of the
// total. Its idle connections then take a sixteenth as much memory as the arena.
func OriginRequests(buffers int) (perEndpoint, total int) {
	total = buffers * 3 / 8
	return min(max(total/3, objstore.DefaultMaxRequests), maxEndpointRequests), total
}

// Offers returns how many chunks of saved files a node may offer to their holders at once. The holders pace the
// transfers, so the limit only has to keep them busy. That many chunks would fill a quarter of the arena.
func Offers(arenaBytes int64) int { return int(max(minOffers, arenaBytes/4/chunk.DefaultChunkBytes)) }
