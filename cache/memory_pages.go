package cache

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// sparePagesPerCPU bounds the spare pages: partly read blocks that are on disk, but stay in memory for the next small
// read. A sequential reader needs only one at a time. Without a bound, random reads would fill the memory tier with
// them, and touching new memory costs more than reading a block again.
const sparePagesPerCPU = 64

type pageKey struct {
	id    chunk.ObjectID
	block uint32
}

// A page is a verified block in an arena buffer.
type page struct {
	chunk.Block
	key       pageKey
	obj       chunk.Object
	relay     bool        // taken from the relay reserve; freed with its last reference
	spare     atomic.Bool // see sparePagesPerCPU
	transient atomic.Bool // another node stores the block, and this one will not
	kept      atomic.Bool // the page stays although the disk has the block; see File.LoadChunk

	// Guarded by pageStore.mu.
	class      evict.Class
	lastUse    int64 // of an owned page, in Unix nanoseconds
	refs       int
	prev, next *page // links in an LRU list while refs is 0
}

// A pageStore is the memory tier. Its methods never block.
//
// Pages use half of the arena, and any buffers of a loan. Another quarter is a relay reserve for blocks that peers are
// waiting for, which local readers cannot exhaust. The last quarter is always available as receive
// buffers.
type pageStore struct {
	arena    *mem.Arena
	policy   MemoryPolicy // nil puts all pages in class evict.Copy
	gauge    *atomic.Int64
	fixed    int
	max      atomic.Int64 // fixed and borrowed pages; set under mu
	maxOwned int          // part of fixed for classes above evict.Copy
	maxRelay int

	mu                   sync.Mutex
	index                map[pageKey]*page
	lru                  [evict.Pinned + 1]page // list heads by class; next is the oldest page
	used, owned, relayed int
	closed               bool
	active               bool // a page was added or used since the latest dropIfIdle

	spares    []*page // a ring of the latest spare pages, which may have been removed
	nextSpare int
}

func newPageStore(arena *mem.Arena, policy MemoryPolicy, gauge *atomic.Int64) *pageStore {
	s := &pageStore{
		arena: arena, policy: policy, gauge: gauge, index: make(map[pageKey]*page),
		fixed: arena.Buffers() / 2, maxRelay: arena.Buffers() / 4,
		spares: make([]*page, sparePagesPerCPU*runtime.GOMAXPROCS(0)),
	}
	s.max.Store(int64(s.fixed))
	if policy != nil {
		s.maxOwned = OwnedCapacity(arena)
	}
	for i := range s.lru {
		s.lru[i].prev = &s.lru[i]
		s.lru[i].next = &s.lru[i]
	}
	return s
}

func (s *pageStore) has(key pageKey) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.index[key] != nil
}

// get returns a reference to a page, or nil.
func (s *pageStore) get(key pageKey) *page {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lookup(key)
}

func (s *pageStore) lookup(key pageKey) *page {
	s.active = true
	p := s.index[key]
	if p != nil {
		p.refs++
		p.unlink()
	}
	return p
}

// ref adds a reference to a page that already has one.
func (s *pageStore) ref(p *page) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.refs++
}

func (s *pageStore) unref(p *page) {
	s.mu.Lock()
	defer s.mu.Unlock()
	p.refs--
	switch {
	case p.refs > 0:
	case p.relay || s.closed || s.index[p.key] != p:
		s.remove(p)
	default:
		s.link(p)
	}
}

// add stores b and returns a reference to its page, or nil if no page can be evicted for it.
func (s *pageStore) add(o *object, b chunk.Block) *page {
	key := pageKey{o.id, b.Index}
	class := s.classify(o.Object, key)
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.lookup(key); p != nil {
		return p
	}
	if class > evict.Copy && !s.admitOwned(o, b, class) {
		class = evict.Copy
	}
	if !s.makeSpace(class) {
		return nil
	}
	return s.insert(&page{Block: b, key: key, obj: o.Object, class: class})
}

// addSpare stores b, which is also on disk or on a peer, as a spare page.
func (s *pageStore) addSpare(o *object, b chunk.Block) {
	p := s.add(o, b)
	if p == nil {
		return
	}
	s.markSpare(p)
	s.unref(p)
}

// markSpare has p, which the caller references, replace the oldest spare page.
func (s *pageStore) markSpare(p *page) {
	if p.spare.Swap(true) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	oldest := s.spares[s.nextSpare]
	if oldest != nil && oldest.refs == 0 && s.index[oldest.key] == oldest {
		s.remove(oldest)
	}
	s.spares[s.nextSpare] = p
	s.nextSpare = (s.nextSpare + 1) % len(s.spares)
}

// addRelay is like add but uses the relay reserve.
func (s *pageStore) addRelay(o *object, b chunk.Block) *page {
	key := pageKey{o.id, b.Index}
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.lookup(key); p != nil || s.relayed == s.maxRelay {
		return p
	}
	return s.insert(&page{Block: b, key: key, obj: o.Object, class: evict.Copy, relay: true})
}

// makeSpace reports whether a page of the given class fits in the memory tier, evicting one if necessary.
func (s *pageStore) makeSpace(class evict.Class) bool {
	if int64(s.used) < s.max.Load() {
		return true
	}
	for i := range evict.NewDemand(class, evict.Arrival{}, 0, evict.Past{}).UpTo + 1 {
		if head := &s.lru[i]; head.next != head {
			s.remove(head.next)
			return true
		}
	}
	return false
}

// insert indexes p. It shares p's buffer if that belongs to the arena, and copies it otherwise.
func (s *pageStore) insert(p *page) *page {
	if !s.arena.Retain(p.Data) {
		buf := s.arena.TryGet()
		if buf == nil {
			return nil
		}
		p.Data = buf[:copy(buf, p.Data)]
	}
	p.refs = 1
	s.index[p.key] = p
	s.account(p, 1)
	return p
}

func (s *pageStore) account(p *page, delta int) {
	s.gauge.Add(int64(delta))
	if p.relay {
		s.relayed += delta
	} else {
		s.used += delta
	}
	if p.class > evict.Copy {
		s.owned += delta
	}
}

// drop removes a block from the store. Existing references stay valid.
func (s *pageStore) drop(key pageKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.index[key]; p != nil {
		s.remove(p)
	}
}

// dropStored removes the page of a block that is on disk, unless page.kept is set.
func (s *pageStore) dropStored(key pageKey) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.index[key]; p != nil && !p.kept.Load() {
		s.remove(p)
	}
}

// dropTransient removes the transient pages among the blocks [first, end) that have no references.
func (s *pageStore) dropTransient(id chunk.ObjectID, first, end uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	drop := func(p *page) {
		if p != nil && p.refs == 0 && p.transient.Load() {
			s.remove(p)
		}
	}
	if int(end)-int(first) <= len(s.index) {
		for b := first; b < end; b++ {
			drop(s.index[pageKey{id, b}])
		}
		return
	}
	for key, p := range s.index { // the blocks of a huge object would hold the lock for seconds
		if key.id == id && first <= key.block && key.block < end {
			drop(p)
		}
	}
}

// dropIfIdle removes the pages without references if the store was not used since the previous call.
func (s *pageStore) dropIfIdle() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.active {
		s.active = false
		return
	}
	for _, p := range s.index {
		if p.refs == 0 {
			s.remove(p)
		}
	}
}

// remove takes p out of the index and frees it if it has no references.
func (s *pageStore) remove(p *page) {
	if s.index[p.key] == p {
		delete(s.index, p.key)
	}
	if p.refs == 0 {
		p.unlink()
		s.account(p, -1)
		s.arena.Put(p.Data)
	}
}

// link makes p the most recently used page of its class.
func (s *pageStore) link(p *page) {
	if p.class > evict.Copy {
		p.lastUse = time.Now().UnixNano()
	}
	head := &s.lru[p.class]
	p.prev, p.next = head.prev, head
	p.prev.next, head.prev = p, p
}

func (p *page) unlink() {
	if p.next != nil {
		p.prev.next, p.next.prev = p.next, p.prev
		p.prev, p.next = nil, nil
	}
}

// close frees each page as soon as it has no references.
func (s *pageStore) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for _, p := range s.index {
		s.remove(p)
	}
}
