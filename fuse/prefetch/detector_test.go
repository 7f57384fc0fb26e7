package prefetch

import (
	"math/rand/v2"
	"testing"
	"time"
)

const (
	kib = int64(1) << 10
	mib = int64(1) << 20
)

// total returns the bytes requested, each counted once.
func total(d *detector, limit int64, reads [][2]int64) (requested int64) {
	var have []span
	for _, r := range reads {
		got := d.read(r[0], r[1], limit)
		if got.n == 0 {
			continue
		}
		for _, h := range have { // a stream's ranges only extend forward
			if got.off < h.off+h.n && got.off >= h.off {
				cut := min(got.n, h.off+h.n-got.off)
				got.off, got.n = got.off+cut, got.n-cut
			}
		}
		requested += got.n
		have = append(have, got)
	}
	return requested
}

func sequence(from, n, step, count int64) (reads [][2]int64) {
	for i := range count {
		reads = append(reads, [2]int64{from + i*step, n})
	}
	return reads
}

func TestPatterns(t *testing.T) {
	const size, limit = int64(4) << 30, 64 << 20
	random := func() (reads [][2]int64) {
		r := rand.New(rand.NewPCG(1, 2))
		for range 2000 {
			reads = append(reads, [2]int64{r.Int64N(size), 128 * kib})
		}
		return reads
	}
	shuffled := sequence(0, 128*kib, 128*kib, 800)
	for i := 0; i+3 < len(shuffled); i += 4 { // kernel readahead requests arrive out of order
		shuffled[i], shuffled[i+2] = shuffled[i+2], shuffled[i]
		shuffled[i+1], shuffled[i+3] = shuffled[i+3], shuffled[i+1]
	}
	var two [][2]int64
	for i := range int64(100) {
		two = append(two, [2]int64{i * mib, mib}, [2]int64{size/2 + i*mib, mib})
	}
	tests := map[string]struct {
		reads    [][2]int64
		min, max int64
	}{
		"one read":           {sequence(0, 128*kib, 0, 1), 0, 0},
		"one large read":     {sequence(0, mib, 0, 1), 56 * mib, 64 * mib},
		"one read elsewhere": {sequence(mib, mib, 0, 1), 0, 0},
		"sequential":         {sequence(0, mib, mib, 100), 155 * mib, 164 * mib},
		"10 KiB steps":       {sequence(512, 10*kib, 10*kib, 10000), 97*mib + 55*mib, 98*mib + 64*mib},
		"small skips":        {sequence(0, 100*kib, 120*kib, 1000), 110 * mib, 200 * mib},
		"readahead shuffled": {shuffled, 150 * mib, 170 * mib},
		"two streams":        {two, 2 * 155 * mib, 2 * 168 * mib},
		"backwards":          {sequence(size-mib, 128*kib, -128*kib, 1000), 0, 2 * mib},
		"far strides":        {sequence(0, 128*kib, 16*mib, 200), 0, 0},
		"random":             {random(), 0, 3 * mib},
		"same block":         {sequence(0, 4*kib, 0, 1000), 0, 2 * mib},
	}
	for name, c := range tests {
		t.Run(name, func(t *testing.T) {
			d := newDetector("x", size)
			if got := total(&d, limit, c.reads); got < c.min || got > c.max {
				t.Errorf("requested %.1f MiB, want %.1f to %.1f", float64(got)/float64(mib), float64(c.min)/float64(mib), float64(c.max)/float64(mib))
			}
		})
	}
}

// A random reader is reclassified as sequential after 1 MiB of consecutive reads.
func TestSwitch(t *testing.T) {
	d := newDetector("x", 1<<41)
	r := rand.New(rand.NewPCG(3, 4))
	for range 100 {
		d.read(r.Int64N(1<<40), 4*kib, 64*mib)
	}
	for off := int64(0); off < 8*mib; off += 128 * kib {
		got := d.read(7<<30+off, 128*kib, 64*mib)
		if requested := got.n > 0; requested && off < mib-128*kib {
			t.Errorf("after %d KiB in a row requested %+v", off/kib, got)
		} else if read := off + 128*kib; read == mib && (got.off != 7<<30+read || got.n < 2*mib) {
			t.Errorf("after a MiB in a row requested %+v", got)
		}
	}
}

// Large windows advance in whole chunks.
func TestWholeChunks(t *testing.T) {
	const size, limit, chunk = 1000*mib + 5, 64 * mib, 8 * mib
	d := newDetector("x", size)
	end, asks := int64(0), 0
	for off := int64(0); off < size; off += mib {
		got := d.read(off, mib, limit)
		if got.n == 0 || got.off+got.n == end {
			continue
		}
		if got.off < 16*mib {
			end = got.off + got.n
			continue
		}
		if end%chunk != 0 || got.off > end {
			t.Fatalf("prefetch starts at %d, but the previous range ended at %d", got.off, end)
		}
		end = got.off + got.n
		asks++
	}
	if end != size || asks > int(size/chunk) {
		t.Errorf("prefetched up to %d in %d steps, want %d in at most %d", end, asks, size, size/chunk)
	}
}

// The window stays at least as large as the bytes already read.
func TestGrows(t *testing.T) {
	d := newDetector("x", 1<<40)
	ahead := int64(0)
	for read := mib; read <= 64*mib; read += mib {
		if got := d.read(read-mib, mib, 64*mib); got.n > 0 {
			ahead = got.off + got.n
		}
		if lead := ahead - read; read > mib && lead < min(read, 56*mib) {
			t.Errorf("%d MiB ahead after %d", lead/mib, read/mib)
		}
	}
}

// The window saturates a simulated 500 Mbit/s link with a 30 ms round trip.
func TestFillsLink(t *testing.T) {
	const (
		size      = int64(1) << 30
		chunk     = int64(8) << 20
		rate      = 500e6 / 8 // bytes a second
		roundTrip = 30 * time.Millisecond
		tick      = time.Millisecond
		read      = int64(1) << 20
	)
	var (
		d       = newDetector("x", size)
		ready   = make(map[int64]time.Duration) // chunk → when its request reaches the link
		done    = make(map[int64]int64)         // chunk → bytes received
		order   []int64
		off     int64
		elapsed time.Duration
	)
	request := func(from, n int64) {
		for c := from / chunk; c*chunk < from+n; c++ {
			if _, ok := ready[c]; !ok {
				ready[c] = elapsed + roundTrip
				order = append(order, c)
			}
		}
	}
	for ; off < size && elapsed < time.Minute; elapsed += tick {
		budget := int64(rate * tick.Seconds())
		for _, c := range order { // the link serves requests in order
			if ready[c] <= elapsed && budget > 0 {
				n := min(budget, chunk-done[c])
				done[c] += n
				budget -= n
			}
		}
		for off < size {
			request(off, read)
			if c := off / chunk; done[c] < off%chunk+read {
				break
			}
			off += read
			if r := d.read(off-read, read, 64<<20); r.n > 0 {
				request(r.off, r.n)
			}
		}
	}
	ideal := time.Duration(float64(size)/rate*float64(time.Second)) + roundTrip
	if share := float64(ideal) / float64(elapsed); share < 0.97 {
		t.Errorf("took %v, link minimum is %v, ratio %.3f", elapsed, ideal, share)
	}
}

func FuzzDetector(f *testing.F) {
	f.Add(uint64(1), int64(1<<30), int64(64<<20), "x.tar", []byte("PAR1"))
	f.Add(uint64(2), int64(1<<20), int64(1), "x.parquet", []byte("\x08\x00\x00\x00PAR1"))
	f.Fuzz(func(t *testing.T, seed uint64, size, limit int64, name string, data []byte) {
		r := rand.New(rand.NewPCG(seed, seed))
		size = min(max(1, size), 1<<46)
		d := newDetector(name, size)
		check := func(got span) {
			if got.n != 0 && (got.n < 0 || got.n > limit || got.off < 0 || got.off+got.n > size) {
				t.Fatalf("seed %d: requested %+v of %d bytes, limit %d", seed, got, size, limit)
			}
		}
		for range 200 {
			off, n := r.Int64N(size), 1+r.Int64N(1<<20)
			if r.IntN(4) == 0 {
				off = 0
			}
			check(d.read(off, n, limit))
			check(d.inspect(off, data, limit))
			check(d.inspect(max(0, size-int64(len(data))), data, limit))
		}
	})
}
