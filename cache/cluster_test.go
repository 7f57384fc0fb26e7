package cache

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A cluster is a set of caches, each with its own view of the node that owns all objects.
type cluster struct {
	nodes []*fixture
	owner []int // indexed by node
}

func (cl *cluster) fetcher(self int) chunk.Fetcher {
	return fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
		to := cl.owner[self]
		if to == self || req.Level == chunk.LevelOwner {
			return chunk.ErrNotCached
		}
		req.From = fmt.Sprint(self)
		go func() {
			select {
			case <-req.Promoted:
				cl.nodes[to].Promote(req.ID, req.Span)
			case <-ctx.Done():
			}
		}()
		return cl.nodes[to].ServeBlocks(ctx, req, func(p chunk.BlockRef) error {
			return d(chunk.Block{Index: p.Index, CRC: p.CRC, Data: p.Data})
		})
	})
}

func newCluster(t *testing.T, owners ...int) *cluster {
	cl := &cluster{owner: owners}
	for i := range owners {
		cl.nodes = append(cl.nodes, newFixture(t, 16, func(c *Config) {
			c.Peers = cl.fetcher(i)
			c.Level = func(chunk.Request) chunk.Level {
				if cl.owner[i] == i {
					return chunk.LevelOwner
				}
				return readerLevel
			}
			if i > 0 {
				c.Origin = &OriginFetcher{Geometry: small, Origins: oneStore{cl.nodes[0].origin}, Arena: c.Arena}
			}
		}))
	}
	return cl
}

func (cl *cluster) shutdown(t *testing.T) {
	for _, r := range cl.nodes {
		r.Close() // stop all fetches before checking any node for leaks
	}
	for _, r := range cl.nodes {
		r.shutdown(t)
	}
}

func TestClusterReadsTheOriginOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl := newCluster(t, 2, 2, 2, 2, 2)
		obj, data := cl.nodes[0].put("k", 3*512<<10+17)
		var wg sync.WaitGroup
		for _, r := range cl.nodes {
			for range 3 {
				wg.Go(func() {
					f := r.open(t, obj)
					defer f.Close()
					for off := 0; off < len(data); off += 100000 {
						wantRead(t, f, data, off, min(100000, len(data)-off))
					}
				})
			}
		}
		wg.Wait()
		if got := cl.nodes[0].origin.Bytes(); got != obj.Size {
			t.Errorf("origin bytes: got %d, want %d", got, obj.Size)
		}
		cl.shutdown(t)
	})
}

func TestInconsistentOwnersDoNotBlock(t *testing.T) {
	for _, owners := range [][]int{{1, 0}, {1, 2, 0}, {1, 1, 1, 0}, {1, 2, 3, 4, 0}} {
		t.Run(fmt.Sprint(owners), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cl := newCluster(t, owners...)
				obj, data := cl.nodes[0].put("k", 512<<10)
				start := time.Now()
				var wg sync.WaitGroup
				for _, r := range cl.nodes {
					wg.Go(func() {
						f := r.open(t, obj)
						defer f.Close()
						wantRead(t, f, data, 0, len(data))
					})
				}
				wg.Wait()
				if took := time.Since(start); took != 0 {
					t.Errorf("took %v, want no timeout", took)
				}
				if got := cl.nodes[0].origin.Bytes(); got > int64(len(owners))*obj.Size {
					t.Errorf("origin bytes: got %d of %d", got, obj.Size)
				}
				cl.shutdown(t)
			})
		})
	}
}

// TestRandomSchedulesDoNotDeadlock overloads nodes that have minimal memory, one origin slot and a
// new opinion about levels and routes for every fetch. Timeouts are disabled in effect, so a wait
// cycle makes the fake clock jump by a year.
func TestRandomSchedulesDoNotDeadlock(t *testing.T) {
	for range shorttest.Seeds(10) {
		seed := rand.Uint64()
		t.Logf("seed %d", seed)
		synctest.Test(t, func(t *testing.T) { runRandomSchedule(t, seed) })
	}
}

func runRandomSchedule(t *testing.T, seed uint64) {
	const year = 365 * 24 * time.Hour
	random := (&flakyFetcher{rng: rand.New(rand.NewPCG(seed, 0))}).intN
	cl := new(cluster)
	for range 2 + random(3) {
		r := newFixture(t, 4+random(12), func(c *Config) {
			c.ProgressTimeout = year
			c.Level = func(chunk.Request) chunk.Level { return chunk.LevelOwner + chunk.Level(random(4)) }
			c.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
				time.Sleep(time.Duration(random(5)) * time.Millisecond)
				return cl.nodes[random(len(cl.nodes))].ServeBlocks(ctx, req, func(b chunk.BlockRef) error {
					buf, err := c.Arena.Get(ctx)
					if err != nil {
						return err
					}
					defer c.Arena.Put(buf)
					time.Sleep(time.Duration(random(3)) * time.Millisecond)
					return deliver(chunk.Block{Index: b.Index, CRC: b.CRC, Data: buf[:copy(buf, b.Data)]})
				})
			})
		})
		cl.nodes = append(cl.nodes, r)
		r.origin, r.tier.full = cl.nodes[0].origin, random(2) == 0
		r.limitOrigin(1)
	}
	defer cl.shutdown(t)
	start := time.Now()
	var wg sync.WaitGroup
	for i := range 4 {
		obj, data := cl.nodes[0].put(fmt.Sprint(i), chunkBytes+i*block+1)
		for j := range 24 {
			r, rng := cl.nodes[j%len(cl.nodes)], rand.New(rand.NewPCG(seed, uint64(100*i+j)))
			wg.Go(func() { operation(t, r, rng, obj, data) })
		}
	}
	wg.Wait()
	if elapsed := time.Since(start); elapsed > time.Hour {
		t.Errorf("operations took %v", elapsed)
	}
}
