package disk

import (
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
)

// pageBlocks is the number of bits in a page of a bitmap. It covers 1 GiB at the default block size.
const pageBlocks = 4096

// A bitmap is a set of blocks. Its memory use depends on the blocks that were added, not on the object's size, because
// a tenant's origin can report any size. It is safe for concurrent use.
type bitmap struct {
	first []atomic.Uint64 // page 0, which is all that most objects have
	later sync.Map        // the other pages that have been used, by number
}

// newBitmap returns an empty set for an object with the given number of blocks.
func newBitmap(blocks uint32) *bitmap {
	return &bitmap{first: make([]atomic.Uint64, bitmapBytes(min(blocks, pageBlocks))/8)}
}

// page returns nil for a page that has not been used.
func (m *bitmap) page(number uint32) []atomic.Uint64 {
	if number == 0 {
		return m.first
	}
	stored, _ := m.later.Load(number)
	page, _ := stored.([]atomic.Uint64)
	return page
}

func (m *bitmap) has(block uint32) bool {
	page := m.page(block / pageBlocks)
	return page != nil && page[block%pageBlocks/64].Load()&(1<<(block%64)) != 0
}

// word returns the word that holds the bit of block. It allocates the page if necessary.
func (m *bitmap) word(block uint32) *atomic.Uint64 {
	number := block / pageBlocks
	if m.page(number) == nil {
		m.later.LoadOrStore(number, make([]atomic.Uint64, pageBlocks/64))
	}
	return &m.page(number)[block%pageBlocks/64]
}

// all yields the blocks of the set in ascending order. It may miss concurrent changes.
func (m *bitmap) all(yield func(block uint32) bool) {
	numbers := []uint32{0}
	for number := range m.later.Range {
		numbers = append(numbers, number.(uint32))
	}
	slices.Sort(numbers)
	for _, number := range numbers {
		page := m.page(number)
		for i := range page {
			for left := page[i].Load(); left != 0; left &= left - 1 {
				if !yield(number*pageBlocks + uint32(i*64+bits.TrailingZeros64(left))) {
					return
				}
			}
		}
	}
}
