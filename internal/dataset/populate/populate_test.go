package populate

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
)

// A busyStore yields to readers for a minute before each fetch.
type busyStore struct{ *datasettest.Node }

func (s busyStore) Fetch(ctx context.Context, o chunk.Object, i uint32, p evict.Arrival, id chunk.Identity) error {
	if err := backoff.Sleep(ctx, time.Minute); err != nil {
		return err
	}
	return s.Node.Fetch(ctx, o, i, p, id)
}

// A holder that yields to its readers gets every chunk in the end, and delays the writer by one timeout at most.
func TestBusyHolderGetsEveryChunk(t *testing.T) {
	for _, background := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := datasettest.New(2)
			defer c.Close()
			c.Update("n0", func(m *member.Member) { m.NoOwner = true })
			var services []*pull.Service
			for _, n := range c.Nodes {
				services = append(services, pull.New(pull.Config{Health: health.New(health.Config{}), Endpoint: n.Endpoint, Policy: n.Policy, Store: busyStore{n}}))
			}
			p := New(services[0], &dataset.Store{Policy: c.Nodes[0].Policy}, 16, slog.New(slog.DiscardHandler))
			if background {
				p = p.InBackground()
			}
			go p.Run(t.Context())
			const chunks = 20
			obj := chunk.Object{Origin: "https://o", Bucket: "b", Key: "k", ETag: "e", Size: chunks * datasettest.ChunkBytes}
			start := time.Now()
			for i := range uint32(chunks) {
				if err := p.send(t.Context(), obj, i); err != nil {
					t.Error(err)
				}
			}
			waited := time.Since(start)
			time.Sleep(3 * time.Minute)
			if got := c.Nodes[1].Used(); got != obj.Size || waited > 6*time.Second {
				t.Errorf("background %v: the holder has %d of %d bytes, and the writer waited %v", background, got, obj.Size, waited)
			}
		})
	}
}

func TestOffersAreLimitedOnlyByTheirSetting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := datasettest.New(2)
		defer c.Close()
		c.Update("n0", func(m *member.Member) { m.NoOwner = true })
		var services []*pull.Service
		for _, n := range c.Nodes {
			services = append(services, pull.New(pull.Config{Health: health.New(health.Config{}), Endpoint: n.Endpoint, Policy: n.Policy, Store: busyStore{n}}))
		}
		const offers = 40
		p := New(services[0], &dataset.Store{Policy: c.Nodes[0].Policy}, offers, slog.New(slog.DiscardHandler))
		go p.Run(t.Context())
		obj := chunk.Object{Origin: "https://o", Bucket: "b", Key: "k", ETag: "e", Size: 2 * offers * datasettest.ChunkBytes}
		for i := range uint32(2 * offers) {
			p.enqueue(t.Context(), obj, i)
		}
		time.Sleep(90 * time.Second)
		if got := c.Nodes[1].Used() / datasettest.ChunkBytes; got != offers {
			t.Errorf("the holder has %d chunks after one round, want %d", got, offers)
		}
	})
}

func TestFileIsHeldUntilItsLastOfferOrATimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h heldFiles
		var open atomic.Int64
		for i := range int64(2 * maxHeldFiles) {
			open.Add(1)
			h.hold(chunk.Object{Size: i}, func() { open.Add(-1) })
		}
		h.addUsers(chunk.Object{Size: 0}, -1)
		if open.Load() != maxHeldFiles-1 {
			t.Errorf("%d files are open", open.Load())
		}
		for range 3 {
			time.Sleep(maxHoldTime / 2)
			h.addUsers(chunk.Object{Size: 1}, 1)
		}
		if open.Load() != 1 {
			t.Errorf("%d files are open, want the one that makes progress", open.Load())
		}
		h.stop()
		if open.Load() != 0 {
			t.Error("a file is open after the stop")
		}
	})
}

// A keepingStore counts the chunks that arrive, or are kept, while their node knows that it holds them.
type keepingStore struct {
	*datasettest.Node
	owned atomic.Int64
}

func (s *keepingStore) Fetch(ctx context.Context, o chunk.Object, i uint32, a evict.Arrival, id chunk.Identity) error {
	s.Keep(o, a)
	return s.Node.Fetch(ctx, o, i, a, id)
}

func (s *keepingStore) Keep(o chunk.Object, _ evict.Arrival) {
	if s.Policy.Owns(o, o.ID(), 0) {
		s.owned.Add(1)
	}
}

// n0 saves a file while n1 drains into n2. One of the nodes learns of the drain a second late.
func TestSaveDuringADrainReachesTheNewOwner(t *testing.T) {
	for _, late := range []string{"n0", "n2"} {
		for _, background := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				c := datasettest.New(3)
				defer c.Close()
				c.Update("n0", func(m *member.Member) { m.NoOwner = true })
				c.Update("n2", func(m *member.Member) { m.NoOwner = true })
				outdated := ring.NewHistory(1)
				outdated.Push(c.History.Current())
				c.Update("n1", func(m *member.Member) { m.NoOwner = true })
				c.Update("n2", func(m *member.Member) { m.NoOwner = false })
				time.AfterFunc(time.Second, func() { outdated.Push(c.History.Current()) })

				var services []*pull.Service
				var stores []*keepingStore
				for _, n := range c.Nodes {
					if n.ID == late {
						n.Policy.Layout.Ring = outdated
					}
					store := &keepingStore{Node: n}
					cfg := pull.Config{Health: health.New(health.Config{}), Endpoint: n.Endpoint, Policy: n.Policy, Store: store}
					services = append(services, pull.New(cfg))
					stores = append(stores, store)
				}
				local := &dataset.Store{Policy: c.Nodes[0].Policy}
				p := New(services[0], local, 16, slog.New(slog.DiscardHandler))
				if background {
					p = p.InBackground()
				}
				go p.Run(t.Context())

				obj := chunk.Object{Origin: "https://o", Bucket: "b", Key: "k", ETag: "e", Size: 100}
				if err := p.send(t.Context(), obj, 0); err != nil {
					t.Error(err)
				}
				time.Sleep(time.Minute)
				if got := stores[2].owned.Load(); got != 1 || stores[2].Used() != obj.Size {
					t.Errorf("%s is late, background %v: the new owner has taken the chunk %d times", late, background, got)
				}
			})
		}
	}
}
