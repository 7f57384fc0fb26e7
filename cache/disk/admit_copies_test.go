package disk

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A job's node keeps copies open, so some of the job's data finds no room although the node could own more.
func TestJobKeepsItsDataBesideOpenCopies(t *testing.T) {
	withOwner(t, func(o *owner) {
		kept := ownedFiles("d", 0.6, 4)
		rest := newContent("d/own-rest", 32*testBlock)
		for block := range uint32(32) {
			o.d.cfg.History.Add(rest.id, block, time.Now().UnixNano())
		}
		o.epoch(kept, 0)
		copies := newContent("d/copy", ownerBlocks/2*testBlock)
		open := copies.acquire(o, o.d)
		defer open.Release()
		o.receive(copies, evict.Arrival{}, noop)
		for range 4 {
			time.Sleep(day * 3 / 2)
			if o.receive(rest, evict.Arrival{}, noop) == 0 {
				o.Error("the rest found room")
			}
			o.wantCached(kept, 1, 1)
			o.epoch(kept, 0)
		}
	})
}

// A file's allocated space includes the copies that are still being written to it.
func TestCopiesBeingWrittenEvictNoOwnedData(t *testing.T) {
	withOwner(t, func(o *owner) {
		o.d.cfg.RelayBytes = 16 * testBlock
		striped := newContent("d/mix", 32*testBlock)
		f := striped.acquire(o, o.d)
		defer f.Release()
		if err := f.Store([]chunk.Block{striped.block(small, 0)}, evict.Arrival{}, false); err != nil {
			o.Fatal(err)
		}
		for _, c := range ownedFiles("d", 1.2, 2) { // unlike reads, moves leave the relay reserve empty
			o.receive(c, evict.Arrival{Cause: evict.Move, LastRead: time.Now().UnixNano()}, noop)
		}
		before := o.d.stats.EvictedObjects.Load()

		var writers sync.WaitGroup
		publish := make(chan struct{})
		write := func(b *blockFile, run []chunk.Block) error {
			err := b.writeBuffered(run)
			<-publish
			return err
		}
		for _, first := range []uint32{4, 12, 20} {
			var run []chunk.Block
			for i := range small.BlocksPerChunk() {
				run = append(run, striped.block(small, first+i))
			}
			writers.Go(func() {
				if err := f.putBatch(run, evict.Copy, true, o.d.reserveFree(evict.Copy), write); err != nil {
					o.Error(err)
				}
			})
		}
		synctest.Wait()
		f.stored.Load().updateUsage() // as at the end of any other write
		o.d.reclaimer.work(o.Context())
		close(publish)
		writers.Wait()
		if n := o.d.stats.EvictedObjects.Load() - before; n > 0 {
			o.Errorf("%d protected files were evicted", n)
		}
	})
}
