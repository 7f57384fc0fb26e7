package fuse

import (
	"time"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// recordBufferBytes is half a block, so that a buffer at any offset needs one or two blocks.
	recordBufferBytes = chunk.DefaultBlockBytes / 2
	// shardEntryTimeout makes the kernel look a shard up before it opens it, which updates its st_blksize.
	shardEntryTimeout = time.Second
)

// bufferBytes returns st_blksize. Python fills a buffer of this size after each seek, however little it is asked
// for, so only files that are likely to be read whole get the largest request. Some programs stream shards and others
// seek in them, so a shard needs a plan or a precedent.
func (f *fileSystem) bufferBytes(n namespace.Node) uint32 {
	if n.Size <= maxLoadBytes {
		return kernel.MaxReplyBytes
	}
	obj, _ := f.ns.Object(n.ID) // an error gives no name
	isWhole := prefetch.IsStreamed(obj.Key)
	if prefetch.IsShard(obj.Key) {
		isWhole = f.direct.streamsShards.Load() || f.next.Planned(f.pathOf(obj.Key))
	}
	if isWhole {
		return kernel.MaxReplyBytes
	}
	return recordBufferBytes
}

func (f *fileSystem) isShard(n namespace.Node) bool {
	if n.Size <= maxLoadBytes {
		return false
	}
	obj, _ := f.ns.Object(n.ID) // an error gives no name
	return prefetch.IsShard(obj.Key)
}
