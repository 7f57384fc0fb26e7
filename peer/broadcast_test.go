package peer

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func (c *cluster) request(index uint32) chunk.Request {
	return chunk.Request{Object: c.object, ID: c.object.ID(), Span: small.ChunkSpan(c.object.Size, index),
		Level: levelRoot}
}

func (c *cluster) setOriginDelay(d time.Duration) {
	c.origin.delay = func(ctx context.Context) error { return backoff.Sleep(ctx, d) }
}

// rootRelay returns the outermost relay of a chunk.
func (c *cluster) rootRelay(index uint32) string {
	ids := c.ids()
	return ids[slices.IndexFunc(ids, func(id string) bool {
		return c.nodes[id].peers.Level(c.request(index)) == levelRoot
	})]
}

func (n *node) sentBlocks() int64 {
	synctest.Wait()
	return n.peers.cfg.Transfer.Stats().SentBlocks.Load()
}

// SEMANTICS C7: When many nodes read one large object at the same time, the origin sends it once, and no node sends
// more than a few times as much as it received. This holds even if the caches are full, provided that the chunks in
// transit fit in `--relay-reserve`.
func TestBroadcastSpreadsUploads(t *testing.T) {
	shorttest.Skip(t)
	const nodes, chunks, blocks = 36, 18, 18 * 8
	inCluster(t, nodes, blocks*64<<10, func(t *testing.T, c *cluster) {
		c.setOriginDelay(time.Millisecond)
		c.readAll(c.ids()...)
		c.wantCopies(1, blocks)
		var total int64
		for id, n := range c.nodes {
			total += n.sentBlocks()
			if n.sentBlocks() > 3*blocks {
				t.Errorf("%s sent %d blocks of an object of %d", id, n.sentBlocks(), blocks)
			}
		}
		if total != (nodes-1)*blocks {
			t.Errorf("nodes sent %d blocks, want %d", total, (nodes-1)*blocks)
		}
		if n := c.nodes["n0"].peers.Stats().RedirectsGiven.Load(); n > nodes*chunks/5 {
			t.Errorf("owner redirected %d of %d requests, want at most a fifth", n, nodes*chunks)
		}
	})
}

// The outermost relay reads from the owner. It must still learn of the broadcast, or it would keep too few
// chunks in flight.
func TestRelayReportsTheBroadcast(t *testing.T) {
	inCluster(t, 8, 1<<20, func(t *testing.T, c *cluster) {
		relay := c.nodes[c.rootRelay(0)]
		for _, from := range []string{"", c.rootRelay(1)} {
			req := c.request(0)
			req.From = from
			err := relay.peers.Fetch(t.Context(), req, func(b chunk.Block) error {
				if relayed := b.Route == chunk.RouteRelay && b.Relays == 7; relayed != (from != "") {
					t.Errorf("fetch for member %q: route %v with %d relays", from, b.Route, b.Relays)
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestDisjointRangesUseNoRelay(t *testing.T) {
	inCluster(t, 5, 2<<20, func(t *testing.T, c *cluster) {
		c.setOriginDelay(time.Millisecond)
		var wg sync.WaitGroup
		for i, id := range c.ids()[1:] {
			wg.Go(func() {
				if _, err := c.nodes[id].read(t.Context(), uint32(i)); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		for _, id := range c.ids()[1:] {
			if n := c.nodes[id].peers.cfg.Transfer.Stats().ReceivedBlocks.Load(); n != 8 {
				t.Errorf("%s received %d blocks, want 8", id, n)
			}
		}
	})
}

// The replacement of a relay costs no origin request.
func TestRelayIsReplaced(t *testing.T) {
	for _, fault := range []string{"killed", "stalled"} {
		inCluster(t, 8, 1<<20, func(t *testing.T, c *cluster) {
			c.setOriginDelay(time.Millisecond)
			c.shareSlowMembers()
			relay := c.rootRelay(1)
			c.nodes[relay].beforeSend = func(ctx context.Context, block uint32) error {
				if block == 10 && fault == "killed" {
					c.net.kill(relay + ":1")
				} else if block == 10 && fault == "stalled" {
					return backoff.Sleep(ctx, time.Minute)
				}
				return nil
			}
			within(t, time.Second, func() { c.readAll(c.ids()...) })
			c.wantCopies(1, 16)
			// The replacement may fetch once for its own reader and once as the relay.
			if n := c.nodes["n0"].sentBlocks(); n > 4*8 {
				t.Errorf("relay %s: owner sent %d blocks, want at most 32", fault, n)
			}
		})
	}
}

func TestSlowOriginIsNotBlamedOnPeers(t *testing.T) {
	inCluster(t, 6, 1<<20, func(t *testing.T, c *cluster) {
		c.origin.delay = func(ctx context.Context) error {
			if _, total := c.origin.copies(); total >= 8 {
				return backoff.Sleep(ctx, 3*time.Second)
			}
			return backoff.Sleep(ctx, time.Millisecond)
		}
		c.readAll(c.ids()...)
		c.wantCopies(1, 16)
		for id, n := range c.nodes {
			if count := n.peers.Stats().Stragglers.Load(); count != 0 {
				t.Errorf("%s abandoned %d requests", id, count)
			}
		}
	})
}

// SEMANTICS C15: If a node stops responding, each of its peers waits for it only once, for about a second on a fast
// network, and then sends reads and lookups elsewhere. The unresponsive node receives requests again when it
// recovers.
func TestUnresponsiveOwner(t *testing.T) {
	for _, metadataFirst := range []bool{false, true} {
		inCluster(t, 3, 2<<20, func(t *testing.T, c *cluster) {
			c.net.sever("n1", "n0:1")
			c.net.sever("n2", "n0:1")
			read := func(index uint32) {
				if metadataFirst {
					if _, err := c.heads(t.Context(), "n2"); err != nil {
						t.Error(err)
					}
				}
				if _, err := c.nodes["n2"].read(t.Context(), index); err != nil {
					t.Error(err)
				}
			}
			within(t, 1200*time.Millisecond, func() { read(0) })
			time.Sleep(time.Minute)
			within(t, 0, func() { read(1) })
			c.net.mu.Lock()
			clear(c.net.cut)
			c.net.mu.Unlock()
			time.Sleep(2 * time.Minute)
			read(2)
			if n := c.nodes["n0"].sentBlocks(); n != 8 {
				t.Errorf("owner sent %d blocks after recovering, want 8", n)
			}
		})
	}
}

func TestSuccessorVerifiesUnresponsiveReport(t *testing.T) {
	inCluster(t, 3, 1<<20, func(t *testing.T, c *cluster) {
		c.readAll("n0")
		c.net.sever("n2", "n0:1")
		within(t, 1200*time.Millisecond, func() { c.readAll("n2") })
		c.wantCopies(1, 16)
	})
}

func TestPromotionReachesOwner(t *testing.T) {
	inCluster(t, 2, 512<<10, func(t *testing.T, c *cluster) {
		c.setOriginDelay(time.Second)
		promoted := make(chan struct{})
		time.AfterFunc(time.Millisecond, func() { close(promoted) })
		req := c.request(0)
		req.Priority, req.Promoted = chunk.Prefetch, promoted
		err := c.nodes["n1"].peers.Fetch(t.Context(), req, func(chunk.Block) error { return nil })
		if n := c.nodes["n0"].promotions.Load(); n != 1 || err != nil {
			t.Errorf("Fetch = %v with %d promotions, want 1", err, n)
		}
	})
}

func TestReplicaIsTriedBeforeOrigin(t *testing.T) {
	inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
		c.readAll("n2")
		c.net.kill("n0:1")
		c.nodes["n1"].peers.holders = func(chunk.Request) []string { return []string{"n0", "n2"} }
		c.readAll("n1")
		c.wantCopies(1, 8)
	})
}

func TestResponseOutlastsItsHeartbeats(t *testing.T) {
	inCluster(t, 2, 512<<10, func(t *testing.T, c *cluster) {
		c.setOriginDelay(9 * time.Second)
		c.readAll("n1")
		if n := c.nodes["n0"].sentBlocks(); n != 8 {
			t.Errorf("owner sent %d blocks, want 8", n)
		}
	})
}

func TestEachChunkHasOneRelayInAGroup(t *testing.T) {
	inCluster(t, 8, 16<<20, func(t *testing.T, c *cluster) {
		for index := range uint32(16) {
			relays := slices.DeleteFunc(c.ids(), func(id string) bool { return !c.nodes[id].peers.IsRelay(c.request(index)) })
			if len(relays) != 1 || c.nodes[relays[0]].peers.Level(c.request(index)) > levelRoot {
				t.Errorf("chunk %d is relayed by %v, want the node that reads from the owner", index, relays)
			}
		}
	})
}
