package cache

import (
	"sync/atomic"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A Source is a place that data comes from.
type Source uint8

// The sources, farthest first.
const (
	FromOrigin Source = iota
	FromPeer
	FromDisk
	FromMemory
	numSources

	// throughOwner marks a block that a peer had to fetch from the origin. It counts as FromPeer for the
	// node, and as a miss for the reader.
	throughOwner
)

// Sources returns all sources.
func Sources() []Source { return []Source{FromOrigin, FromPeer, FromDisk, FromMemory} }

// String returns the source as a metric label.
func (s Source) String() string { return [numSources]string{"origin", "peer", "disk", "memory"}[s] }

// forReader returns the source under which a mount accounts for the data.
func (s Source) forReader() activity.Source {
	switch s {
	case FromPeer:
		return activity.FromPeer
	case FromDisk:
		return activity.FromDisk
	case FromMemory:
		return activity.FromMemory
	}
	return activity.FromOrigin
}

// Stats holds the counters of a [Cache]. Arrays are indexed by [Source].
type Stats struct {
	// ReadBytes and ReadOps count the data returned to local readers. A read counts as one op for each block that it
	// touches. The first read of a fetched block is attributed to the source of the fetch, even if the block was
	// prefetched. The cache forgets that source when the object is closed, so later reads count as FromDisk or
	// FromMemory.
	ReadBytes, ReadOps [numSources]atomic.Int64
	// ServedBytes counts the data sent to peers. A block that had to be fetched first counts as FromOrigin or FromPeer.
	ServedBytes [numSources]atomic.Int64
	// FetchedBytes counts the data received from the origin and from peers.
	FetchedBytes [numSources]atomic.Int64

	CorruptBlocks atomic.Int64 // cached blocks that failed verification
	DiskErrors    atomic.Int64 // other failures to open or read a cache file
	NotAdmitted   atomic.Int64 // blocks that the disk rejected
	RefusedBytes  atomic.Int64 // owned, and not retained for lack of room by a node without disks
	LastRefusal   atomic.Int64 // when RefusedBytes last grew, in Unix nanoseconds
	NotStored     atomic.Int64 // blocks of other nodes not written, because they were read once or the disk lagged
	Fetches       atomic.Int64 // fetches started
	Retries       atomic.Int64 // fetches that ended with a transient error
	Failures      atomic.Int64 // permanent fetch errors and read timeouts
	AccessRetries atomic.Int64 // waiters that continued after the origin denied another identity
	Abandoned     atomic.Int64 // fetches canceled because they were no longer needed

	Fetching     atomic.Int64 // gauge: running fetches
	OpenObjects  atomic.Int64 // gauge: objects in use
	MemoryBlocks atomic.Int64 // gauge: blocks in memory

	// BusyForPeers is the Unix time at which a download for another node's reader last found the link saturated.
	// It stays 0 without [Config.LinkRate], because a slow origin looks the same.
	BusyForPeers atomic.Int64
}

// countFetched records the arrival of b. It must be called before b becomes readable.
func (o *object) countFetched(b chunk.Block, from Source) {
	o.touch()
	o.c.stats.FetchedBytes[from].Add(int64(len(b.Data)))
	o.traffic.addReceived(int64(len(b.Data)), from)
	if from == FromPeer && b.Route == chunk.RouteOrigin {
		from = throughOwner
	}
	if !o.has(b.Index) {
		o.attribution.add(b.Index, o.c.cfg.Geometry.Blocks(o.Size), len(b.Data), from)
	}
}

// countRead records that a reader got n bytes of a block from tier, up to its end if atEnd is set.
func (o *object) countRead(trace *activity.Trace, block uint32, n int, atEnd bool, tier Source) {
	from := o.attribution.take(block, n, atEnd, tier)
	trace.AddBytes(from.forReader(), int64(n))
	if from == throughOwner {
		from = FromPeer
	}
	o.c.stats.ReadBytes[from].Add(int64(n))
	o.c.stats.ReadOps[from].Add(1)
}

// CountPassthrough records in trace that the whole object was read through [File.Backing]. Blocks that were fetched and
// not yet read are attributed to the source that they came from. All other bytes are attributed to passthrough.
func (f *File) CountPassthrough(trace *activity.Trace) {
	left := f.obj.Size
	f.obj.attribution.takeAll(func(from Source, n int64) {
		trace.AddBytes(from.forReader(), n)
		left -= n
	})
	trace.AddBytes(activity.FromPassthrough, left)
}

func (o *object) countServed(block uint32, from Source) {
	n := int64(o.c.cfg.Geometry.BlockLen(o.Size, block))
	o.c.stats.ServedBytes[from].Add(n)
	o.traffic.addSent(n)
}
