package evict

import (
	"encoding/binary"
	"math"
	"math/bits"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// recordBlocks is the number of consecutive blocks that share a record: by default one chunk.
	recordBlocks = 32
	// RecordBytes is the memory of one record of a [History].
	RecordBytes = 40
	// ways is the number of places that a record can have. With 16, a half-full table has lost about 0.1% of its
	// records.
	ways = 16
	// recordProtections is the life of a record, in protection periods. Shuffled epochs of two periods can download a
	// block four periods apart. Data that takes longer to return probably belongs to a new job.
	recordProtections = 4
)

// A History remembers the downloads of blocks that their owner has refused or evicted. It is a set-associative table
// of a fixed size, in which a new record replaces the oldest of its set. It is safe for concurrent use. A nil History
// remembers nothing. All times are Unix nanoseconds.
type History struct {
	size   int           // in sets
	maxAge time.Duration // of a record's latest round; zero means no limit

	mu   sync.Mutex
	sets [][ways]record // allocated at first use
}

// A record describes recordBlocks blocks of one object, with one bit for each in its masks. The blocks share their
// times: their downloads are divided into rounds. For a job that downloads each block once in an epoch, in any order,
// the rounds are its epochs.
type record struct {
	tag         recordTag
	repeats     uint8    // downloads of blocks that were in the latest round already
	once, twice uint32   // the blocks that were downloaded in at least so many rounds
	current     uint32   // the blocks of the latest round
	rounds      [3]int64 // the starts of the latest rounds, newest first
}

// A recordTag identifies a record's blocks within its set. It is zero only if the record is free. Its three bytes
// leave one for record.repeats.
type recordTag [3]byte

// beginsRound reports whether a download of the block with the given bit begins a new round.
//
// It is not enough that the block comes again. A reader of random records downloads a few blocks twice in one epoch,
// and would then evict its own files. The round must also contain every known block. Since readers may have stopped
// using some of those, as many repeats as the round has blocks end it too.
func (r *record) beginsRound(bit uint32) bool {
	isComplete := r.current == r.once
	wasRepeated := int(r.repeats) >= bits.OnesCount32(r.current)
	return r.current&bit != 0 && (isComplete || wasRepeated)
}

// Past is what a [History] knows about a block that has just been downloaded.
type Past struct {
	Known      bool  // it was downloaded before
	BeforeLast int64 // when the round before last began (see record); 0 if the block was in only one round
	Last       int64 // when the round of the block's previous download began; 0 if unknown
}

// NewHistory returns a History that takes at most the given memory, or a few hundred bytes if that is more. It
// forgets a block after four times protectFor, which is as for [Expiry].
func NewHistory(memoryBytes int64, protectFor time.Duration) *History {
	maxAge := recordProtections * min(protectFor, math.MaxInt64/recordProtections)
	return &History{size: int(max(1, memoryBytes/RecordBytes/ways)), maxAge: maxAge}
}

// isCurrent reports whether r exists, and still counts at the given time.
func (h *History) isCurrent(r *record, now int64) bool {
	return r != nil && r.rounds[0] >= Expiry(time.Unix(0, now), h.maxAge)
}

func bitOf(block uint32) uint32 { return 1 << (block % recordBlocks) }

// locate returns the set and the tag of a block's record. An ID is a hash, so it needs no mixing.
func (h *History) locate(id chunk.ObjectID, block uint32) (*[ways]record, recordTag) {
	index := block / recordBlocks
	set := (binary.LittleEndian.Uint64(id[:]) + uint64(index)) % uint64(h.size)
	n := binary.LittleEndian.Uint32(id[8:]) + index
	return &h.sets[set], recordTag{byte(n), byte(n >> 8), max(1, byte(n>>16))}
}

// find returns the record of a block, or nil. h.mu must be held.
func (h *History) find(id chunk.ObjectID, block uint32) *record {
	if h.sets == nil {
		return nil
	}
	set, tag := h.locate(id, block)
	for i := range set {
		if set[i].tag == tag {
			return &set[i]
		}
	}
	return nil
}

// ensure returns the record of a block. If that has no blocks yet or is too old, its first round starts at the given
// time. h.mu must be held.
func (h *History) ensure(id chunk.ObjectID, block uint32, at int64) *record {
	if h.sets == nil {
		h.sets = make([][ways]record, h.size)
	}
	set, tag := h.locate(id, block)
	r := h.find(id, block)
	if h.isCurrent(r, at) && r.once != 0 {
		return r
	}
	if r == nil {
		r = &set[0]
		for i := range set {
			if set[i].rounds[0] < r.rounds[0] {
				r = &set[i]
			}
		}
	}
	*r = record{tag: tag, rounds: [3]int64{at}}
	return r
}

// Recall returns the past of a block. Call it before the block's latest download is recorded.
func (h *History) Recall(id chunk.ObjectID, block uint32, now int64) Past {
	if h == nil {
		return Past{}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	r := h.find(id, block)
	bit := bitOf(block)
	if !h.isCurrent(r, now) || r.once&bit == 0 {
		return Past{}
	}
	past := Past{Known: true, Last: r.rounds[1]}
	if r.current&bit != 0 {
		past.Last = r.rounds[0]
	}
	switch {
	case r.twice&bit == 0:
	case r.beginsRound(bit): // that round has not been recorded yet
		past.BeforeLast = r.rounds[1]
	default:
		past.BeforeLast = r.rounds[2]
	}
	return past
}

// Knows reports whether any block of an object has been added recently, even if it has been cached since.
func (h *History) Knows(id chunk.ObjectID, now int64) bool {
	if h == nil {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.isCurrent(h.find(id, 0), now)
}

// Add records the download of a block that was refused, or the last read of a block that was evicted.
func (h *History) Add(id chunk.ObjectID, block uint32, at int64) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.ensure(id, 0, at) // for Knows
	r := h.ensure(id, block, at)
	bit := bitOf(block)
	if r.beginsRound(bit) {
		r.rounds = [3]int64{at, r.rounds[0], r.rounds[1]}
		r.current = 0
		r.repeats = 0
	}
	if r.current&bit != 0 {
		r.repeats++
		return
	}
	r.twice |= r.once & bit
	r.once |= bit
	r.current |= bit
}

// Forget removes the past of a block that is now cached.
func (h *History) Forget(id chunk.ObjectID, block uint32) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if r := h.find(id, block); r != nil {
		r.once &^= bitOf(block)
		r.twice &^= bitOf(block)
		r.current &^= bitOf(block)
	}
}
