package cache

import (
	"github.com/shardwell/shardwell/cache/evict"
)

// MarkRead tells eviction that a program uses the object until Close, also if the kernel serves all its reads.
// Reads through the File have the same effect.
func (f *File) MarkRead() { f.obj.markRead() }

func (o *object) markRead() {
	if !o.wasRead.Load() {
		o.wasRead.Store(true)
	}
	if o.disk != nil {
		o.disk.file.MarkRead(false) // release finds out whether it was a hit
	}
}

// Expect says why blocks of the object arrive until Close, which decides what they may evict. Without it, they count
// as read. If several open Files of the object have called it, the latest call applies. Call it at most once.
func (f *File) Expect(a evict.Arrival) {
	o := f.obj
	o.mu.Lock()
	defer o.mu.Unlock()
	f.expects = true
	o.expecting++
	o.expected.Store(&a)
}

// stopExpecting undoes Expect.
func (f *File) stopExpecting() {
	if !f.expects {
		return
	}
	o := f.obj
	o.mu.Lock()
	defer o.mu.Unlock()
	o.expecting--
	if o.expecting == 0 {
		o.expected.Store(nil)
	}
}

// arrival returns the reason why blocks arrive now.
func (o *object) arrival() evict.Arrival {
	if a := o.expected.Load(); a != nil {
		return *a
	}
	return evict.Arrival{}
}
