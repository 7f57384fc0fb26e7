package peer

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/transfer"
)

// replaceServer replaces a node's server with a block server that has the given limits.
func (c *cluster) replaceServer(id string, blocks transfer.BlockStore, bounds transfer.ServerConfig) (stop func()) {
	c.t.Helper()
	c.nodes[id].stop()
	bounds.Self, bounds.Geometry, bounds.Blocks = id, small, blocks
	srv := transfer.NewServer(bounds).HTTP()
	port := transfer.NewPort(c.net.listen(id+":1"), c.security, nil)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { _ = port.Run(ctx) })
	wg.Go(func() { _ = srv.Serve(port.HTTP1()) })
	return func() { srv.Close(); cancel(); wg.Wait() }
}

func TestBusyOwnerIsRetried(t *testing.T) {
	inCluster(t, 2, 512<<10, func(t *testing.T, c *cluster) {
		n0 := c.nodes["n0"]
		c.origin.delay = func(ctx context.Context) error { return backoff.Sleep(ctx, 100*time.Millisecond) }
		stop := c.replaceServer("n0", n0, transfer.ServerConfig{MaxStreams: 1})
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { // occupies the only stream for 0.8 s
			client := transfer.NewClient(transfer.ClientConfig{Self: "x", Geometry: small, Security: c.security, Dial: c.net.dialer("x")})
			defer client.Close()
			req := transfer.Request{Object: c.object, ID: c.object.ID(), Level: levelRoot, Span: chunk.Span{Count: 8}}
			if err := client.Fetch(ctx, transfer.Target{ID: "n0", Addr: "n0:1"}, req, func(chunk.Block) error { return nil }); err != nil {
				t.Error(err)
			}
		})
		synctest.Wait()
		within(t, 3*time.Second, func() { c.readAll("n1") })
		c.wantCopies(1, 8)
		wg.Wait()
		cancel()
		stop()
	})
}

func TestKillInTheMiddleOfABroadcast(t *testing.T) {
	for _, victim := range []string{"n0", "n1"} {
		inCluster(t, 8, 1<<20, func(t *testing.T, c *cluster) {
			c.origin.delay = func(ctx context.Context) error { return backoff.Sleep(ctx, 20*time.Millisecond) }
			kill := sync.OnceFunc(func() {
				c.net.kill(victim + ":1")
				c.nodes[victim].peers.Close()
			})
			c.nodes[victim].beforeSend = func(_ context.Context, index uint32) error {
				if index == 4 {
					kill()
				}
				return nil
			}
			within(t, 10*time.Second, func() { c.readAll("n2", "n3", "n4", "n5", "n6", "n7") })
			c.wantCopies(2, 2*16)
			if victim == "n1" {
				c.wantCopies(1, 16)
			}
		})
	}
}

// SEMANTICS C1: Reads do not fail when another node crashes, restarts or joins.
func TestMembershipChurn(t *testing.T) {
	inCluster(t, 6, 8<<20, func(t *testing.T, c *cluster) {
		c.origin.delay = func(ctx context.Context) error { return backoff.Sleep(ctx, 20*time.Millisecond) }
		owners := func(ids ...string) {
			for _, r := range c.rings {
				r.mu.Lock()
				r.earlier, r.owners = r.owners[:1], ids
				r.mu.Unlock()
			}
		}
		owners("n0", "n1", "n4")
		begin := time.Now()
		var wg sync.WaitGroup
		wg.Go(func() { c.readAll("n2", "n3", "n4") })
		after := func(d time.Duration, f func()) {
			if err := backoff.Sleep(t.Context(), d); err != nil {
				t.Fatal(err)
			}
			f()
		}
		after(300*time.Millisecond, func() { c.net.kill("n0:1") })   // crash
		after(300*time.Millisecond, func() { c.nodes["n1"].stop() }) // graceful stop
		n0, n1 := c.nodes["n0"], c.nodes["n1"]
		after(400*time.Millisecond, func() { n0.stop(); c.start("n0") }) // restart with an empty cache
		after(300*time.Millisecond, func() { owners("n5", "n0", "n4") }) // new owner
		after(300*time.Millisecond, func() { c.net.kill("n5:1") })
		wg.Wait()
		if took := time.Since(begin); took > 10*time.Second {
			t.Errorf("took %v", took)
		}
		n1.stop()
		for _, id := range []string{"n2", "n3", "n4"} {
			if n := len(c.nodes[id].have); n != 128 {
				t.Errorf("%s has %d blocks", id, n)
			}
		}
	})
}

func TestStreamsEndWithinGrace(t *testing.T) {
	inCluster(t, 2, 512<<10, func(t *testing.T, c *cluster) {
		n0 := c.nodes["n0"]
		begun := make(chan struct{})
		n0.beforeSend = func(ctx context.Context, index uint32) error {
			if index == 0 {
				close(begun)
			}
			return backoff.Sleep(ctx, 200*time.Millisecond)
		}
		var wg sync.WaitGroup
		wg.Go(func() { c.readAll("n1") })
		<-begun
		within(t, 3*time.Second, n0.stop)
		wg.Wait()
		c.wantCopies(1, 8)
	})
	inCluster(t, 2, 512<<10, func(t *testing.T, c *cluster) {
		n0 := c.nodes["n0"]
		begun := make(chan struct{})
		n0.beforeSend = func(ctx context.Context, index uint32) error {
			if index == 0 {
				close(begun)
			}
			return backoff.Sleep(ctx, time.Hour)
		}
		var wg sync.WaitGroup
		wg.Go(func() { c.readAll("n1") })
		<-begun
		within(t, 4*time.Second, n0.stop)
		wg.Wait()
	})
}

// Blocks and RPCs share one TCP port.
func TestOnePortOnLoopback(t *testing.T) {
	c := newCluster(t, 2, 512<<10)
	n0 := c.nodes["n0"]
	n0.stop()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv, err := NewServer(ServerConfig{Self: "n0", Geometry: small, Blocks: n0, Metadata: n0, Members: c.members,
		Security: c.security})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- srv.Run(ctx, l) }()
	m := Member{ID: "n0", Addr: l.Addr().String()}
	c.members.Set([]Member{m, {ID: "n1", Addr: "n1:1"}})
	client := transfer.NewClient(transfer.ClientConfig{Self: "n1", Geometry: small, Security: c.security})
	p, err := New(Config{Self: "n1", Geometry: small, Ring: c.rings["n1"], Members: c.members, Transfer: client, Security: c.security})
	if err != nil {
		t.Fatal(err)
	}
	if err := ping(ctx, p, m); err != nil {
		t.Error(err)
	}
	n := 0
	req := chunk.Request{Object: c.object, ID: c.object.ID(), Level: levelRoot, Span: chunk.Span{Count: 8}}
	if err := p.Fetch(ctx, req, func(chunk.Block) error { n++; return nil }); err != nil || n != 8 {
		t.Errorf("%d blocks, %v", n, err)
	}
	outsider, err := New(Config{Self: "n1", Geometry: small, Ring: c.rings["n1"], Members: c.members, Transfer: client})
	if err != nil {
		t.Fatal(err)
	}
	if err := ping(ctx, outsider, m); !errors.Is(err, transfer.ErrUnreachable) {
		t.Errorf("a call without TLS: %v", err)
	}
	p.Close()
	outsider.Close()
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	c.stop()
}
