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
	// The history of downloads gets 1/historyShare of the heap, up to maxHistoryBytes.
	historyShare    = 32
	maxHistoryBytes = 256 << 20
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

	// The remaining fields divide up the Go heap.
	MetadataBytes int64
	HistoryBytes  int64
	GarbageBytes  int64
	MountBytes    int64 // the limit of the node's resource budget
}

// Divide divides the value of --memory among the arena (the pool of block buffers), the FUSE reply buffers and the Go
// heap.
func Divide(limitBytes int64) Memory {
	replies := min(kernel.MaxBufferBytes, limitBytes/replyShare)
	m := Memory{Budget: mem.Divide(limitBytes, replies+runtimeBytes), ReplyBytes: replies}
	m.MetadataBytes = min(meta.DefaultMemoryBytes, m.GoMemLimit/metadataShare)
	m.HistoryBytes = min(maxHistoryBytes, m.GoMemLimit/historyShare)
	m.GarbageBytes = m.GoMemLimit / garbageShare
	m.MountBytes = m.GoMemLimit - m.MetadataBytes - m.HistoryBytes - m.GarbageBytes
	return m
}

// PrefetchBytes returns how many bytes a mount may fetch ahead of its readers. diskBytes is the capacity of the node's
// cache disks. If it is zero, the result includes the memory that the arena can borrow from the Go heap.
func (m Memory) PrefetchBytes(diskBytes int64) int64 {
	if diskBytes == 0 {
		return m.ArenaBytes/2 + m.ExtraBytes
	}
	return max(m.ArenaBytes/2, diskBytes/prefetchShare)
}

// OriginRequests returns a node's limits on concurrent origin requests. buffers is the number of block buffers in the
// node's arena. perEndpoint is the default limit for one endpoint, and total is the limit for all endpoints together.
//
// Each stalled response occupies a buffer, so the total is limited to 3/8 of the buffers. The memory cache uses up to
// half of the buffers. The last eighth is left for peers and for requests that may exceed the limit.
//
// perEndpoint is a third of the total, but at least [objstore.DefaultMaxRequests] and at most 4096. With a third, an
// endpoint's idle connections use 1/16 as much memory as the arena.
func OriginRequests(buffers int) (perEndpoint, total int) {
	total = buffers * 3 / 8
	return min(max(total/3, objstore.DefaultMaxRequests), maxEndpointRequests), total
}

// Offers returns how many newly written chunks a node may offer at once to the members that should cache them. Those
// members pull the chunks at their own pace, so the limit only needs to keep them busy. The result is the number of
// chunks that fit in a quarter of the arena, but at least 16.
func Offers(arenaBytes int64) int { return int(max(minOffers, arenaBytes/4/chunk.DefaultChunkBytes)) }
