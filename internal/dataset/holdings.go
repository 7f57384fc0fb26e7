package dataset

import (
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// holdings has the bytes of pinned and protected data that each tenant has on this node. Tenants have equal shares of
// it, so a pin evicts first from the one who holds most. Shared data counts for each of its tenants.
type holdings map[string]int64

// add counts bytes of obj for each tenant who uses it now.
func (h holdings) add(rules *view, obj chunk.Object, bytes int64) {
	counted := make(map[string]bool)
	for _, user := range rules.users {
		if user.usesNow(obj) && !counted[user.Tenant] {
			counted[user.Tenant] = true
			h[user.Tenant] += bytes
		}
	}
}

func (p *Policy) setHoldings(h holdings) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.holdings = h
}

var _ disk.Sharing = (*Policy)(nil)

// Holder implements [disk.Sharing]. Of several tenants it returns the one who holds least, so that sharing data with a
// large tenant does not put it at risk.
func (p *Policy) Holder(obj chunk.Object) (holder evict.Holder) {
	p.mu.Lock()
	held := p.holdings
	p.mu.Unlock()
	for _, user := range p.Registry.Users() {
		if !user.usesNow(obj) {
			continue
		}
		if holder.Tenant == "" || held[user.Tenant] < holder.Bytes {
			holder = evict.Holder{Tenant: user.Tenant, Bytes: held[user.Tenant]}
		}
	}
	return holder
}
