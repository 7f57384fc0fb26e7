package peer

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// fakeHealth is a settable OriginHealth.
type fakeHealth struct {
	mu                    sync.Mutex
	unreachable, degraded bool
}

func (w *fakeHealth) set(unreachable, degraded bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unreachable, w.degraded = unreachable, degraded
}

func (w *fakeHealth) Unreachable(objstore.Bucket) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.unreachable
}

func (w *fakeHealth) Degraded(objstore.Bucket) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.unreachable || w.degraded
}

// heads looks up a key on each node and returns the IDs of the nodes that queried the origin.
func (c *cluster) heads(ctx context.Context, ids ...string) (by []string, err error) {
	q := objstore.Query{Bucket: objstore.Bucket{Origin: c.object.Origin, Name: "b"}, MaxAge: time.Minute}
	for _, id := range ids {
		info, _, e := c.nodes[id].Head(ctx, asNode, q, "a/b")
		_, _, listErr := c.nodes[id].List(ctx, asNode, q, objstore.ListRequest{Prefix: "a/"})
		by, err = append(by, info.ETag), errors.Join(err, e, listErr)
	}
	return by, err
}

// SEMANTICS O8: If one node cannot reach the origin while other nodes can, reads still succeed on every node. Another
// node takes over the affected node's downloads, and fetches each chunk only once.
func TestOwnerCannotReachOrigin(t *testing.T) {
	for unreachable := 1; unreachable < 4; unreachable++ {
		inCluster(t, 4, 2<<20+77, func(t *testing.T, c *cluster) {
			for _, id := range c.ids()[:unreachable] {
				c.nodes[id].health.set(true, true)
			}
			within(t, time.Second, func() { c.readAll(c.ids()...) })
			c.wantCopies(1, 33)
			acts := c.ids()[unreachable]
			by, err := c.heads(t.Context(), c.ids()...)
			for i, who := range by {
				if who != acts {
					t.Errorf("with %d cut off, %s was served by %q, want %s", unreachable, c.ids()[i], who, acts)
				}
			}
			if err != nil {
				t.Errorf("with %d cut off: %v", unreachable, err)
			}
			c.readAll(c.ids()...) // now cached
			c.wantCopies(1, 33)
		})
	}
}

// During and just after a general outage, no successor takes over from the owner.
func TestOriginRecovery(t *testing.T) {
	inCluster(t, 4, 512<<10, func(t *testing.T, c *cluster) {
		for _, id := range c.ids() {
			c.nodes[id].health.set(true, true)
		}
		silent := func(when string) {
			t.Helper()
			for _, id := range c.ids() {
				if _, err := c.nodes[id].read(t.Context(), 0); !errors.Is(err, objstore.ErrUnavailable) {
					t.Errorf("%s: %s reads: %v", when, id, err)
				}
				if _, err := c.heads(t.Context(), id); !errors.Is(err, objstore.ErrUnavailable) {
					t.Errorf("%s: %s looks up: %v", when, id, err)
				}
			}
			if most, _ := c.origin.copies(); most != 0 || c.origin.heads != 0 {
				t.Errorf("%s: the origin was asked for %d blocks and %d names", when, most, c.origin.heads)
			}
		}
		silent("during the outage")
		for _, id := range []string{"n1", "n2", "n3"} {
			c.nodes[id].health.set(false, true)
		}
		silent("before the owner recovers")
		c.nodes["n0"].health.set(false, true)
		c.readAll(c.ids()...)
		c.wantCopies(1, 8)
		if by, err := c.heads(t.Context(), c.ids()...); err != nil || by[3] != "n0" {
			t.Errorf("names by %q, %v", by, err)
		}
	})
	// A degraded node still takes over from a dead owner.
	inCluster(t, 4, 512<<10, func(t *testing.T, c *cluster) {
		c.net.kill("n0:1")
		for _, id := range []string{"n1", "n2", "n3"} {
			c.nodes[id].health.set(false, true)
		}
		within(t, 2*time.Second, func() { c.readAll("n1", "n2", "n3") })
		c.wantCopies(1, 8)
	})
}

// Readers that fail over to the successor must not end up waiting for each other.
func TestFailoverHasNoCycle(t *testing.T) {
	for _, tt := range []struct {
		name, successor string
		racks           map[string]string
	}{
		{"no racks", "n1", nil},
		{"first node of another rack", "n1", map[string]string{"n1": "b", "n4": "b"}},
		{"it is in another rack", "n4", map[string]string{"n1": "b", "n4": "b"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			inCluster(t, 5, 512<<10, func(t *testing.T, c *cluster) {
				var all []Member
				for _, id := range c.ids() {
					all = append(all, Member{ID: id, Addr: id + ":1", Rack: tt.racks[id]})
					c.rings[id].owners = []string{"n0", tt.successor}
				}
				c.members.Set(all)
				var asked atomic.Int64
				c.origin.delay = func(ctx context.Context) error {
					if asked.Add(1) > 1 {
						return nil
					}
					return errors.Join(backoff.Sleep(ctx, 300*time.Millisecond), errors.New("transient failure"))
				}
				within(t, time.Second, func() {
					var wg sync.WaitGroup
					for _, id := range []string{"n2", "n3"} {
						wg.Go(func() { c.readObject(id) })
						time.Sleep(100 * time.Millisecond)
					}
					wg.Wait()
				})
				c.wantCopies(1, 8)
			})
		})
	}
}

// A relay must use the same successor as all other members, even if that is its own reader.
func TestRelayFailsOverToItsReader(t *testing.T) {
	inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
		// The owner n0 cannot reach the origin, so its successor n1 has to download the chunk.
		c.nodes["n0"].health.set(true, true)
		// n2 fetches as the relay of n1. If it skipped n1, it would get ErrNotCached and download a second copy.
		req := chunk.Request{Object: c.object, ID: c.object.ID(), Span: small.ChunkSpan(c.object.Size, 0),
			From: "n1", Level: levelRoot}
		if err := c.nodes["n2"].peers.Fetch(t.Context(), req, func(chunk.Block) error { return nil }); err != nil {
			t.Errorf("Fetch = %v, want the blocks from n1", err)
		}
	})
}

// Another zone serves a node only if neither that node nor the owners in its zone can reach the origin.
func TestOtherZoneIsTheLastResort(t *testing.T) {
	const size = 1 << 20
	for cutOff := range 4 { // a bit for each node of the first zone
		inCluster(t, 4, size, func(t *testing.T, c *cluster) {
			zones := [][]string{{"n0", "n1"}, {"n2", "n3"}}
			var all []Member
			for i, id := range c.ids() {
				all = append(all, Member{ID: id, Addr: id + ":1", Zone: zones[i/2][0]})
				c.rings[id].owners = zones[i/2]
				c.rings[id].remote = zones[1-i/2]
				c.nodes[id].health.set(cutOff>>i&1 == 1, false)
			}
			c.members.Set(all)
			c.readAll("n0")
			c.readAll("n1")
			c.wantCopies(1, 16)
			var want int64
			if cutOff == 3 {
				want = size
			}
			got := c.nodes["n0"].peers.Stats().CrossZoneBytes.Load() + c.nodes["n1"].peers.Stats().CrossZoneBytes.Load()
			if got != want {
				t.Errorf("nodes %02b are cut off: %d bytes crossed zones, want %d", cutOff, got, want)
			}
		})
	}
}
