package disk

import (
	"fmt"
	"testing"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const aheadReserveBlocks = 64

// withFullOwner is withOwner for a directory whose owned space and relay reserve are both full.
func withFullOwner(t *testing.T, test func(*owner)) {
	withOwner(t, func(o *owner) {
		o.d.cfg.RelayBytes = aheadReserveBlocks * testBlock
		o.restart()
		o.epoch(ownedFiles("fresh", 1.1, 8), 0)
		test(o)
	})
}

// fetchAhead stores a chunk as for a hint, and reports whether the directory has accepted it.
func (o *owner) fetchAhead(c content, index uint32) bool {
	f := c.acquire(o, o.d)
	defer f.Release()
	blocks := chunk.NewBlockSet(small, small.ChunkSpan(c.obj.Size, index))
	if !f.HoldAhead(o.Context(), blocks, small.ChunkBytes) {
		return false
	}
	for block := range blocks.All() {
		if err := f.Store([]chunk.Block{c.block(small, block)}, evict.Arrival{}, false); err != nil {
			o.Fatalf("block %d of %s: %v", block, c.obj.Key, err)
		}
	}
	return true
}

// readAhead reads a chunk that was fetched ahead.
func (o *owner) readAhead(c content, index uint32) {
	f := c.acquire(o, o.d)
	defer f.Release()
	span := small.ChunkSpan(c.obj.Size, index)
	if !f.HasAll(span) {
		o.Fatalf("chunk %d of %s was evicted before it was read", index, c.obj.Key)
	}
	f.ReleaseAhead(span)
}

// wantPresent checks whether all blocks of each file are on the disk, even if only in the reserve.
func (o *owner) wantPresent(want bool, files ...content) {
	o.Helper()
	for _, c := range files {
		f := c.acquire(o, o.d)
		if f.Complete() != want {
			o.Errorf("%s has %d of %d blocks", c.obj.Key, f.PresentBlocks(), f.Blocks())
		}
		f.Release()
	}
}

func TestUnreadBlocksShareHalfOfTheReserve(t *testing.T) {
	withFullOwner(t, func(o *owner) {
		chunks := 1 + o.rng.IntN(3)
		var files []content
		var accepted int64
		for i := range 20 {
			c := newContent(fmt.Sprint("next/own", i), chunks*int(small.ChunkBytes))
			for index := uint32(0); index < uint32(chunks) && o.fetchAhead(c, index); index++ {
				accepted += small.ChunkBytes
				if index == uint32(chunks-1) {
					files = append(files, c)
				}
			}
		}
		// New subdirectories can take a little of the reserve.
		if most := int64(aheadReserveBlocks / 2 * testBlock); accepted > most || accepted < most-small.ChunkBytes {
			o.Errorf("accepted %d bytes, want about %d", accepted, most)
		}
		o.epoch(ownedFiles("stream", 1, 8), 0)
		o.wantPresent(true, files...)

		o.d.Drop(files[0].id)
		o.d.reclaimer.work(o.Context())
		o.wantPresent(false, files[0])

		start(o.T, o.d)
		time.Sleep(aheadTTL + probeEvery)
		o.epoch(ownedFiles("later", 1, 8), 0)
		o.wantPresent(false, files...)
	})
}

func TestStreamsFetchAheadThroughTheReserve(t *testing.T) {
	withFullOwner(t, func(o *owner) {
		const chunks = 30
		var streams []content
		for i := range 1 + o.rng.IntN(3) {
			streams = append(streams, newContent(fmt.Sprint("stream/own", i), chunks*int(small.ChunkBytes)))
		}
		for index := range uint32(chunks) {
			for _, c := range streams {
				if !o.fetchAhead(c, index) {
					o.Fatalf("chunk %d of %s was refused", index, c.obj.Key)
				}
				if index > 0 {
					o.readAhead(c, index-1)
				}
			}
		}
		// The blocks that the streams have read must not keep a broadcast out.
		broadcast := newContent("model/copy", aheadReserveBlocks/2*testBlock)
		o.receive(broadcast, evict.Arrival{}, noop)
		for _, c := range streams {
			o.readAhead(c, chunks-1)
		}
		o.wantPresent(true, broadcast)
	})
}
