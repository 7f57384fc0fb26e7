package dataset

import (
	"math"
	"slices"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Overlapping claims share one copy of the data, but each has its own account. Data is admitted if
// any account has space for it, and a quota evicts only data that no other account has space for.

// An account identifies the bytes that count against a quota.
type account struct {
	dataset evict.Dataset
	policy  evict.Policy
}

// A quota is this node's share of a claim's quota.
type quota struct {
	account
	limit int64 // bytes
}

// quotas returns the quotas that obj counts against, or nil if it is retained without limit.
// A node's share of a quota equals its share of its zone's ring.
func (p *Policy) quotas(obj chunk.Object) (quotas []quota) {
	rules := p.Registry.view.Load()
	if !slices.ContainsFunc(rules.quotas, func(u evict.Use) bool { return u.Covers(obj) }) {
		return nil
	}
	share := p.Layout.Table().OwnedShare(p.Self)
	table, _ := rules.tableFor(obj)
	for _, u := range table {
		unlimited := u.Pinned || u.Files != "" // a pin or a reservation
		if unlimited && u.MayNeed(obj, u.Files) {
			return nil // obj may be stored under another commit
		}
		if u.IdleSince != 0 || !u.Covers(obj) || u.Policy == evict.None {
			continue
		}
		if u.QuotaBytes == 0 && u.Policy == evict.Epoch {
			return nil
		}
		q := quota{account{u.Dataset, u.Policy}, math.MaxInt64}
		if limit := share * float64(u.QuotaBytes); u.QuotaBytes > 0 && limit < math.MaxInt64 {
			q.limit = int64(limit)
		}
		if !slices.ContainsFunc(quotas, func(other quota) bool { return other.replaces(q) }) {
			quotas = append(slices.DeleteFunc(quotas, q.replaces), q)
		}
	}
	return quotas
}

// replaces reports whether q makes other redundant, because q retains at least as much of the objects they share.
func (q quota) replaces(other quota) bool {
	return q.policy == other.policy && q.limit >= other.limit &&
		(q.limit == math.MaxInt64 || other.dataset.Contains(q.dataset))
}

func hasLRU(quotas []quota) bool {
	return slices.ContainsFunc(quotas, func(q quota) bool { return q.policy == evict.LRU })
}

// A balance is the number of bytes in an account.
type balance struct {
	total int64
	byID  [256]int64 // the part that has an LRU claim, by the first byte of the object ID
}

// A ledger holds the balances of the accounts that have data.
type ledger map[account]*balance

func (l ledger) free(q quota) int64 {
	if b := l[q.account]; b != nil {
		return q.limit - b.total
	}
	return q.limit
}

func (l ledger) fits(quotas []quota, policy evict.Policy, n int64) bool {
	return slices.ContainsFunc(quotas, func(q quota) bool { return q.policy == policy && l.free(q) >= n })
}

// add counts n bytes of an object; n is negative for an eviction. Bytes that fit an epoch quota do
// not count against LRU quotas, which could not evict them.
func (l ledger) add(quotas []quota, id chunk.ObjectID, n int64) {
	protected := n > 0 && l.fits(quotas, evict.Epoch, n)
	for _, q := range quotas {
		if protected && q.policy == evict.LRU {
			continue
		}
		b := l[q.account]
		if b == nil {
			b = new(balance)
			l[q.account] = b
		}
		b.total = max(0, b.total+n)
		if hasLRU(quotas) {
			b.byID[id[0]] = max(0, b.byID[id[0]]+n)
		}
	}
}

// protects reports whether q is an epoch quota that has room for the object. Overlapping claims can cache more than q
// allows. q then protects the objects without an LRU claim first, and the rest in order of ID. This order needs no
// state per object.
func (l ledger) protects(q quota, id chunk.ObjectID) bool {
	var lower int64
	if b := l[q.account]; b != nil && b.total > q.limit {
		lower = b.total
		for _, n := range b.byID[id[0]:] {
			lower -= n
		}
	}
	return q.policy == evict.Epoch && lower < q.limit
}

// onlyLRU reports whether obj has an LRU claim and is beyond the quotas of all its epoch claims.
func (p *Policy) onlyLRU(obj chunk.Object, id chunk.ObjectID) bool {
	quotas := p.quotas(obj)
	if !hasLRU(quotas) {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return !slices.ContainsFunc(quotas, func(q quota) bool { return p.used.protects(q, id) })
}

// Keeps reports whether the cache policy and the quotas of obj allow n more bytes of it to be cached.
func (p *Policy) Keeps(obj chunk.Object, id chunk.ObjectID, n int64) bool {
	if class, _ := p.Classify(obj, id); class == evict.NoStore {
		return false
	}
	quotas := p.quotas(obj)
	p.mu.Lock()
	defer p.mu.Unlock()
	return quotas == nil || p.used.fits(quotas, evict.Epoch, n) || p.used.fits(quotas, evict.LRU, n)
}

// Admits implements [disk.Policy]. It reports whether the quotas of obj allow n more bytes, and if so charges them.
func (p *Policy) Admits(obj chunk.Object, id chunk.ObjectID, n int64) bool {
	if !p.chargeQuotas(obj, id, n) {
		return false
	}
	p.countAddition(obj, n)
	return true
}

func (p *Policy) chargeQuotas(obj chunk.Object, id chunk.ObjectID, n int64) bool {
	quotas := p.quotas(obj)
	if quotas == nil {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.used.fits(quotas, evict.Epoch, n) && !p.used.fits(quotas, evict.LRU, n) {
		return false
	}
	if p.used == nil {
		p.used = make(ledger)
	}
	p.used.add(quotas, id, n)
	return true
}

// Rotates implements [disk.Policy]. It returns the dataset whose least recently used data should be evicted to make
// room for obj. If several LRU quotas cover obj, Rotates picks the dataset with the largest quota. Enforcing a smaller
// quota would evict data that the larger quota still allows.
func (p *Policy) Rotates(obj chunk.Object) (ds evict.Dataset, ok bool) {
	quotas := p.quotas(obj)
	p.mu.Lock()
	defer p.mu.Unlock()
	var best quota
	need := p.firstBlockBytes(obj)
	for _, q := range quotas {
		if q.policy == evict.LRU && q.limit < math.MaxInt64 && q.limit >= best.limit {
			best, ok = q, true
		}
	}
	return best.dataset, ok && !p.used.fits(quotas, evict.Epoch, need)
}

// firstBlockBytes returns what the first block of obj counts against a quota.
func (p *Policy) firstBlockBytes(obj chunk.Object) int64 {
	return disk.QuotaBytes(p.Layout.Geometry, obj, min(obj.Size, p.Layout.BlockBytes))
}

// MayEvict implements [disk.Policy]. It reports whether obj may be evicted to make room in the LRU quota of ds. This is
// true if obj counts against that quota and no other LRU quota has room for obj.
func (p *Policy) MayEvict(ds evict.Dataset, obj chunk.Object) bool {
	quotas := p.quotas(obj)
	i := slices.IndexFunc(quotas, func(q quota) bool { return q.account == account{ds, evict.LRU} })
	p.mu.Lock()
	defer p.mu.Unlock()
	return i >= 0 && !p.used.fits(slices.Delete(quotas, i, i+1), evict.LRU, p.firstBlockBytes(obj))
}

// Freed implements [disk.Policy]. It subtracts n evicted bytes from the usage of obj's quotas.
func (p *Policy) Freed(obj chunk.Object, n int64) {
	p.countAddition(obj, -n)
	quotas := p.quotas(obj)
	id := obj.ID()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.used != nil {
		p.used.add(quotas, id, -n)
	}
}

// setUsage replaces the running balances, which miss evictions, with the result of a scan.
func (p *Policy) setUsage(used ledger, reserved reservedUsage, pinned map[string]pinnedData) {
	extents := p.pinBudget(p.Registry.view.Load()).extents(pinned)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.used, p.reserved = used, reserved
	p.pins = pinLedger{data: pinned, scanned: extents}
}
