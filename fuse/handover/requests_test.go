package handover

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"testing"

	"golang.org/x/sys/unix"
)

func requestsOf(t *testing.T, a *Area, writable bool) *Requests {
	t.Helper()
	r, err := a.Requests(writable)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Close)
	return r
}

// Each server inherits exactly the requests that have not been freed, with their history.
func TestRequestsSurviveServers(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	rnd := rand.New(rand.NewPCG(seed, 0))
	const largest = MaxRequestBytes + MaxWriteBytes
	sizes := []int{40, smallSlotBytes - slotHeaderBytes + 1, 4096, MaxRequestBytes + 1, largest}
	a := newArea(t, "")
	want := make(map[uint32][]byte) // by History.Attempts
	var id uint32
	for range 10 {
		r := requestsOf(t, reopen(t, a), true)
		held := r.Inherit()
		if len(held) != len(want) {
			t.Fatalf("inherited %d requests, want %d", len(held), len(want))
		}
		for _, s := range held {
			if !bytes.Equal(s.Bytes, want[s.History().Attempts]) {
				t.Fatalf("request %d has changed", s.History().Attempts)
			}
		}
		for range 30 {
			if len(held) > 0 && rnd.IntN(2) == 0 {
				i := rnd.IntN(len(held))
				delete(want, held[i].History().Attempts)
				held[i].Free()
				held = append(held[:i], held[i+1:]...)
				continue
			}
			id++
			request := bytes.Repeat([]byte{byte(id)}, sizes[rnd.IntN(len(sizes))]-rnd.IntN(2))
			binary.NativeEndian.PutUint32(request, uint32(len(request)))
			var s Slot
			if rnd.IntN(8) == 0 {
				s = r.Buffer(largest)
				copy(s.Bytes, request)
			} else {
				s = r.Store(request)
			}
			s.History().Attempts += id
			want[id] = request
			held = append(held, s)
		}
	}
}

// MaxSlots requests of either size fit, and the large ones give back their memory.
func TestFreeSlotsHoldLittleMemory(t *testing.T) {
	a := newArea(t, "")
	r := requestsOf(t, a, true)
	for _, size := range []int{40, 1000, 1000} {
		held := []Slot{r.Buffer(MaxWriteBytes), r.Store(make([]byte, MaxWriteBytes))}
		for len(held) < MaxSlots {
			held = append(held, r.Store(make([]byte, size)))
		}
		for _, s := range held {
			s.Free()
		}
	}
	wantAllocatedAtMost(t, a, int64(maxPageBytes+largeOffset+maxWarmSlots*unix.Getpagesize()))
}

// SlotBytes covers a request whatever its slot has held before.
func TestSlotBytesCoversReusedSlots(t *testing.T) {
	for size := smallSlotBytes; size <= 2*MaxRequestBytes; size *= 2 {
		const held = 64
		a := newArea(t, "")
		r := requestsOf(t, a, true)
		for range held {
			r.Store(make([]byte, MaxRequestBytes)).Free()
			r.Store(make([]byte, size))
		}
		wantAllocatedAtMost(t, a, maxPageBytes+SlotBytes(MaxRequestBytes)+held*SlotBytes(size))
	}
}

func wantAllocatedAtMost(t *testing.T, a *Area, limit int64) {
	t.Helper()
	var st unix.Stat_t
	err := unix.Fstat(int(a.file.Fd()), &st)
	if err != nil || st.Blocks*512 > limit {
		t.Errorf("%d bytes are allocated, want at most %d: %v", st.Blocks*512, limit, err)
	}
}

// The offsets that reach mmap and madvise suit every page size.
func TestOffsetsArePageAligned(t *testing.T) {
	a := newArea(t, "")
	_, spill := a.Spill()
	offsets := []int{int(spill), slotsOffset}
	for _, writable := range []bool{false, true} {
		r := requestsOf(t, a, writable)
		offsets = append(offsets, r.largeAt(0), r.largeAt(1))
	}
	for _, page := range []int{4 << 10, 16 << 10, 64 << 10} {
		for _, offset := range offsets {
			if offset%page != 0 {
				t.Errorf("offset %d is not a multiple of %d", offset, page)
			}
		}
	}
}
