package chunk

import (
	"context"
	"os"

	"github.com/shardwell/shardwell/base/meter"
)

// A BlockRef refers to a stored block, either in a file or in memory.
type BlockRef struct {
	Index   uint32
	CRC     uint32
	Len     int
	File    *os.File     // nil if the block is in Data
	Offset  int64        // position of the block in File
	Reads   *meter.Meter // times the reads of File; may be nil
	Data    []byte
	Hit     bool // the server had the block when the request arrived
	Charged bool // its length counts toward the requester's Request.Cost
}

// A BlockServer provides blocks to peers.
type BlockServer interface {
	// ServeBlocks calls send once for each block of req.Span, on the calling goroutine, as the blocks become available.
	// A BlockRef is valid until send returns. The receiving peer must verify the block's checksum.
	//
	// ServeBlocks waits only for fetches whose level is below req.Level. If req.OnlyIfCached is set or req.Level is at
	// most [LevelOwner], it starts no new fetch, and returns [ErrNotCached] if any block is missing. Other errors wrap
	// [ErrOriginUnreachable], an objstore error or the error from send.
	ServeBlocks(ctx context.Context, req Request, send func(BlockRef) error) error

	// Suspect tells the server that a block arrived corrupt. The server verifies its own copy, and removes the copy if
	// it is corrupt too.
	Suspect(id ObjectID, block uint32)
}
