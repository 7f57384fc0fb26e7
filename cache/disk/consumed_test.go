package disk

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
)

// Consumed copies are evicted before older unread ones, unless they are owned or used again.
func TestConsumedCopiesAreEvictedFirst(t *testing.T) {
	for _, closed := range []bool{false, true} {
		cfg := testConfig(t.TempDir())
		cfg.Policy = &testPolicy{classes: map[string]evict.Class{}}
		d := openDir(t, cfg)
		old := time.Now().Add(-time.Hour).UnixNano()
		unread, read, again, own := newContent("1/copy", 4*testBlock), newContent("2/copy", 4*testBlock), newContent("3/copy", 4*testBlock), newContent("own", 4*testBlock)
		for _, c := range []content{unread, read, again, own} {
			c.store(t, d)
			f := c.acquire(t, d)
			if c.id != unread.id {
				f.ReleaseConsumed()
				continue
			}
			f.lastUse.Store(old)
			f.Release()
		}
		f := again.acquire(t, d)
		f.MarkRead(true)
		f.Release()
		if closed { // use the sidecar mtimes
			if err := d.Close(); err != nil {
				t.Fatal(err)
			}
			d = openDir(t, cfg)
		}
		d.reclaimer.findVictims(t.Context())
		list := d.reclaimer.copies.list
		if len(list) != 3 || list[0].ID != read.id || list[1].ID != unread.id || list[2].ID != again.id {
			t.Errorf("closed %v: %d candidates, wrong order: %+v", closed, len(list), list)
		}
		if freed, err := d.reclaimer.evict(list[0]); err != nil || freed <= 0 {
			t.Errorf("closed %v: evict: %d, %v", closed, freed, err)
		}
		if own := ownVictims(t, d); len(own) != 1 || time.Since(time.Unix(0, own[0].LastUse)) > time.Minute {
			t.Errorf("closed %v: unexpected last use of owned object: %+v", closed, own)
		}
	}
}

// An owner's overflow is the cluster's only copy, whether or not the owner has read it.
func TestConsumedOverflowKeepsItsPlace(t *testing.T) {
	cfg := testConfig(t.TempDir())
	cfg.Policy = &testPolicy{classes: map[string]evict.Class{}}
	d := openDir(t, cfg)
	c := newContent("own", testBlock)
	f := c.acquire(t, d)
	if err := f.put(c.blocks(small), evict.Copy, true); err != nil || !f.Overflows() {
		t.Fatalf("the block did not overflow: %v", err)
	}
	f.ReleaseConsumed()
	if m, err := d.measure(c.id); err != nil || time.Since(time.Unix(0, m.LastUse)) > time.Hour {
		t.Errorf("last use %v, %v; want now", time.Unix(0, m.LastUse), err)
	}
}

func ownVictims(t *testing.T, d *Dir) []evict.Candidate {
	t.Helper()
	d.reclaimer.findVictims(t.Context())
	return d.reclaimer.owned.list
}
