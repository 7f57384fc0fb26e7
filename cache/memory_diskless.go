package cache

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A MemoryPolicy decides which blocks a node without disks retains. Its methods must not block.
type MemoryPolicy interface {
	// Owns reports whether this node owns the chunk that contains block.
	Owns(obj chunk.Object, id chunk.ObjectID, block uint32) bool
	// HandsOver reports whether this node has owned that chunk, and its new owner may not have it yet.
	HandsOver(obj chunk.Object, id chunk.ObjectID, block uint32) bool
	// StandsIn reports whether this node holds an owned block only in place of another node.
	StandsIn(obj chunk.Object, id chunk.ObjectID, block uint32) bool
	// Classify returns the eviction class of the owned part of an object.
	Classify(obj chunk.Object, id chunk.ObjectID) (class evict.Class, rank int64)
	// Admits reports whether n more owned bytes fit in the object's quota. If so, it charges them to the quota.
	Admits(obj chunk.Object, id chunk.ObjectID, n int64) bool
}

// OwnedCapacity returns how many owned blocks a node without disks can retain in the given arena. That is three
// quarters of the memory tier. The rest holds prefetched blocks and copies of blocks that other nodes own.
func OwnedCapacity(a *mem.Arena) int { return a.Buffers() / 2 * 3 / 4 }

func (s *pageStore) classify(obj chunk.Object, key pageKey) evict.Class {
	if s.policy == nil {
		return evict.Copy
	}
	class, _ := s.policy.Classify(obj, key.id)
	if class > evict.Stale && !s.policy.Owns(obj, key.id, key.block) {
		return evict.Copy
	}
	return class
}

// admitOwned reports whether a block may be retained as owned, and evicts another for it if necessary. s.mu must be
// held.
func (s *pageStore) admitOwned(o *object, b chunk.Block, class evict.Class) bool {
	cfg := &o.c.cfg
	if !s.policy.Admits(o.Object, o.id, int64(len(b.Data))) {
		return false
	}
	if s.owned >= s.maxOwned {
		now := time.Now()
		arrival := o.arrival()
		if arrival.Cause == evict.Read && s.policy.StandsIn(o.Object, o.id, b.Index) {
			class = min(class, evict.Reserved) // as on a disk
		}
		past := cfg.History.Recall(o.id, b.Index, now.UnixNano())
		victim := s.victimFor(evict.NewDemand(class, arrival, evict.Expiry(now, cfg.ProtectFor), past))
		if victim == nil {
			if arrival.Cause == evict.Read {
				cfg.History.Add(o.id, b.Index, now.UnixNano())
				o.c.stats.RefusedBytes.Add(int64(len(b.Data)))
				o.c.stats.LastRefusal.Store(now.UnixNano())
			}
			return false
		}
		if victim.class == evict.Protected {
			cfg.History.Add(victim.key.id, victim.key.block, victim.lastUse)
		}
		s.remove(victim)
	}
	cfg.History.Forget(o.id, b.Index)
	return s.makeSpace(class)
}

// victimFor returns the owned page that demand should evict, or nil. s.mu must be held.
func (s *pageStore) victimFor(demand evict.Demand) *page {
	demand.ForSave = false // pages do not record saves, so nothing would limit them
	var oldest []evict.Candidate
	for class := evict.Idle; class <= evict.Pinned; class++ {
		if head := &s.lru[class]; head.next != head {
			oldest = append(oldest, evict.Candidate{Class: class, LastUse: head.next.lastUse})
		}
	}
	plan := demand.Plan(oldest, evict.Situation{})
	if len(plan) == 0 {
		return nil
	}
	return s.lru[plan[0].Class].next
}

// PolicyChanged reclassifies the owned blocks in memory after [Config.Memory] has changed.
func (c *Cache) PolicyChanged() {
	s := c.pages
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, p := range s.index {
		if p.class <= evict.Copy {
			continue
		}
		class := s.classify(p.obj, key)
		if class == evict.Copy && s.policy.HandsOver(p.obj, key.id, key.block) {
			class, _ = s.policy.Classify(p.obj, key.id)
		}
		if class == p.class {
			continue
		}
		p.class = class
		if class <= evict.Copy {
			s.owned--
		}
		if p.refs == 0 {
			p.unlink()
			s.link(p)
		}
	}
}

// trimInterval is longer than the pauses of a running job. Trimming during such a pause would cost the job page faults.
const trimInterval = 15 * time.Second

// Run gives back unused and borrowed memory in the background, until ctx is done. If the node is idle and has disks,
// Run also drops the blocks that are cached in memory.
func (c *Cache) Run(ctx context.Context) {
	var crowded <-chan struct{}
	if c.cfg.Lender != nil {
		crowded = c.cfg.Lender.Crowded()
	}
	trim := time.NewTicker(trimInterval)
	defer trim.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-crowded:
			for c.cfg.Lender.ShouldShrink() && !c.repayNow() && ctx.Err() == nil {
				_ = backoff.Sleep(ctx, loanRetryDelay) // until the disk or the peers have taken their blocks
			}
		case <-trim.C:
			if c.cfg.Disk != nil {
				c.pages.dropIfIdle()
			}
			c.repayUnneeded()
			c.cfg.Arena.Trim()
		}
	}
}

// HasMemorySpace reports whether a node without disks can retain more owned blocks.
func (c *Cache) HasMemorySpace() bool {
	c.pages.mu.Lock()
	defer c.pages.mu.Unlock()
	return c.pages.owned < c.pages.maxOwned
}

// CanEvictFromMemory reports whether a node without disks has an owned block that demand may evict.
func (c *Cache) CanEvictFromMemory(demand evict.Demand) bool {
	c.pages.mu.Lock()
	defer c.pages.mu.Unlock()
	return c.pages.victimFor(demand) != nil
}

// RenewInMemory makes the blocks of an object that are in memory the most recently used ones.
func (c *Cache) RenewInMemory(obj chunk.Object) {
	id := obj.ID()
	for b := range c.cfg.Geometry.Blocks(obj.Size) {
		if p := c.pages.get(pageKey{id, b}); p != nil {
			c.pages.unref(p)
		}
	}
}

// DropFromMemory removes an object's blocks from memory and resets its [Traffic].
func (c *Cache) DropFromMemory(obj chunk.Object) {
	id := obj.ID()
	c.traffic.reset(id)
	for b := range c.cfg.Geometry.Blocks(obj.Size) {
		c.pages.drop(pageKey{id, b})
	}
}

// InMemory lists the blocks of an object that are in memory.
type InMemory struct {
	Object  chunk.Object
	ID      chunk.ObjectID
	Blocks  []uint32 // unordered
	LastUse int64    // of any owned block, in Unix nanoseconds
}

// EachInMemory calls visit for each object in the memory of a node without disks. It stops at the
// first error and returns it. On a node with disks it does nothing.
func (c *Cache) EachInMemory(visit func(InMemory) error) error {
	if c.cfg.Memory == nil {
		return nil
	}
	all := make(map[chunk.ObjectID]InMemory)
	c.pages.mu.Lock()
	for key, p := range c.pages.index {
		m := all[key.id]
		all[key.id] = InMemory{p.obj, key.id, append(m.Blocks, key.block), max(m.LastUse, p.lastUse)}
	}
	c.pages.mu.Unlock()
	for _, m := range all {
		if err := visit(m); err != nil {
			return err
		}
	}
	return nil
}
