package fuse

import (
	"fmt"
	"testing"
	"time"
)

// If listings lack ETags, HEAD supplies them, and later listings keep them.
func TestListingWithoutETags(t *testing.T) {
	o := newOrigin()
	o.bareList = true
	for i := range 5 {
		o.put(fmt.Sprintf("d/%d", i), []byte("one"))
	}
	m := mount(t, o, func(c *Config) { c.Consistency.TTL = time.Second })
	read := func(want string) {
		t.Helper()
		if got := names(t, m.path("d")); len(got) != 5 {
			t.Errorf("listed: %q", got)
		}
		for i := range 5 {
			if got := content(t, m.path(fmt.Sprintf("d/%d", i))); got != want {
				t.Errorf("d/%d: %q", i, got)
			}
		}
	}
	read("one")
	<-time.After(time.Second + 2*logTick)
	records := m.fs.(*fileSystem).store.Records()
	read("one")
	if n := m.fs.(*fileSystem).store.Records() - records; n != 0 {
		t.Errorf("%d new records for unchanged files", n)
	}
	for i := range 5 {
		o.put(fmt.Sprintf("d/%d", i), []byte("two"))
	}
	<-time.After(time.Second + 2*logTick)
	read("two")
	if keys := m.SkippedKeys(); len(keys) != 0 {
		t.Errorf("skipped: %v", keys)
	}
}
