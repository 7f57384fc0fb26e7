// Package sizing derives a node's buffers and limits from its memory limit. The daemon and the simulation
// share it, so that every simulated node is one that can exist.
package sizing

import (
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/cache/meta"
	"github.com/shardwell/shardwell/fuse/kernel"
)

const (
	// replyShare limits the FUSE reply buffers to this fraction of the limit.
	replyShare = 8
	// metadataShare limits the metadata cache to this fraction of the heap.
	metadataShare = 8
	// garbageShare keeps this fraction of the heap out of the budget, for garbage and for the node's own tables.
	garbageShare = 8
	// runtimeBytes estimates the memory for code, stacks and runtime metadata.
	runtimeBytes = 32 << 20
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

// OriginRequests returns how many origin requests may run at once on a node whose arena has the given number
// of buffers. Stalled responses hold one buffer each, and the memory tier holds up to half. That leaves an
// eighth for peers and for buckets that start a request above the limit.
func OriginRequests(buffers int) int { return buffers * 3 / 8 }
