package peer

import (
	"context"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/broadcast"
)

const (
	// maxDelegations bounds the chunks of which this node remembers who left them to it.
	maxDelegations = 256
	// minTimedBlocks is how many blocks have to come one after the other, lest their time tells nothing.
	minTimedBlocks = 8
)

// delegations are the chunks that owners left to this node, until they were told how fast these came. Safe for concurrent use.
type delegations struct {
	mu sync.Mutex
	by map[broadcast.Chunk]string // ring ids of the owners; at most maxDelegations
}

func (d *delegations) put(c broadcast.Chunk, owner string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.by == nil || len(d.by) >= maxDelegations { // none is waited for: they cost a comparison
		d.by = make(map[broadcast.Chunk]string)
	}
	d.by[c] = owner
}

func (d *delegations) of(c broadcast.Chunk) (owner string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.by[c]
}

func (d *delegations) end(c broadcast.Chunk) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.by, c)
}

// Timed returns an origin that tells owners how much came to this node in a second while it fetched what they left to it. An
// owner receives from the origin, which says nothing of how fast it could send: so it learns whether its own link is slow.
// received returns how many bytes have come to this node, from peers and origins, ever.
func (p *Peers) Timed(origin chunk.Fetcher, received func() int64) chunk.Fetcher {
	return &timed{p, origin, received}
}

type timed struct {
	p        *Peers
	origin   chunk.Fetcher
	received func() int64
}

// Fetch implements chunk.Fetcher.
func (t *timed) Fetch(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
	var first, last mark
	blocks := 0
	err := t.origin.Fetch(ctx, req, func(b chunk.Block) error {
		last = mark{time.Now(), t.received()}
		if blocks++; blocks == 1 {
			first = last // what it took until then is not the link's
		}
		return deliver(b)
	})
	// What the owner asks for itself may come before its word that it leaves the chunk to this node.
	c := t.p.chunkOf(req)
	owner := t.p.delegated.of(c)
	if past := last.at.Sub(first.at); owner != "" && err == nil && blocks > minTimedBlocks && past > 0 {
		t.p.delegated.end(c)
		rate := float64(last.bytes-first.bytes) / past.Seconds()
		if err := t.p.TellSlow(ctx, owner, req.ID, rate); err != nil {
			t.p.cfg.Logger.Debug("could not tell an owner how fast its chunk came", "peer", owner, "error", err)
		}
	}
	return err
}

// chunkOf names the chunk that a request is about.
func (p *Peers) chunkOf(req chunk.Request) broadcast.Chunk {
	return broadcast.Chunk{Object: req.ID, Index: p.cfg.Geometry.ChunkOf(req.Span.First)}
}
