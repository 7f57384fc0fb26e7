package peer

import (
	"time"

	"github.com/shardwell/shardwell/peer/slow"
)

// standInTime is how long a node remains a member's stand-in without a new reason. It bridges the pause between two
// exclusions of a member that stays slow.
const standInTime = time.Minute

// StandsInFor reports whether this node has recently downloaded chunks in place of a live member, because that member
// is slow, fails, or cannot reach the origin. For a slow member, the result stays true while it is excluded.
func (p *Peers) StandsInFor(id string) bool {
	last, ok := p.stoodIn.Load(id)
	if !ok {
		return false
	}
	if e := p.health.Slow.Of(id); e != nil && e.Cause != slow.Relay {
		p.stoodIn.Store(id, time.Now())
		return true
	}
	return time.Since(last.(time.Time)) < standInTime
}

// noteStandIn records that this node is about to download the blocks, if it is the successor of their owner.
func (f *fetch) noteStandIn() {
	if f.req.OnlyIfCached || f.req.Unshared {
		return
	}
	p := f.p
	owners := p.cfg.Ring.Owners(p.cfg.Ring.KeyOfBlocks(f.req.Object, f.req.ID, f.req.Span), nil)
	if len(owners) < 2 || owners[1] != p.cfg.Self {
		return
	}
	if _, known := p.stoodIn.Swap(owners[0], time.Now()); known {
		return
	}
	for id := range p.stoodIn.Range { // forget the members that have recovered or left
		if !p.StandsInFor(id.(string)) {
			p.stoodIn.Delete(id)
		}
	}
}
