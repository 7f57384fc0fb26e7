package dataset

import (
	"maps"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A pinLedger applies the limits of users' pins between two scans, in which a fast link can fill a cache. It counts
// the additions that the cache admits. It misses evictions, so it never unpins admitted files: only a scan does that.
// Policy.mu guards it.
type pinLedger struct {
	data    map[string]pinnedData // by owner; as of the latest scan, plus the additions since
	scanned map[string]pinExtent  // what that scan has decided

	rules   *view // for which budget was made
	budget  pinBudget
	extents map[string]pinExtent // replaced, never modified
}

// update decides anew which files of each owner stay pinned.
func (l *pinLedger) update() {
	expected := make(map[string]pinnedData)
	for owner, account := range l.budget.accounts {
		data := l.data[owner]
		evenPart := int64(l.budget.share * float64(min(account.UsedBytes, account.LimitBytes)))
		data.admitted = max(data.admitted, evenPart) // a new pin has been loaded since the scan, or soon will be
		expected[owner] = data
	}
	l.extents = make(map[string]pinExtent)
	maps.Copy(l.extents, l.scanned)
	for owner, extent := range l.budget.extents(expected) {
		l.extents[owner] = max(l.scanned[owner], min(extent, admittedFiles))
	}
}

// pinExtents returns which files of each owner stay pinned under the given rules.
func (p *Policy) pinExtents(rules *view) map[string]pinExtent {
	p.mu.Lock()
	extents := p.pins.extents
	isCurrent := p.pins.rules == rules
	p.mu.Unlock()
	if isCurrent {
		return extents
	}
	budget := p.pinBudget(rules)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pins.rules = rules
	p.pins.budget = budget
	p.pins.update()
	return p.pins.extents
}

// countAddition adds n bytes to the data of the owners whose pins cover obj without having been admitted with it.
func (p *Policy) countAddition(obj chunk.Object, n int64) {
	rules := p.Registry.view.Load()
	for owner, isAdmitted := range rules.pinnersOf(obj) {
		if isAdmitted {
			continue
		}
		p.mu.Lock()
		if p.pins.data == nil {
			p.pins.data = make(map[string]pinnedData)
		}
		data := p.pins.data[owner]
		data.added = max(0, data.added+n)
		p.pins.data[owner] = data
		p.pins.update()
		p.mu.Unlock()
	}
}
