package cache

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// cluster is caches that are each other's peers, each with its own idea of who
// owns everything.
type cluster struct {
	nodes []*rig
	owner []int // by node
	asked atomic.Int64
}

func (cl *cluster) fetcher(self int) chunk.Fetcher {
	return fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
		to := cl.owner[self]
		if to == self || req.Hops >= chunk.MaxHops {
			return chunk.ErrNotCached
		}
		req.Source.Set(fmt.Sprint(to))
		req.Hops++
		req.From = fmt.Sprint(self)
		req.Source = nil
		cl.asked.Add(1)
		return cl.nodes[to].ServeBlocks(ctx, req, func(p chunk.BlockRef) error {
			return d(chunk.Block{Index: p.Index, CRC: p.CRC, Data: p.Data})
		})
	})
}

func newCluster(t *testing.T, owners ...int) *cluster {
	cl := &cluster{owner: owners}
	for i := range owners {
		cl.nodes = append(cl.nodes, newRig(t, 8, func(c *Config) {
			c.Peers = cl.fetcher(i)
			c.Owned = func(chunk.Request) bool { return cl.owner[i] == i }
			if i > 0 {
				c.Origin = &OriginFetcher{Geometry: small, Origins: oneStore{cl.nodes[0].origin}, Arena: c.Arena}
			}
		}))
	}
	return cl
}

func (cl *cluster) shut(t *testing.T) {
	for _, r := range cl.nodes {
		r.Close() // all of them before any is looked at: they lend to each other
	}
	for _, r := range cl.nodes {
		r.shut(t)
	}
}

// SEMANTICS O1: The cluster fetches each block from the origin once, regardless of the number of
// readers. It fetches the block again only if the block was evicted, not admitted, or lost with a
// node.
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
		cl.shut(t)
	})
}

func TestTablesThatDisagreeDoNotHangReaders(t *testing.T) {
	for _, owners := range [][]int{{1, 0}, {1, 2, 0}, {1, 1, 1, 0}, {1, 2, 3, 4, 0}} {
		t.Run(fmt.Sprint(owners), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cl := newCluster(t, owners...)
				obj, data := cl.nodes[0].put("k", 512<<10)
				began := time.Now()
				var wg sync.WaitGroup
				for _, r := range cl.nodes {
					wg.Go(func() {
						f := r.open(t, obj)
						defer f.Close()
						wantRead(t, f, data, 0, len(data))
					})
				}
				wg.Wait()
				if took := time.Since(began); took != 0 {
					t.Errorf("took %v: somebody waited for somebody who waited", took)
				}
				if got := cl.nodes[0].origin.Bytes(); got > int64(len(owners))*obj.Size {
					t.Errorf("origin bytes: got %d of %d", got, obj.Size)
				}
				cl.shut(t)
			})
		})
	}
}

// behindTheAsker are peers of which this node's own fetch gets nothing: its source waits for whoever asks this node.
type behindTheAsker struct{}

func (behindTheAsker) Fetch(ctx context.Context, req chunk.Request, _ chunk.Deliver) error {
	if req.Hops > 0 {
		return chunk.ErrNotCached
	}
	req.Source.Set("second")
	<-ctx.Done()
	return ctx.Err()
}

// When an owner dies, the first of its chain asks the successor, which may be the third. That one fetches anew.
func TestNewOwnerLetsNobodyWaitForItsOldSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var owns atomic.Bool
		r := newRig(t, 16, func(c *Config) {
			c.Peers, c.Owned = behindTheAsker{}, func(chunk.Request) bool { return owns.Load() }
		})
		obj, _ := r.put("k", chunkBytes)
		defer r.shut(t)
		f := r.open(t, obj)
		defer f.Close()
		f.Prefetch(0, chunkBytes)
		synctest.Wait()
		owns.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		req := chunk.Request{Object: obj, ID: obj.ID(), Span: small.ChunkSpan(obj.Size, 0), From: "first", Hops: 1}
		if err := f.c.ServeBlocks(ctx, req, func(chunk.BlockRef) error { return nil }); err != nil {
			t.Error(err)
		}
	})
}
