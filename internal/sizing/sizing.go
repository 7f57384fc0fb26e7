// Package sizing derives a node's buffers and limits from its memory limit. The daemon and the simulation both use it,
// so that simulated nodes have the same limits as real ones.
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

// Memory says how a node's memory limit is divided among its uses. All sizes are in bytes.
type Memory struct {
	mem.Budget
	ReplyBytes int64 // the FUSE reply buffers; see [kernel.NewBuffers]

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

// PrefetchBytes returns how many bytes a mount can fetch ahead of its readers on a node whose disks hold diskBytes. On
// a node without disks, the result includes the extra memory that the arena can borrow.
func (m Memory) PrefetchBytes(diskBytes int64) int64 {
	if diskBytes == 0 {
		return m.ArenaBytes/2 + m.ExtraBytes
	}
	return max(m.ArenaBytes/2, diskBytes/prefetchShare)
}

// OriginRequests returns the limits on concurrent origin requests for a node whose arena has the given number of
// buffers. perEndpoint is the default limit for one endpoint, and total is the limit for all endpoints together.
//
// The total is 3/8 of the buffers, because each stalled response holds one. The memory tier holds up to half, which
// leaves an eighth for peers and for buckets that start a request above the limit. One endpoint gets a third of the
// total. Its idle connections then take a sixteenth as much memory as the arena.
func OriginRequests(buffers int) (perEndpoint, total int) {
	total = buffers * 3 / 8
	return min(max(total/3, objstore.DefaultMaxRequests), maxEndpointRequests), total
}

// Offers returns how many chunks of saved files a node may offer to their holders at once. The holders pace the
// transfers, so the limit only has to keep them busy. It is the number of chunks that would fill a quarter of the
// arena, but at least 16.
func Offers(arenaBytes int64) int { return int(max(minOffers, arenaBytes/4/chunk.DefaultChunkBytes)) }
