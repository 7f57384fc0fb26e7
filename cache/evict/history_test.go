package evict

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
	"unsafe"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func newRand(t *testing.T) *rand.Rand {
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

func randomID(rng *rand.Rand) (id chunk.ObjectID) {
	binary.LittleEndian.PutUint64(id[:], rng.Uint64())
	binary.LittleEndian.PutUint64(id[8:], rng.Uint64())
	return id
}

// The oracle keeps every download of every block. The History may report an earlier time of the same epoch, which
// evicts less.
func TestHistoryOfShuffledEpochs(t *testing.T) {
	const blocks = 200
	rng := newRand(t)
	h, id := NewHistory(1<<20, 0), randomID(rng)
	downloads := make(map[int][]int64)
	cached := make(map[int]bool)
	for epoch := range 8 {
		for i, block := range rng.Perm(blocks) {
			earlier := downloads[block]
			var earliest, latest int64
			if len(earlier) >= 2 {
				earliest, latest = int64(1+(epoch-2)*blocks), earlier[len(earlier)-2]
			}
			past := h.Recall(id, uint32(block), 0)
			if past.Known != (len(earlier) > 0) || past.BeforeLast < earliest || past.BeforeLast > latest {
				t.Fatalf("block %d was downloaded at %v, and has the past %+v", block, earlier, past)
			}
			cached[block] = cached[block] || rng.IntN(10) == 0
			if cached[block] {
				h.Forget(id, uint32(block))
				delete(downloads, block)
				continue
			}
			now := int64(1 + epoch*blocks + i)
			h.Add(id, uint32(block), now)
			downloads[block] = append(earlier, now)
		}
	}
}

// A table that is full of old records keeps new ones up to half of its size.
func TestHistoryCoverage(t *testing.T) {
	const records = 50_000
	if size := unsafe.Sizeof(record{}); size != RecordBytes {
		t.Fatalf("a record has %d bytes", size)
	}
	rng := newRand(t)
	h := NewHistory(records*RecordBytes, 0)
	ids := make([]chunk.ObjectID, 4*records)
	for i := range ids {
		ids[i] = randomID(rng)
		h.Add(ids[i], 0, int64(1+i))
	}
	lost := 0
	for _, id := range ids[len(ids)-records/2:] {
		if !h.Knows(id, 0) {
			lost++
		}
	}
	if lost > records/2/300 || h.Knows(ids[0], 0) {
		t.Errorf("%d of the newest records are lost; the oldest is known: %t", lost, h.Knows(ids[0], 0))
	}
}

// A reader of random records downloads some of a chunk's blocks in each epoch, and a few of those again if memory has
// dropped them. Its own cached files are safe as long as BeforeLast precedes the previous epoch.
func TestRepeatsWithinAnEpochAreNoEpochs(t *testing.T) {
	const (
		chunks    = 2000
		epochs    = 8
		epochTime = 100
	)
	rng := newRand(t)
	h := NewHistory(1<<20, 0)
	var selfEvicting, starved int
	for range chunks {
		id := randomID(rng)
		var past Past
		evictsOwn := false
		for epoch := range int64(epochs) {
			blocks := rng.Perm(recordBlocks)[:16+rng.IntN(12)]
			for range 3 {
				first := rng.IntN(len(blocks) - 4)
				blocks = slices.Insert(blocks, first+4, blocks[first])
			}
			for i, block := range blocks {
				past = h.Recall(id, uint32(block), 0)
				evictsOwn = evictsOwn || past.BeforeLast > max(0, epoch-1)*epochTime
				h.Add(id, uint32(block), 1+epoch*epochTime+int64(i))
			}
		}
		if evictsOwn {
			selfEvicting++
		}
		if past.BeforeLast == 0 {
			starved++
		}
	}
	t.Logf("of %d chunks, %d could evict their job's data, and %d cannot evict any", chunks, selfEvicting, starved)
	if selfEvicting > chunks/10 || starved > chunks/20 {
		t.Error("want at most 10% and 5%")
	}
}

// A query of some columns follows a scan of the whole file.
func TestRepeatsOfAPartOfAChunkCount(t *testing.T) {
	rng := newRand(t)
	h := NewHistory(1<<20, 0)
	for count := 1; count <= recordBlocks; count++ {
		id := randomID(rng)
		for block := range uint32(recordBlocks) {
			h.Add(id, block, 1)
		}
		part := rng.Perm(recordBlocks)[:count]
		for i, block := range slices.Repeat(part, 2) {
			h.Add(id, uint32(block), int64(2+i))
		}
		for _, block := range part {
			if h.Recall(id, uint32(block), 0).BeforeLast == 0 {
				t.Fatalf("the third query of the blocks %v may evict nothing for block %d", part, block)
			}
			h.Forget(id, uint32(block))
		}
	}
}

func TestHistoryForgetsAfterFourProtections(t *testing.T) {
	const hour = int64(time.Hour)
	h, id := NewHistory(1<<20, time.Hour), randomID(newRand(t))
	h.Add(id, 40, hour)
	h.Add(id, 40, 2*hour)
	for now, want := range map[int64]Past{6 * hour: {Known: true, BeforeLast: hour, Last: 2 * hour}, 6*hour + 1: {}} {
		if got := h.Recall(id, 40, now); got != want || h.Knows(id, now) != want.Known {
			t.Errorf("at %v: the past is %+v, want %+v; known: %t", time.Duration(now), got, want, h.Knows(id, now))
		}
	}
	h.Add(id, 40, 7*hour)
	if got := h.Recall(id, 40, 7*hour); got != (Past{Known: true, Last: 7 * hour}) {
		t.Errorf("the past is %+v, want that of a single download", got)
	}
}
