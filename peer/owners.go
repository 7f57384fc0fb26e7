package peer

import (
	"slices"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// ZoneOwners returns one member ID for each zone: the member that currently acts as the owner of obj's first chunk. The
// first ID is the member that serves this node, which may be this node itself. The result is never empty.
func (p *Peers) ZoneOwners(obj chunk.Object) []string {
	key := p.cfg.Ring.KeyOfBlocks(obj, obj.ID(), chunk.Span{Count: 1})
	anyTenant := lookupIn(objstore.BucketOf(obj), chunk.NoIdentity)
	local := append(p.withoutSlow(p.cfg.Ring.Owners(key, nil), anyTenant), p.cfg.Self)
	first := slices.IndexFunc(local, func(id string) bool { return id == p.cfg.Self || p.available(id) })
	owners := []string{local[first]}
	var zones []string
	for _, id := range p.withoutSlow(p.cfg.Ring.RemoteOwners(key, nil), anyTenant) {
		if m, ok := p.acquire(id); ok && !slices.Contains(zones, m.Zone) {
			zones = append(zones, m.Zone)
			owners = append(owners, id)
		}
	}
	return owners
}

// WholeOwners is like [Peers.ZoneOwners], but returns nil for a striped object, of which no member owns all.
func (p *Peers) WholeOwners(obj chunk.Object) []string {
	if p.isStriped(obj, obj.ID()) {
		return nil
	}
	return p.ZoneOwners(obj)
}
