package peer

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/peer/slow"
)

// standInTime is how long a node remains a member's stand-in without a new reason. It bridges the pause between two
// exclusions of a member that stays slow.
const standInTime = time.Minute

// standInCheckInterval is shorter than any exclusion.
const standInCheckInterval = 5 * time.Second

// StandsInFor reports whether this node has recently downloaded chunks in place of a live member, because that member
// is slow, fails, or cannot reach the origin. Only [Peers.ExpireStandIns] ends that.
func (p *Peers) StandsInFor(id string) bool {
	_, ok := p.stoodIn.Load(id)
	return ok
}

// ExpireStandIns runs until ctx is done. It stops standing in for a member after about a minute without a download or
// an exclusion, and then calls onEnd.
func (p *Peers) ExpireStandIns(ctx context.Context, onEnd func()) {
	for backoff.Sleep(ctx, standInCheckInterval) == nil {
		for id, last := range p.stoodIn.Range {
			if e := p.health.Slow.Of(id.(string)); e != nil && e.Cause != slow.Relay {
				p.stoodIn.Store(id, time.Now())
			} else if time.Since(last.(time.Time)) >= standInTime && p.stoodIn.CompareAndDelete(id, last) {
				onEnd()
			}
		}
	}
}

// noteStandIn records that this node is about to download the blocks, if it is the successor of their owner.
func (f *fetch) noteStandIn() {
	if f.req.OnlyIfCached || f.req.Unshared {
		return
	}
	p := f.p
	owners := p.cfg.Ring.Owners(p.cfg.Ring.KeyOfBlocks(f.req.Object, f.req.ID, f.req.Span), nil)
	if len(owners) > 1 && owners[1] == p.cfg.Self {
		p.stoodIn.Store(owners[0], time.Now())
	}
}
