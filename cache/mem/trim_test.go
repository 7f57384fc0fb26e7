package mem

import (
	"math/rand/v2"
	"testing"
)

// Trim releases exactly the buffers that nobody has held since the previous call. Released memory reads as zeros.
func TestTrim(t *testing.T) {
	seed := rand.Uint64()
	r := rand.New(rand.NewPCG(seed, 0))
	a, err := New(64<<10, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	var held [][]byte
	for range 100 {
		used := make(map[*byte]bool)
		for _, b := range held {
			used[&b[0]] = true
		}
		for range r.IntN(a.Buffers() - len(held) + 1) {
			b := a.TryGet()
			b[0] = 1
			used[&b[0]] = true
			held = append(held, b)
		}
		for range r.IntN(len(held) + 1) {
			a.Put(held[0])
			held = held[1:]
		}
		a.Trim()
		for i := range uint32(a.Buffers()) {
			if b := a.buf(i); used[&b[0]] != (b[0] == 1) {
				t.Fatalf("seed %d: buffer %d starts with %d", seed, i, b[0])
			}
		}
	}
}

// A huge page makes the neighbors of a used buffer resident too.
func TestTrimReleasesNeighbors(t *testing.T) {
	a, err := New(64<<10, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	used := a.TryGet()
	neighbor := a.buf(1)
	neighbor[0] = 1
	a.Put(used)
	a.Trim()
	a.Trim()
	if neighbor[0] != 0 {
		t.Error("a buffer that was never allocated is still resident")
	}
}

// The same holds for the buffers that Shrink has removed, whose memory others now count on.
func TestTrimReleasesRemovedBuffers(t *testing.T) {
	a, err := NewGrowable(64<<10, 1<<20, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	a.Grow(8)
	a.Shrink(8)
	for range a.Buffers() {
		a.TryGet()
	}
	for i := range uint32(a.Buffers() + 8) {
		a.buf(i)[0] = 1
	}
	a.Trim()
	for i := range uint32(a.Buffers() + 8) {
		if resident, used := a.buf(i)[0] == 1, a.refs[i] > 0; resident != used {
			t.Errorf("buffer %d: resident is %t, but in use is %t", i, resident, used)
		}
	}
}
