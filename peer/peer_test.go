package peer

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/peerpb"
	"github.com/shardwell/shardwell/peer/rpc/rpcerr"
	"github.com/shardwell/shardwell/peer/transfer"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// inCluster runs f in virtual time with n nodes and an object of size bytes.
func inCluster(t *testing.T, n, size int, f func(t *testing.T, c *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, n, size)
		f(t, c)
		c.stop()
	})
}

// within fails the test if f takes longer than d.
func within(t *testing.T, d time.Duration, f func()) {
	t.Helper()
	begin := time.Now()
	f()
	if took := time.Since(begin); took > d {
		t.Errorf("took %v, want at most %v", took, d)
	}
}

func TestOneOriginReadPerBlock(t *testing.T) {
	for _, n := range []int{1, 3, 8} {
		inCluster(t, n, 2<<20+77, func(t *testing.T, c *cluster) {
			within(t, time.Second, func() { c.readAll(c.ids()...) })
			c.wantCopies(1, 33)
		})
	}
}

func TestOwnerCrashesMidResponse(t *testing.T) {
	inCluster(t, 4, 512<<10, func(t *testing.T, c *cluster) {
		c.nodes["n0"].beforeSend = func(_ context.Context, index uint32) error {
			if index == 5 {
				c.net.kill("n0:1")
			}
			return nil
		}
		within(t, 2*time.Second, func() { c.readAll("n2") })
		// n1 fetches only the blocks that n2 lacks.
		c.wantCopies(2, 8+3)
	})
}

func TestOwnerRefusesConnections(t *testing.T) {
	inCluster(t, 4, 2<<20, func(t *testing.T, c *cluster) {
		c.net.kill("n0:1")
		within(t, 2*time.Second, func() { c.readAll("n1", "n2", "n3") })
		c.wantCopies(1, 32)
	})
}

func TestOwnerDropsPackets(t *testing.T) {
	inCluster(t, 4, 512<<10, func(t *testing.T, c *cluster) {
		for _, id := range []string{"n1", "n2", "n3"} {
			c.net.sever(id, "n0:1")
		}
		within(t, 5*time.Second, func() { c.readAll("n1", "n2", "n3") })
		c.wantCopies(1, 8)
	})
}

func TestAllPeersDown(t *testing.T) {
	inCluster(t, 4, 512<<10, func(t *testing.T, c *cluster) {
		for _, id := range []string{"n0", "n1", "n2"} {
			c.net.kill(id + ":1")
		}
		within(t, 2*time.Second, func() { c.readAll("n3") })
		c.wantCopies(1, 8)
	})
}

// An open breaker limits dials and closes when the member returns.
func TestBreakerProbes(t *testing.T) {
	inCluster(t, 2, 4<<20, func(t *testing.T, c *cluster) {
		c.net.kill("n0:1")
		for i := range uint32(6) {
			if _, err := c.nodes["n1"].read(t.Context(), i); err != nil {
				t.Fatal(err)
			}
		}
		if n := c.net.dials["n0:1"]; n > 4 {
			t.Errorf("a dead member was dialled %d times", n)
		}
		c.nodes["n0"].stop()
		c.start("n0")
		time.Sleep(time.Minute)
		if _, err := c.nodes["n1"].read(t.Context(), 6); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if n := c.nodes["n0"].peers.cfg.Transfer.Stats().SentBlocks.Load(); n != 8 {
			t.Errorf("recovered member sent %d blocks", n)
		}
	})
}

func TestFetchFromEarlierOwner(t *testing.T) {
	inCluster(t, 3, 1<<20, func(t *testing.T, c *cluster) {
		c.readAll("n1") // caches the object on n0 and n1
		for _, r := range c.rings {
			r.mu.Lock()
			r.owners, r.earlier = []string{"n2", "n0", "n1"}, []string{"n0"}
			r.mu.Unlock()
		}
		c.readAll("n2")
		c.wantCopies(1, 16)
		synctest.Wait() // counters are updated after delivery
		if n := c.nodes["n2"].peers.Stats().EarlierOwnerHits.Load(); n != 2 {
			t.Errorf("%d chunks from the earlier owner", n)
		}
	})
}

func TestOfferedChunkComesFromItsSource(t *testing.T) {
	inCluster(t, 4, 1<<20, func(t *testing.T, c *cluster) {
		c.readAll("n1")
		for _, r := range c.rings { // the new owner has no copy and knows of none
			r.mu.Lock()
			r.owners = []string{"n2", "n3"}
			r.mu.Unlock()
		}
		c.nodes["n3"].peers.SetSource(func(chunk.Request) string { return "n1" })
		c.readAll("n3")
		c.wantCopies(1, 16)
	})
}

func TestTablesDisagree(t *testing.T) {
	inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
		c.rings["n0"].owners = []string{"n1", "n2", "n0"}
		c.rings["n1"].owners = []string{"n2", "n0", "n1"}
		c.rings["n2"].owners = []string{"n0", "n1", "n2"}
		within(t, time.Minute, func() { c.readAll("n0") })
		c.wantCopies(1, 8)
	})
	inCluster(t, 2, 512<<10, func(t *testing.T, c *cluster) {
		c.rings["n0"].owners = []string{"n1", "n0"}
		within(t, time.Minute, func() { c.readAll("n0", "n1") })
		c.wantCopies(2, 16)
	})
}

func TestOriginErrorsAreFinal(t *testing.T) {
	for _, class := range []error{objstore.ErrChanged, objstore.ErrPermission, objstore.ErrNotExist, objstore.ErrThrottled, objstore.ErrUnavailable} {
		inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
			c.origin.err = class
			_, err := c.nodes["n2"].read(t.Context(), 0)
			if !errors.Is(err, class) || errors.Is(err, chunk.ErrNotCached) {
				t.Errorf("%v", err)
			}
			if n := c.nodes["n1"].peers.cfg.Transfer.Stats().RequestsServed.Load(); n != 0 {
				t.Errorf("successor also received a request")
			}
		})
	}
}

// SEMANTICS B3: A node never returns, forwards or stores a block that has the wrong checksum, length, range or
// version, or that a killed daemon left half written. If the bad block came from a peer or a disk, the node fetches
// the block from another source.
// See also TestFaultyResponses in package transfer.
func TestCorruptPeer(t *testing.T) {
	for name, corrupt := range map[string]func(*chunk.BlockRef){
		"wrong bytes":    func(p *chunk.BlockRef) { p.Data = bytes.Clone(p.Data); p.Data[1] ^= 1 },
		"wrong checksum": func(p *chunk.BlockRef) { p.CRC++ },
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, 3, 1<<20, func(t *testing.T, c *cluster) {
				c.nodes["n0"].corrupt = func(p *chunk.BlockRef) {
					if p.Index == 3 {
						corrupt(p)
					}
				}
				within(t, time.Second, func() { c.readAll("n2") })
				n0, n2 := c.nodes["n0"], c.nodes["n2"]
				// Both n2 and the successor n1 try the block twice.
				if !slices.Equal(n0.suspects, []uint32{3, 3, 3, 3}) {
					t.Errorf("corruption reports: %v", n0.suspects)
				}
				if n := n2.peers.cfg.Transfer.Stats().CorruptBlocks.Load(); n != 2 {
					t.Errorf("%d damaged blocks were counted", n)
				}
				c.wantCopies(2, 16+5) // the remainder of the chunk is read again
				if !strings.Contains(c.logs.String(), "peer=n0") {
					t.Errorf("log: %s", c.logs.String())
				}
			})
		})
	}
}

// The sender drops a block that is reported corrupt, and only that block is fetched again.
func TestOnlyCorruptBlockIsRefetched(t *testing.T) {
	for _, asked := range []string{"as the owner", "as an earlier owner"} {
		t.Run(asked, func(t *testing.T) {
			inCluster(t, 3, 1<<20, func(t *testing.T, c *cluster) {
				c.readAll("n0")
				n0 := c.nodes["n0"]
				n0.mu.Lock()
				n0.have[3] = bytes.Clone(n0.have[3])
				n0.have[3][7] ^= 1
				n0.dropCorrupt = true
				n0.mu.Unlock()
				if asked == "as an earlier owner" {
					for _, r := range c.rings {
						r.owners, r.earlier = []string{"n2", "n1"}, []string{"n0"}
					}
				}
				within(t, time.Second, func() { c.readAll("n2") })
				c.wantCopies(2, 16+1)
				st := c.nodes["n2"].peers.Stats()
				if st.BreakerOpens.Load() != 0 || st.Failovers.Load() != 0 {
					t.Errorf("%d breaker opens and %d failovers, want none", st.BreakerOpens.Load(), st.Failovers.Load())
				}
			})
		})
	}
}

func TestCorruptionOpensBreaker(t *testing.T) {
	inCluster(t, 3, 4<<20, func(t *testing.T, c *cluster) {
		c.nodes["n0"].corrupt = func(p *chunk.BlockRef) { p.CRC++ }
		within(t, time.Second, func() { c.readAll("n2") })
		n2 := c.nodes["n2"]
		if opens, bad := n2.peers.Stats().BreakerOpens.Load(), n2.peers.cfg.Transfer.Stats().CorruptBlocks.Load(); opens != 1 || bad != 4 {
			t.Errorf("breaker opened %d times after %d blocks", opens, bad)
		}
	})
}

func TestStalledOwnerFailover(t *testing.T) {
	inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
		c.nodes["n0"].beforeSend = func(ctx context.Context, index uint32) error {
			if index >= 2 {
				return backoff.Sleep(ctx, time.Hour)
			}
			return nil
		}
		// n2 waits 20 s and then tries n1, which waits 10 s.
		within(t, 31*time.Second, func() { c.readAll("n2") })
		c.wantCopies(2, 14)
	})
}

// A fetch tries no further members after its timeout. It retries a stalled owner to learn the
// cause.
func TestProgressTimeoutSpansMembers(t *testing.T) {
	fetch := func(c *cluster, timeout time.Duration) error {
		req := chunk.Request{Object: c.object, ID: c.object.ID(), Level: levelRoot, Span: small.ChunkSpan(c.object.Size, 0), ProgressTimeout: timeout}
		return c.nodes["n3"].peers.Fetch(c.t.Context(), req, func(chunk.Block) error { return nil })
	}
	inCluster(t, 4, 512<<10, func(t *testing.T, c *cluster) {
		for _, id := range []string{"n0", "n1", "n2"} {
			c.nodes[id].beforeSend = func(ctx context.Context, _ uint32) error { return backoff.Sleep(ctx, time.Hour) }
		}
		within(t, 6*time.Second, func() {
			if err := fetch(c, 5*time.Second); !errors.Is(err, transfer.ErrNoProgress) {
				t.Errorf("%v", err)
			}
		})
		if n := c.nodes["n3"].peers.Stats().Failovers.Load(); n != 0 {
			t.Errorf("%d failovers, want 0", n)
		}
	})
	inCluster(t, 4, 512<<10, func(t *testing.T, c *cluster) {
		begun := false
		c.origin.delay = func(ctx context.Context) error {
			if !begun {
				begun = true
				return nil
			}
			if err := backoff.Sleep(ctx, 30*time.Second); err != nil {
				return err
			}
			return objstore.ErrUnavailable
		}
		within(t, 45*time.Second, func() {
			if err := fetch(c, time.Minute); !errors.Is(err, objstore.ErrUnavailable) {
				t.Errorf("%v", err)
			}
		})
		if n := c.nodes["n3"].peers.Stats().Failovers.Load(); n != 0 {
			t.Log(c.logs.String())
			t.Errorf("%d failovers, want 0", n)
		}
	})
}

func TestMetadata(t *testing.T) {
	inCluster(t, 3, 64<<10, func(t *testing.T, c *cluster) {
		q := objstore.Query{Bucket: objstore.Bucket{Origin: "o", Name: "b"}, MaxAge: time.Minute}
		for _, id := range c.ids() {
			info, age, err := c.nodes[id].Head(t.Context(), asNode, q, "a/b\xff")
			if err != nil || info != (objstore.Info{Key: "a/b\xff", Size: 7, ETag: "n0"}) || age != time.Second {
				t.Errorf("%s: %+v, %v, %v", id, info, age, err)
			}
			page, age, err := c.nodes[id].List(t.Context(), asNode, q, objstore.ListRequest{Prefix: "a/", Delimiter: "/", Token: "\xfd"})
			if err != nil || age != 2*time.Second || page.Next != "\xfe\xfd" || page.Prefixes[0] != "a/d/" ||
				page.Objects[0].Key != "a/\xff" || page.Objects[0].ETag != "n0" || !page.Objects[0].ModTime.Equal(time.Unix(5, 6)) {
				t.Errorf("%s: %+v, %v, %v", id, page, age, err)
			}
		}
		c.origin.err = errors.Join(errors.New("head \xff"), objstore.ErrNotExist)
		if _, age, err := c.nodes["n1"].Head(t.Context(), asNode, q, "a/b"); !errors.Is(err, objstore.ErrNotExist) || age != time.Second {
			t.Errorf("%v, %v", age, err)
		}
		c.origin.err = nil
		c.net.kill("n0:1")
		within(t, 5*time.Second, func() {
			for _, id := range []string{"n1", "n2"} {
				if info, _, err := c.nodes[id].Head(t.Context(), asNode, q, "a/b"); err != nil || info.ETag != "n1" {
					t.Errorf("%s without n0: %+v, %v", id, info, err)
				}
			}
		})
	})
}

// The owner reports an origin timeout before the requester's deadline, so there is no failover.
func TestMetadataOriginTimeout(t *testing.T) {
	inCluster(t, 3, 64<<10, func(t *testing.T, c *cluster) {
		c.origin.hang = func(ctx context.Context) error {
			<-ctx.Done()
			return objstore.ErrUnavailable
		}
		q := objstore.Query{Bucket: objstore.Bucket{Origin: "o", Name: "b"}, MaxAge: time.Minute}
		ask := map[string]func(context.Context) error{
			"head": func(ctx context.Context) error { _, _, err := c.nodes["n2"].Head(ctx, asNode, q, "a/b"); return err },
			"list": func(ctx context.Context) error {
				_, _, err := c.nodes["n2"].List(ctx, asNode, q, objstore.ListRequest{Prefix: "a/"})
				return err
			},
		}
		for op, ask := range ask {
			for _, limit := range []time.Duration{5 * time.Second, time.Minute} {
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				within(t, min(limit, 20*time.Second), func() {
					if err := ask(ctx); !errors.Is(err, objstore.ErrUnavailable) || ctx.Err() != nil {
						t.Errorf("%s: %v", op, err)
					}
				})
				cancel()
			}
		}
		if st := c.nodes["n2"].peers.Stats(); st.Failovers.Load() != 0 || st.BreakerOpens.Load() != 0 {
			t.Errorf("%d failovers and %d breaker opens, want none", st.Failovers.Load(), st.BreakerOpens.Load())
		}
	})
}

// ping makes one RPC to m and ignores the origin's result.
func ping(ctx context.Context, p *Peers, m Member) error {
	return p.call(ctx, m, p.cfg.CallTimeout, func(ctx context.Context, c peerpb.PeerClient) error {
		_, err := c.Head(ctx, &peerpb.HeadRequest{Key: []byte("k"), Hops: 1, Identity: string(chunk.NodeIdentity)})
		if rpcerr.FromHandler(rpcerr.Decode(err)) {
			return nil
		}
		return err
	})
}

func TestMisdirectedCallIsRejected(t *testing.T) {
	inCluster(t, 4, 64<<10, func(t *testing.T, c *cluster) {
		p := c.nodes["n1"].peers
		m, _ := c.members.Lookup("n0")
		m.Addr = "n2:1" // the address was reused
		if err := ping(t.Context(), p, m); !errors.Is(err, transfer.ErrMisdirected) || err.Error() != "peer n0: another member has this address: n2" {
			t.Errorf("a call to another member: %v", err)
		}
	})
}

func TestNonOwnerReaders(t *testing.T) {
	inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
		for _, r := range c.rings {
			r.owners = []string{"n0"}
		}
		c.readAll("n1", "n2")
		c.wantCopies(1, 8)
		for _, r := range c.rings {
			r.mu.Lock()
			r.owners = nil
			r.mu.Unlock()
		}
		if !c.nodes["n1"].peers.Owned(chunk.Request{Object: c.object, Span: chunk.Span{Count: 1}}) {
			t.Error("Owned = false on a ring without owners")
		}
	})
}
