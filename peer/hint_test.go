package peer

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/peerpb"
)

// FetchOwned implements [chunk.OwnerFetcher].
func (n *node) FetchOwned(ctx context.Context, req chunk.Request) error {
	for b, end := req.Span.First, req.Span.End(); b < end; b++ {
		req.Span = chunk.Span{First: b, Count: 1}
		if !n.peers.Owned(req) {
			continue
		}
		if _, err := n.get(ctx, req, b); err != nil {
			return err
		}
		req.Charge(small.BlockBytes)
	}
	return nil
}

// DeferCost implements [chunk.OwnerFetcher].
func (n *node) DeferCost(_ chunk.ObjectID, bytes int64) { n.deferredCost.Add(bytes) }

func (c *cluster) hint(access chunk.Access, first, count uint32) chunk.Request {
	span := chunk.Span{First: first, Count: count}
	return chunk.Request{Object: c.object, ID: c.object.ID(), Span: span, Priority: chunk.Readahead, Access: access}
}

func TestHintsOfManyReadersReachTheOwnerOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const readers, steps = 40, 4
		c := newCluster(t, 1+readers, steps*int(small.ChunkBytes))
		defer c.stop()
		for step := range uint32(steps) { // each hint overlaps the previous one
			var hints sync.WaitGroup
			for id, n := range c.nodes {
				hints.Go(func() {
					if err := n.peers.Hint(t.Context(), c.hint(asNode, 0, (step+1)*small.BlocksPerChunk())); err != nil {
						t.Errorf("%s: %v", id, err)
					}
				})
			}
			hints.Wait()
		}
		for id, n := range c.nodes {
			calls := n.peers.Stats().CallsServed.Load()
			if (id == "n0" && calls != steps) || calls > steps*readers*3/4 {
				t.Errorf("%s served %d calls", id, calls)
			}
			if held := n.holds(0); held != (id == "n0") {
				t.Errorf("%s holds data: %v", id, held)
			}
		}
		if most, total := c.origin.copies(); most != 1 || total != steps*int(small.BlocksPerChunk()) {
			t.Errorf("the origin sent %d blocks, one of them %d times", total, most)
		}
	})
}

// An owner fetches as the tenant that sent the hint. A denied tenant does not suppress the hints of others.
func TestHintCarriesItsIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1000)
		defer c.stop()
		tenant := chunk.Access{Identity: chunk.Anonymous, Presigned: chunk.NewPresignedURL("https://signed")}
		c.origin.err = context.DeadlineExceeded
		for _, step := range []struct {
			access   chunk.Access
			after    time.Duration
			requests int
		}{{tenant, 0, 1}, {tenant, 0, 1}, {asNode, 0, 2}, {tenant, 2 * hintTTL, 3}} {
			time.Sleep(step.after)
			_ = c.nodes["n2"].peers.Hint(t.Context(), c.hint(step.access, 0, 1)) // the origin fails
			if got := c.origin.accesses; len(got) != step.requests || got[len(got)-1] != step.access {
				t.Fatalf("the origin was asked as %v, want %d requests and the last as %v", got, step.requests, step.access)
			}
		}
	})
}

func TestMalformedHints(t *testing.T) {
	object := chunk.Object{Origin: "https://s3.example.com", Bucket: "b", Key: "k", ETag: "e", Size: small.ChunkBytes}
	for name, damage := range map[string]func(*peerpb.HintRequest){
		"":            func(*peerpb.HintRequest) {},
		"object":      func(r *peerpb.HintRequest) { r.Object = r.Object[1:] },
		"no blocks":   func(r *peerpb.HintRequest) { r.Blocks = 0 },
		"overflow":    func(r *peerpb.HintRequest) { r.FirstBlock = 1<<32 - 1 },
		"demand":      func(r *peerpb.HintRequest) { r.Priority = uint32(chunk.Demand) },
		"hops":        func(r *peerpb.HintRequest) { r.Hops = maxHintHops + 1 },
		"no identity": func(r *peerpb.HintRequest) { r.Identity = "" },
	} {
		r := &peerpb.HintRequest{
			Object: object.AppendBinary(nil), Blocks: 2, Priority: uint32(chunk.Bulk), Relay: true, Hops: 1,
			Identity: string(chunk.NodeIdentity),
		}
		damage(r)
		if _, err := parseHint(r, small); (err == nil) != (name == "") {
			t.Errorf("%q: %v", name, err)
		}
	}
}

// A canceled hint has no reply, so the owner must keep the cost of the fetches that it has started.
func TestCanceledHintLeavesItsCostWithTheOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 2, int(small.ChunkBytes))
		defer c.stop()
		c.origin.delay = func(ctx context.Context) error { return backoff.Sleep(ctx, time.Second) }
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(1500*time.Millisecond, cancel)
		req := c.hint(asNode, 0, small.BlocksPerChunk())
		req.Cost = new(atomic.Int64)
		err := c.nodes["n1"].peers.Hint(ctx, req)
		time.Sleep(100 * time.Millisecond)
		_, sent := c.origin.copies()
		deferred := c.nodes["n0"].deferredCost.Load()
		if err == nil || sent != 1 || req.Cost.Load() != 0 || deferred != small.BlockBytes {
			t.Errorf("%v: the origin sent %d blocks; %d bytes were reported and %d deferred", err, sent, req.Cost.Load(), deferred)
		}
	})
}

// With an outdated ring, a new node would pass the request to the wrong owner or download the chunk itself.
func TestServerCatchesUpBeforeItFetchesForAPeer(t *testing.T) {
	for name, request := range map[string]func(*testing.T, *cluster){
		"read": func(_ *testing.T, c *cluster) { c.readAll("n1") },
		"hint": func(t *testing.T, c *cluster) {
			if err := c.nodes["n1"].peers.Hint(t.Context(), c.hint(asNode, 0, 1)); err != nil {
				t.Error(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, 2, 1000, func(t *testing.T, c *cluster) {
				const catchUpTime = 100 * time.Millisecond
				c.nodes["n0"].catchUpTime = catchUpTime
				start := time.Now()
				c.origin.delay = func(context.Context) error {
					if waited := time.Since(start); waited < catchUpTime {
						t.Errorf("the origin was asked after %v", waited)
					}
					return nil
				}
				request(t, c)
				if _, total := c.origin.copies(); total != 1 {
					t.Errorf("the origin sent %d blocks, want 1", total)
				}
			})
		})
	}
}
