package dataset

import (
	"maps"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A pinLedger applies the limits of users' pins between two scans, in which a fast link can fill a cache. It counts
// the additions that the cache admits. It misses evictions, so it never unpins admitted files: only a scan does that.
// Where versions have no times, it cannot tell additions from admitted files, and asks for a scan once a pin may have
// outgrown its limits. Policy.mu guards it.
type pinLedger struct {
	data    map[string]pinnedData // by owner; as of the latest scan, plus the additions since
	scanned map[string]pinExtent  // what that scan has decided
	undated map[string]int64      // by owner; the bytes without times that the cache has admitted since

	rules   *view // for which budget was made
	budget  pinBudget
	extents map[string]pinExtent // replaced, never modified
}

// update recomputes which files of each owner stay pinned, and reports whether a scan might unpin more.
func (l *pinLedger) update() (needsScan bool) {
	expected := make(map[string]pinnedData)
	for owner, account := range l.budget.accounts {
		data := l.data[owner]
		evenPart := int64(l.budget.share * float64(min(account.UsedBytes, account.LimitBytes)))
		data.admitted = max(data.admitted+l.undated[owner], evenPart) // a new pin may have been loaded since the scan
		expected[owner] = data
	}
	l.extents = make(map[string]pinExtent)
	maps.Copy(l.extents, l.scanned)
	for owner, extent := range l.budget.extents(expected) {
		l.extents[owner] = max(l.scanned[owner], min(extent, admittedFiles))
		needsScan = needsScan || extent > l.extents[owner]
	}
	return needsScan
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

// countAddition adds n bytes to the data of the owners whose pins cover obj, unless they were admitted with it.
func (p *Policy) countAddition(obj chunk.Object, n int64) {
	rules := p.Registry.view.Load()
	for owner, isAdmitted := range rules.pinnersOf(obj) {
		if isAdmitted && ModTime(obj) != 0 {
			continue
		}
		p.pinExtents(rules) // renews the budget
		p.mu.Lock()
		p.pins.add(owner, n, isAdmitted)
		needsScan := p.pins.update()
		requestScan := p.requestScan
		p.mu.Unlock()
		if needsScan && requestScan != nil {
			requestScan()
		}
	}
}

func (l *pinLedger) add(owner string, n int64, isUndated bool) {
	if l.data == nil {
		l.data = make(map[string]pinnedData)
	}
	if l.undated == nil {
		l.undated = make(map[string]int64)
	}
	if isUndated {
		l.undated[owner] = max(0, l.undated[owner]+n)
		return
	}
	data := l.data[owner]
	data.added = max(0, data.added+n)
	l.data[owner] = data
}

// onOutgrownPin sets the function that requests a scan. It must not block.
func (p *Policy) onOutgrownPin(requestScan func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requestScan = requestScan
}
