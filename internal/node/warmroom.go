package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer"
)

// roomPatience is how long the disks are looked at for what a warm-up must leave alone. Of a cache with more objects than
// that tells of the rest is taken to be like what was seen.
const roomPatience = 10 * time.Second

// Room implements peer.Worker.
func (w worker) Room(ctx context.Context, about []peer.Prefix) (limit, taken int64, err error) {
	err = w.n.requests.do(ctx, func(ctx context.Context) error {
		taken = w.n.protectedBytes(ctx, about, roomPatience)
		limit = w.n.capacityHere()
		return ctx.Err()
	})
	return limit, taken, err
}

// protectedBytes adds up what this node holds that a warm-up does not displace, but for what lies under some prefixes.
func (n *Node) protectedBytes(ctx context.Context, but []peer.Prefix, patience time.Duration) (sum int64) {
	stays := func(o chunk.Object, id chunk.ObjectID) bool {
		if slices.ContainsFunc(but, func(p peer.Prefix) bool { return objectIn(o, p.Bucket, p.Prefix) }) {
			return false
		}
		class, _ := n.policy.Classify(o, id)
		return class >= evict.Protected
	}
	_ = n.cache.EachInMemory(func(m cache.InMemory) error { // of a node without disks
		if stays(m.Object, m.ID) {
			sum += n.bytesOf(m, func(b uint32) bool { return n.policy.Owns(m.Object, m.ID, b) })
		}
		return nil
	})
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	var mu sync.Mutex
	var group sync.WaitGroup
	for _, d := range n.disks.Dirs() {
		if d.State() == disk.Down {
			continue // as in capacityHere
		}
		group.Go(func() {
			var kept, seen int64
			err := d.Each(ctx, func(e disk.Entry) error {
				seen += e.Bytes
				if stays(e.Object, e.ID) {
					kept += n.keptBytes(e)
				}
				return nil
			})
			if used, _ := d.Usage(); err != nil && seen > 0 && used > seen {
				kept = int64(float64(kept) / float64(seen) * float64(used))
			}
			mu.Lock()
			defer mu.Unlock()
			sum += kept
		})
	}
	group.Wait()
	return sum
}

// keptBytes returns how many bytes of an object this node is to keep: those that it owns, or all that it holds for a
// warm-up of every node.
func (n *Node) keptBytes(e disk.Entry) int64 {
	local := min(int64(e.Present)*n.geometry.BlockBytes, e.Object.Size)
	if n.policy.held.covers(e.Object, time.Now()) {
		return local
	}
	return n.ownedBytes(e, local)
}
