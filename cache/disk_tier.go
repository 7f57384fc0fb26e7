package cache

import (
	"context"
	"os"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A Tier stores blocks on local disks. The cache treats its errors as misses.
type Tier = TypedTier[TierFile]

// A TypedTier is a [Tier] whose files have type F. The caller must release each returned file.
type TypedTier[F TierFile] interface {
	// Acquire returns the file of an object, which is empty if the object is new. Owned reports
	// whether this node owns any part of the object.
	Acquire(obj chunk.Object, id chunk.ObjectID, owned bool) (F, error)
	// Find returns the file of an object that has stored blocks, or an error.
	Find(id chunk.ObjectID) (F, error)
}

// A TierFile stores the blocks of one object. Its methods are safe for concurrent use. Has, Hold,
// Unref and CachedBytes must not wait for I/O.
type TierFile interface {
	// Has reports whether a block is present.
	Has(block uint32) bool
	// CachedBytes returns the total size of the present blocks.
	CachedBytes() int64
	// Window returns how many more bytes of the object the tier could hold at once. It limits prefetching.
	Window() int64
	// PutRun stores consecutive verified blocks of one chunk. It is idempotent and does not retain
	// their data. After an error, some of the blocks may be present.
	PutRun(run []chunk.Block) error
	// Store is PutRun for blocks that have just arrived, and may evict other data for them. If direct is set, it may
	// bypass the page cache, which suits blocks that will not be read soon.
	Store(run []chunk.Block, a evict.Arrival, direct bool) error
	// MarkRead records that a program reads the object now. hit says that the read has downloaded nothing. Without
	// hit, it must not wait for I/O.
	MarkRead(hit bool)
	// ReadRun reads consecutive present blocks into their Data fields, verifies them and sets their CRC fields. After
	// an error, the caller must not reuse arena buffers in run, because a read that timed out may still write to them.
	ReadRun(run []chunk.Block) error
	// ReadAt reads from present blocks and verifies them. It removes a block that fails
	// verification and returns [chunk.ErrCorrupt].
	ReadAt(p []byte, off int64) (int, error)
	// Hold protects a block from eviction until Unref. It reports false if the block is absent.
	Hold(block uint32) bool
	// Ref protects a block from eviction until Unref, and returns the block's location and checksum.
	Ref(block uint32) (chunk.BlockRef, bool)
	// Unref undoes one successful Hold or Ref.
	Unref(block uint32)
	// Suspect verifies a block and removes it if it is corrupt.
	Suspect(block uint32)
	// Backing returns a file with the complete object, if the kernel may read it directly.
	Backing() (*os.File, bool)
	// Release ends the caller's use of the file.
	Release()
	// ReleaseConsumed ends the caller's use of the file, like Release. It also tells the tier that the object was read
	// completely, and is unlikely to be read again in this epoch.
	ReleaseConsumed()
}

// A CapableTierFile is a [TierFile] with every optional interface that the cache looks for.
type CapableTierFile interface {
	TierFile
	fallibleFile
	linker
	aheadHolder
}

// An aheadHolder is a [TierFile] that can hold a limited amount of unread data on a full disk.
type aheadHolder interface {
	// HoldAhead claims space for blocks of one chunk that are about to be fetched, and reports whether it could. It
	// protects them until ReleaseAhead, or for a limited time. pendingBytes is the size of all blocks on their way.
	HoldAhead(ctx context.Context, blocks chunk.BlockSet, pendingBytes int64) bool
	// ReleaseAhead ends that protection for the blocks of s.
	ReleaseAhead(s chunk.Span)
	// AheadBytes returns the space that is claimed for the object.
	AheadBytes() int64
}

// A fallibleFile is a [TierFile] that knows whether its disk has failed.
type fallibleFile interface {
	RefusesWrites() bool
}

// TierOf converts t to a [Tier].
func TierOf[F TierFile](t TypedTier[F]) Tier { return tierAdapter[F]{t} }

type tierAdapter[F TierFile] struct{ tier TypedTier[F] }

func (a tierAdapter[F]) Acquire(obj chunk.Object, id chunk.ObjectID, owned bool) (TierFile, error) {
	return a.tier.Acquire(obj, id, owned)
}

func (a tierAdapter[F]) Find(id chunk.ObjectID) (TierFile, error) { return a.tier.Find(id) }

// whole returns the tier as a [WholeTier], or nil if it is none.
func (a tierAdapter[F]) whole() WholeTier {
	tier, _ := a.tier.(WholeTier)
	return tier
}
