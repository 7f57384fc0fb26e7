package disk

import "time"

// A victim is usually larger than the block for which it was evicted. If a stream could take the rest of its space,
// each repeatedly downloaded block would evict another mounted object. The rest is therefore earmarked: it counts as
// reserved for all but repeated downloads, until none has come for earmarkTime.
const earmarkTime = 10 * time.Second

// earmarkFreeSpace sets aside all the space that is free for owned blocks.
func (g *gauge) earmarkFreeSpace() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.earmark = max(0, freeForOwnedNow(g.readLocked().withoutEarmark()).Bytes)
	g.earmarkUsed = time.Now()
}

// spendEarmark reduces the earmarked space by n bytes, and reports whether there was any.
func (g *gauge) spendEarmark(n int64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	had := g.earmarked()
	g.earmark = max(0, had-n)
	g.earmarkUsed = time.Now()
	return had > 0
}

// cancelEarmark makes the earmarked space available to all.
func (g *gauge) cancelEarmark() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.earmark = 0
}

// earmarked returns the bytes that are set aside. mu must be held.
func (g *gauge) earmarked() int64 {
	if g.earmark == 0 || time.Since(g.earmarkUsed) > earmarkTime {
		return 0
	}
	return g.earmark
}

// withoutEarmark returns the levels as a repeated download sees them.
func (l levels) withoutEarmark() levels {
	l.reserved.total.Bytes -= l.earmarkBytes
	l.earmarkBytes = 0
	return l
}
