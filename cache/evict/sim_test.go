package evict

import (
	"container/list"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A cache of items of equal size, for the simulation.
type simulated interface {
	// access records an access and reports whether it was a hit.
	access(item int) bool
}

// production simulates Classify, NewDemand and Selection.
type production struct {
	table    Table
	capacity int
	clock    int64
	held     map[int]Candidate
}

func newProduction(capacity int, policy Policy) simulated {
	table := Table{{Dataset: dataset("b", ""), Policy: policy}}
	return &production{table: table, capacity: capacity, held: make(map[int]Candidate)}
}

func (o *production) access(item int) bool {
	o.clock++
	if c, ok := o.held[item]; ok {
		c.LastUse = o.clock
		o.held[item] = c
		return true
	}
	incoming, rank := o.table.Classify(object("b", "k")) // all items are of one dataset
	if len(o.held) >= o.capacity {
		sel := NewSelection(1)
		for _, resident := range o.held {
			if resident.Class > NewDemand(incoming, Arrival{}, 0, Past{}).UpTo {
				return false // all items have the same class
			}
			sel.Offer(resident)
		}
		delete(o.held, idItem(sel.Victims()[0].ID))
	}
	o.held[item] = Candidate{ID: itemID(item), Class: incoming, Rank: rank, LastUse: o.clock, Bytes: 1}
	return false
}

func itemID(i int) (id chunk.ObjectID) { id[0], id[1] = byte(i>>8), byte(i); return id }

func idItem(id chunk.ObjectID) int { return int(id[0])<<8 | int(id[1]) }

// lru is a reference LRU cache.
type lru struct {
	capacity int
	order    *list.List
	at       map[int]*list.Element
}

func newLRU(capacity int) *lru {
	return &lru{capacity: capacity, order: list.New(), at: make(map[int]*list.Element)}
}

func (l *lru) access(item int) bool {
	if e, ok := l.at[item]; ok {
		l.order.MoveToFront(e)
		return true
	}
	if l.order.Len() >= l.capacity {
		delete(l.at, l.order.Remove(l.order.Back()).(int))
	}
	l.at[item] = l.order.PushFront(item)
	return false
}

// sieve implements SIEVE (Zhang et al., NSDI 2024).
type sieve struct {
	capacity int
	order    *list.List // newest in front
	at       map[int]*list.Element
	visited  map[int]bool
	hand     *list.Element
}

func newSieve(capacity int) *sieve {
	return &sieve{capacity: capacity, order: list.New(), at: make(map[int]*list.Element), visited: make(map[int]bool)}
}

func (s *sieve) access(item int) bool {
	if _, ok := s.at[item]; ok {
		s.visited[item] = true
		return true
	}
	if s.order.Len() >= s.capacity {
		e := s.hand
		if e == nil {
			e = s.order.Back()
		}
		for s.visited[e.Value.(int)] {
			s.visited[e.Value.(int)] = false
			e = e.Prev()
			if e == nil {
				e = s.order.Back()
			}
		}
		s.hand = e.Prev()
		out := s.order.Remove(e).(int)
		delete(s.at, out)
		delete(s.visited, out)
	}
	s.at[item] = s.order.PushFront(item)
	return false
}

// s3fifo implements S3-FIFO (Yang et al., SOSP 2023) with a small queue of 10%.
type s3fifo struct {
	capacity           int
	small, main, ghost []int
	where              map[int]byte // 's' for the small queue, 'm' for the main queue
	freq               map[int]int
	ghosts             map[int]bool
}

func newS3FIFO(capacity int) *s3fifo {
	return &s3fifo{capacity: capacity, where: make(map[int]byte), freq: make(map[int]int), ghosts: make(map[int]bool)}
}

func (s *s3fifo) access(item int) bool {
	if s.where[item] != 0 {
		s.freq[item] = min(3, s.freq[item]+1)
		return true
	}
	for len(s.small)+len(s.main) >= s.capacity {
		if len(s.small) > s.capacity/10 || len(s.main) == 0 {
			s.fromSmall()
		} else {
			s.fromMain()
		}
	}
	if s.ghosts[item] {
		delete(s.ghosts, item)
		s.main, s.where[item] = append(s.main, item), 'm'
	} else {
		s.small, s.where[item] = append(s.small, item), 's'
	}
	s.freq[item] = 0
	return false
}

func (s *s3fifo) fromSmall() {
	out := s.small[0]
	s.small = s.small[1:]
	if s.freq[out] > 1 {
		s.main, s.where[out], s.freq[out] = append(s.main, out), 'm', 0
		return
	}
	delete(s.where, out)
	s.ghost, s.ghosts[out] = append(s.ghost, out), true
	for len(s.ghost) > s.capacity*9/10 {
		delete(s.ghosts, s.ghost[0])
		s.ghost = s.ghost[1:]
	}
}

func (s *s3fifo) fromMain() {
	out := s.main[0]
	s.main = s.main[1:]
	if s.freq[out] > 0 {
		s.freq[out]--
		s.main = append(s.main, out)
		return
	}
	delete(s.where, out)
}

// tinyLFU is W-TinyLFU (Einziger et al., TOS 2017) with a 1% window, exact counts and no segments.
type tinyLFU struct {
	window, main *lru
	counts       map[int]int
	seen, sample int
}

func newTinyLFU(capacity int) *tinyLFU {
	window := max(1, capacity/100)
	return &tinyLFU{window: newLRU(window), main: newLRU(capacity - window), counts: make(map[int]int), sample: 10 * capacity}
}

func (t *tinyLFU) access(item int) bool {
	t.counts[item]++
	t.seen++
	if t.seen%t.sample == 0 {
		for i := range t.counts {
			t.counts[i] /= 2
		}
	}
	if _, ok := t.main.at[item]; ok {
		return t.main.access(item)
	}
	if _, ok := t.window.at[item]; ok {
		return t.window.access(item)
	}
	if t.window.order.Len() >= t.window.capacity {
		out := t.window.order.Back().Value.(int)
		victim := t.main.order.Back()
		if t.main.order.Len() < t.main.capacity || t.counts[out] > t.counts[victim.Value.(int)] {
			t.main.access(out)
		}
	}
	t.window.access(item)
	return false
}

// Simulation parameters.
const (
	simItems  = 1500
	simEpochs = 40
	simSeed   = 42
)

// simulate returns the hit ratio of all epochs after the first, and the best of one epoch.
func simulate(c simulated, fixed bool) (ratio, best float64) {
	rng := rand.New(rand.NewPCG(simSeed, 0))
	order := rng.Perm(simItems)
	hits := 0
	for epoch := range simEpochs {
		if !fixed {
			order = rng.Perm(simItems)
		}
		here := 0
		for _, item := range order {
			if c.access(item) {
				here++
			}
		}
		if epoch > 0 {
			hits += here
			best = max(best, float64(here)/simItems)
		}
	}
	return float64(hits) / simItems / (simEpochs - 1), best
}

// simulations holds the policies to compare, by name.
func simulations(capacity int) map[string]simulated {
	return map[string]simulated{
		"epoch": newProduction(capacity, Epoch), "lru": newLRU(capacity), "sieve": newSieve(capacity),
		"s3fifo": newS3FIFO(capacity), "tinylfu": newTinyLFU(capacity),
	}
}

// When each item is read once per epoch, no policy has more hits than its capacity. The epoch
// policy reaches that bound, and the LRU policy matches the reference.
func TestEpochPolicyIsOptimal(t *testing.T) {
	for _, share := range []float64{0.25, 0.5, 0.75} {
		capacity := int(share * simItems)
		for _, fixed := range []bool{false, true} {
			for name, c := range simulations(capacity) {
				ratio, best := simulate(c, fixed)
				if best > share+1e-9 {
					t.Errorf("%s at %.2f, fixed order %v: hit ratio %.4f", name, share, fixed, best)
				}
				if name == "epoch" && math.Abs(ratio-share) > 1e-9 {
					t.Errorf("epoch policy at %.2f, fixed order %v: hit ratio %.4f", share, fixed, ratio)
				}
			}
		}
	}
	want, _ := simulate(newLRU(100), false)
	if got, _ := simulate(newProduction(100, LRU), false); got != want {
		t.Errorf("lru hit ratio = %.4f, reference LRU has %.4f", got, want)
	}
}
