package fuse

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// A listing comes to a name, and to its end, while the name is looked up: it is there.
func TestLookUpBesideTheEndOfAListing(t *testing.T) {
	m := mount(t, newOrigin(), nil)
	d, _, err := m.directory(dirlog.RootID)
	if err != nil {
		t.Fatal(err)
	}
	dir := m.dirs.of(d)
	dir.mu.Lock() // as the listing has it; who looks up waits behind it
	answer := make(chan found, 1)
	go func() {
		f, _ := m.known(d, "late", time.Now())
		answer <- f
	}()
	<-time.After(50 * time.Millisecond) // were it too short, the test would show nothing, and not fail
	now := time.Now()
	if _, _, err := d.Put(tree.FileEntry("late", objstore.Info{Size: 1, ETag: "e"}), now, d.Generation()); err != nil {
		t.Error(err)
	}
	dir.since = now
	dir.mu.Unlock()
	if f := <-answer; f.absent {
		t.Error("the name is absent")
	}
}
