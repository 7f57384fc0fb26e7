package cache

import (
	"sync"
	"sync/atomic"
	"time"
)

// due holds the blocks in the tier that were fetched ahead of the readers of an open object: where the tier
// is short of room, they are not to go for later ones before they were read. The zero value is ready.
type due struct {
	count atomic.Int64 // of blocks

	mu     sync.Mutex
	blocks map[uint32]time.Time // when each came; bounded by what is fetched ahead
	swept  time.Time
}

// keepDue keeps a block of the tier until a reader has had it, or the last file is closed.
func (o *object) keepDue(block uint32) {
	d := &o.due
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, there := d.blocks[block]; there || o.files.Load() == 0 || !o.hold(block) {
		return
	}
	if d.blocks == nil {
		d.blocks = make(map[uint32]time.Time)
	}
	d.blocks[block] = time.Now()
	d.count.Add(1)
}

// had says that a block was read to its end.
func (o *object) had(block uint32) {
	d := &o.due
	if d.count.Load() == 0 {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, there := d.blocks[block]; there {
		o.letGo(block)
	}
}

// letGo ends what keepDue began. Callers hold due.mu.
func (o *object) letGo(block uint32) {
	delete(o.due.blocks, block)
	o.due.count.Add(-1)
	o.tier.Unref(block)
}

// forsake lets go of the blocks that have been waiting for so long that no reader seems to come: all of them when
// unused is 0.
func (o *object) forsake(unused time.Duration) {
	d := &o.due
	if d.count.Load() == 0 {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if unused > 0 && time.Since(d.swept) < unused {
		return
	}
	d.swept = time.Now()
	for block, since := range d.blocks {
		if time.Since(since) >= unused {
			o.letGo(block)
		}
	}
}
