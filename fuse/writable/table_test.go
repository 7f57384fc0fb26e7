package writable

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/tree"
)

// A write saves its state without the table's lock. Any later change of the slot must wait for that, or the write
// would undo it.
func TestStatesAreSavedInOrder(t *testing.T) {
	area, err := handover.NewArea(nil)
	if err != nil {
		t.Fatal(err)
	}
	defer area.Close()
	nodes, err := loadTable(&Config{State: area})
	if err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func(*node){
		"write":  func(n *node) { nodes.updateContent(n, func(s *state) { s.Changes++ }) },
		"unlink": func(n *node) { nodes.update(n, unlink) },
		"forget": func(n *node) { nodes.forget(n.state.ID, 0) },
	} {
		n, err := nodes.create(name, tree.File)
		if err != nil {
			t.Fatal(err)
		}
		nodes.update(n, func(s *state) {
			s.Lookups = 0
			detach(s)
		})
		id := n.state.ID
		n.saving.Lock()
		done := make(chan struct{})
		go func() {
			change(n)
			close(done)
		}()
		select {
		case <-done:
			t.Errorf("%s overtook an earlier save", name)
		case <-time.After(50 * time.Millisecond): // synctest cannot wait for a mutex
		}
		n.saving.Unlock()
		<-done
		buf := make([]byte, slotBytes)
		file, _ := area.Spill()
		file.ReadAt(buf, n.slot)
		if got, err := decodeSlot(buf); err != nil || got != nodes.state(nodes.get(id)) {
			t.Errorf("%s saved %+v, %v", name, got, err)
		}
	}
}
