package kernel

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/budget/budgettest"
	"github.com/shardwell/shardwell/fuse/handover"
)

func TestRequestsShareNodeBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := budgettest.Group(budget.Memory, 4+6)
		var accounts []*budget.Account
		for range 4 {
			a := node.Deferrable(budget.Memory)
			a.Prepay(1)
			accounts = append(accounts, a)
		}
		for i, want := range []int{4, 1, 1, 1} {
			c := &Conn{cfg: Config{Requests: accounts[i]}, slots: make(chan struct{}, MaxInFlightRequests)}
			var started atomic.Int64
			go func() {
				for c.acquire(t.Context(), 1) {
					started.Add(1)
				}
			}()
			synctest.Wait()
			if int(started.Load()) != want {
				t.Fatalf("started %d requests, want %d", started.Load(), want)
			}
			if i == 0 {
				continue // any waiting mount could take what this one releases
			}
			c.release(1)
			synctest.Wait()
			if int(started.Load()) != want+1 {
				t.Fatalf("started %d requests after one finished, want %d", started.Load(), want+1)
			}
		}
	})
}

func TestBuffersStayWithinTheirSize(t *testing.T) {
	for _, total := range []int64{8 << 20, 45 << 20} {
		b := NewBuffers(total)
		var mapped int64
		for n, size := range map[int]int64{1: smallReplyBytes, MaxReplyBytes: MaxReplyBytes} {
			for buf, err := b.tryGet(n); err == nil; buf, err = b.tryGet(n) {
				mapped += size
				t.Cleanup(buf.put)
			}
		}
		if mapped > total || mapped < total-MaxReplyBytes {
			t.Errorf("a pool of %d bytes mapped %d", total, mapped)
		}
	}
}

// A connection gets reply buffers while another holds the whole pool, as far as its own budget allows.
func TestStalledReadsDoNotBlockOtherConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := NewBuffers(0)
		defer pool.Close()
		connect := func(bytes int64) *Conn {
			account := budgettest.Group(budget.Memory, bytes).Account(budget.Memory)
			return &Conn{cfg: Config{Buffers: pool, Requests: account}, private: make(chan struct{}, maxPrivateBuffers)}
		}
		takeAll := func(c *Conn) (held []*replyBuffer) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			for {
				buf, err := c.replyBuffer(ctx, MaxReplyBytes)
				if err != nil {
					return held
				}
				clear(buf.payload()[:MaxReplyBytes])
				held = append(held, buf)
			}
		}
		for _, buf := range takeAll(connect(1 << 30)) {
			defer buf.put()
		}
		for bytes, want := range map[int64]int{1: 0, 3 * MaxReplyBytes: 2, 1 << 30: maxPrivateBuffers} {
			c := connect(bytes)
			for range 2 {
				held := takeAll(c)
				if len(held) != want {
					t.Errorf("%d buffers with a budget of %d bytes, want %d", len(held), bytes, want)
				}
				for _, buf := range held {
					buf.put()
				}
			}
		}
	})
}

// Any number of concurrent reads reuses the same buffers instead of mapping new ones.
func TestBuffersAreReused(t *testing.T) {
	const readers = 100
	b := NewBuffers(MaxBufferBytes)
	defer b.Close()
	seen := make(map[*replyBuffer]bool)
	for range 2 {
		var held []*replyBuffer
		for range readers {
			buf, err := b.tryGet(128 << 10)
			if err != nil {
				t.Fatal(err)
			}
			seen[buf] = true
			held = append(held, buf)
		}
		for _, buf := range held {
			buf.put()
		}
	}
	if len(seen) != readers {
		t.Errorf("%d readers used %d buffers", readers, len(seen))
	}
}

// A close that has waited through many restarts is a suspect, and its caller may have handled a signal.
func TestIsolatedChangeIgnoresSignals(t *testing.T) {
	state, err := handover.NewArea(nil)
	if err != nil {
		t.Fatal(err)
	}
	defer state.Close()
	synctest.Test(t, func(t *testing.T) {
		c := &Conn{cfg: Config{Writable: true, State: state}, quarantine: make(chan struct{}, 1)}
		interrupted, cancel := context.WithCancel(t.Context())
		cancel()
		c.isolate(&request{ctx: t.Context()})
		release, ok := c.isolate(&request{ctx: interrupted})
		if !ok {
			t.Fatal("the request was not served")
		}
		release()
	})
}
