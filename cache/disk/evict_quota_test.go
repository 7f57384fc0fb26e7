package disk

import (
	"errors"
	"fmt"
	"testing"

	"github.com/shardwell/shardwell/cache/evict"
)

// An LRU dataset at its quota evicts only its own oldest objects.
func TestQuotaRotates(t *testing.T) {
	p := &testPolicy{classes: map[string]evict.Class{"r": evict.Recent, "i": evict.Idle}}
	cfg := testConfig(t.TempDir())
	cfg.Policy = p
	d := openDir(t, cfg)
	for i := range 3 {
		newContent(fmt.Sprint("i/own", i), 2*testBlock).store(t, d)
	}
	p.quota, p.taken = 10*(2*testBlock+4096), 0 // with the sidecars
	object := func(i int) content { return newContent(fmt.Sprint("r/own", i), 2*testBlock) }
	for i := range 10 {
		object(i).store(t, d)
	}
	first := object(0).acquire(t, d)
	first.MarkRead(true)
	first.Release()
	late := object(10).acquire(t, d)
	defer late.Release()
	var r *RejectError
	if err := late.Put(object(10).block(small, 0)); !errors.As(err, &r) || r.Reason != RejectDataset {
		t.Fatalf("beyond the quota: %v", err)
	}
	d.reclaimer.enforceQuotas(t.Context())
	object(10).putAll(t, late)
	d.reclaimer.enforceQuotas(t.Context()) // no pending request
	have := ""
	for i := range 11 {
		if f, err := d.Find(object(i).id); err == nil {
			have += fmt.Sprint(i, " ")
			f.Release()
		}
	}
	if have != "0 2 3 4 5 6 7 8 9 10 " || p.taken > p.quota {
		t.Errorf("cached objects: %s(%d bytes)", have, p.taken)
	}
	for i := range 3 {
		if f, err := d.Find(newContent(fmt.Sprint("i/own", i), 2*testBlock).id); err != nil {
			t.Error("Put in another dataset:", err)
		} else {
			f.Release()
		}
	}

	p.set("r", evict.Protected) // epoch datasets do not evict for quota
	if err := newContent("r/own11", testBlock).acquireAndPut(t, d); !errors.As(err, &r) {
		t.Fatalf("beyond the quota: %v", err)
	}
	d.reclaimer.enforceQuotas(t.Context())
	if f, err := d.Find(object(2).id); err != nil {
		t.Error("an epoch dataset lost an object:", err)
	} else {
		f.Release()
	}
}

// acquireAndPut stores the first block.
func (c content) acquireAndPut(t *testing.T, d *Dir) error {
	t.Helper()
	f := c.acquire(t, d)
	defer f.Release()
	return f.Put(c.block(small, 0))
}

func TestQuotaSkipsRetainedObjects(t *testing.T) {
	cfg := testConfig(t.TempDir())
	cfg.Policy = &testPolicy{classes: map[string]evict.Class{"r": evict.Recent}, quota: testBlock + 4096, retained: "r/own0"}
	d, retained := openDir(t, cfg), newContent("r/own0", testBlock)
	retained.store(t, d)
	if newContent("r/own1", testBlock).acquireAndPut(t, d) == nil {
		t.Fatal("Put beyond the quota succeeded")
	}
	d.reclaimer.enforceQuotas(t.Context())
	f, err := d.Find(retained.id)
	if err != nil {
		t.Fatal(err)
	}
	f.Release()
}
