package handover

import (
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Limits of [Requests]. Changing them requires a new LayoutVersion.
const (
	MaxSlots        = 4096 + 96 // slots in use at a time
	MaxRequestBytes = 16 << 10  // largest request to a read-only mount
	MaxWriteBytes   = 1 << 20   // additional bytes allowed in a request to a writable mount
)

// The small slots come first. They hold nearly all requests except WRITE, and stay in memory once used. The
// large slots are sparse, and return their memory when they are freed.
const (
	slotHeaderBytes = 16 // a History and padding
	smallSlotBytes  = 256
	// maxWarmSlots is the number of free large slots that keep the pages of a request of up to
	// MaxRequestBytes, so that small writes cause no page faults.
	maxWarmSlots = 32
	slotsPerSize = MaxSlots + maxWarmSlots
	largeOffset  = (slotsPerSize*smallSlotBytes + maxPageBytes - 1) &^ (maxPageBytes - 1)
	slotsBytes   = largeOffset + slotsPerSize*(maxPageBytes+MaxWriteBytes)
)

// Requests is the part of an Area that holds FUSE requests from their receipt until their reply. It is safe
// for concurrent use.
type Requests struct {
	area           *Area
	mem            []byte
	largeSlotBytes int

	mu                sync.Mutex
	small, warm, cold []int // offsets of the free slots below the high-water marks
}

// A Slot holds one FUSE request. The first four bytes are the request's length, and are zero if the slot is empty.
type Slot struct {
	Bytes []byte

	table  *Requests
	offset int
	locked bool
}

// A History records the attempts to serve a request that was inherited from an earlier server.
type History struct {
	Attempts uint32
	Penalty  uint32 // grows each time a server dies while running the request in isolation
}

// Requests maps the request slots into memory. Every server of a mount must pass the same value for writable. The
// result must be closed before the Area.
func (a *Area) Requests(writable bool) (*Requests, error) {
	r := &Requests{area: a, largeSlotBytes: maxPageBytes}
	if writable {
		r.largeSlotBytes += MaxWriteBytes
	}
	var err error
	r.mem, err = a.mapRange(slotsOffset, r.largeAt(slotsPerSize))
	if err != nil {
		return nil, fmt.Errorf("map request slots: %w", err)
	}
	return r, nil
}

func (r *Requests) largeAt(i uint32) int { return largeOffset + int(i)*r.largeSlotBytes }

// Close unmaps the slots from this process. Any requests in them stay in the Area, so that the next FUSE server can
// recover them with [Requests.Inherit]. Calling Close again does nothing.
func (r *Requests) Close() {
	_ = unix.Munmap(r.mem) // fails only for nil
	r.mem = nil
}

// Inherit returns the requests that earlier servers left in the slots. Some may be duplicates or may already have been
// answered. Others may be incomplete because read(2) failed. A server that resumes a mount must call Inherit once,
// before Buffer or Store.
func (r *Requests) Inherit() (left []Slot) {
	visit := func(offset, size int) {
		s := r.slot(offset, size-slotHeaderBytes)
		n := int(s.length().Load())
		if n < 4 || n > len(s.Bytes) {
			s.Free()
			return
		}
		s.Bytes = s.Bytes[:n]
		s.locked = offset >= largeOffset // it may have been a buffer, with all its pages in memory
		left = append(left, s)
	}
	for i := range r.area.load32(offSmallSlots) {
		visit(int(i)*smallSlotBytes, smallSlotBytes)
	}
	for i := range r.area.load32(offLargeSlots) {
		visit(r.largeAt(i), r.largeSlotBytes)
	}
	return left
}

// SlotBytes returns the maximum memory, in bytes, of a slot that holds a request of n bytes.
func SlotBytes(n int) int64 {
	if n+slotHeaderBytes <= smallSlotBytes {
		return smallSlotBytes
	}
	n = max(n, MaxRequestBytes) // a warm slot keeps the pages of earlier requests
	page := os.Getpagesize()
	return int64((n + slotHeaderBytes + page - 1) / page * page)
}

// Buffer returns an empty slot of n bytes for read(2) to fill. n must be at least MaxRequestBytes.
//
// A request fails if the server is killed during a page fault in read(2). Buffer therefore faults in the slot's pages
// in advance, and locks them if RLIMIT_MEMLOCK allows.
func (r *Requests) Buffer(n int) Slot {
	s := r.take(n)
	s.locked = true
	_ = unix.Mlock(s.Bytes) // best effort
	clear(s.Bytes)
	return s
}

// Store returns a slot with a copy of request. If the process is killed during the copy, the slot stays empty.
func (r *Requests) Store(request []byte) Slot {
	s := r.take(len(request))
	copy(s.Bytes[4:], request[4:])
	s.length().Store(uint32(len(request)))
	return s
}

// take returns an empty slot of n bytes. It panics if the caller exceeds MaxSlots.
func (r *Requests) take(n int) Slot {
	r.mu.Lock()
	defer r.mu.Unlock()
	isSmall := n+slotHeaderBytes <= smallSlotBytes
	free := &r.cold
	if isSmall {
		free = &r.small
	} else if n <= MaxRequestBytes && len(r.warm) > 0 {
		free = &r.warm
	}
	if last := len(*free) - 1; last >= 0 {
		offset := (*free)[last]
		*free = (*free)[:last]
		return r.slot(offset, n)
	}
	if isSmall {
		return r.slot(int(r.raise(offSmallSlots))*smallSlotBytes, n)
	}
	return r.slot(r.largeAt(r.raise(offLargeSlots)), n)
}

// raise increments a high-water mark and returns its previous value.
func (r *Requests) raise(mark int) uint32 {
	used := r.area.load32(mark)
	if used == slotsPerSize {
		panic("handover: more than MaxSlots requests")
	}
	r.area.store32(mark, used+1)
	return used
}

func (r *Requests) slot(offset, n int) Slot {
	return Slot{Bytes: r.mem[offset+slotHeaderBytes:][:n:n], table: r, offset: offset}
}

func (s Slot) length() *atomic.Uint32 { return (*atomic.Uint32)(unsafe.Pointer(&s.Bytes[0])) }

// History returns the slot's History, which is zero for a new request. Changes to it are visible to the next server.
func (s Slot) History() *History { return (*History)(unsafe.Pointer(&s.table.mem[s.offset])) }

// Free empties the slot and makes it available.
func (s Slot) Free() {
	r := s.table
	s.length().Store(0)
	*s.History() = History{}
	if s.offset < largeOffset {
		r.push(&r.small, s.offset, slotsPerSize)
		return
	}
	if s.locked {
		_ = unix.Munlock(s.Bytes) // the range is mapped
	} else if len(s.Bytes) <= MaxRequestBytes && r.push(&r.warm, s.offset, maxWarmSlots) {
		return
	}
	_ = unix.Madvise(r.mem[s.offset:][:r.largeSlotBytes], unix.MADV_REMOVE) // a failure only wastes memory
	r.push(&r.cold, s.offset, slotsPerSize)
}

// push adds a slot to a free list that is shorter than limit, and reports whether it did.
func (r *Requests) push(free *[]int, offset, limit int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(*free) == limit {
		return false
	}
	*free = append(*free, offset)
	return true
}
