package prefetch

import (
	"math/rand/v2"
	"regexp"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func sequence(from, n, step, count int64) (reads [][2]int64) {
	for i := range count {
		reads = append(reads, [2]int64{from + i*step, n})
	}
	return reads
}

func TestStreams(t *testing.T) {
	const size = 4 << 10 * mib
	r := rand.New(rand.NewPCG(1, 2))
	var random, sections [][2]int64
	for range 2000 {
		random = append(random, [2]int64{r.Int64N(size), 128 * kib})
	}
	for i := range 8 * int64(100) {
		sections = append(sections, [2]int64{i%8*size/8 + i/8*mib, mib})
	}
	reordered := sequence(0, 128*kib, 128*kib, 800)
	for i := 4; i < len(reordered); i += 2 { // kernel readahead requests arrive out of order
		reordered[i], reordered[i+1] = reordered[i+1], reordered[i]
	}
	for name, c := range map[string]struct {
		reads   [][2]int64
		streams int
	}{
		"one read":               {sequence(0, 128*kib, 0, 1), 0},
		"sequential":             {sequence(0, mib, mib, 100), 1},
		"10 KiB steps":           {sequence(512, 10*kib, 10*kib, 10000), 1},
		"small skips":            {sequence(0, 100*kib, 120*kib, 1000), 1},
		"reordered":              {reordered, 1},
		"sections":               {sections, 8},
		"backwards":              {sequence(size-mib, 128*kib, -128*kib, 1000), 0},
		"far strides":            {sequence(0, 128*kib, 16*mib, 200), 0},
		"random":                 {random, 0},
		"same block":             {sequence(0, 4*kib, 0, 1000), 0},
		"random then sequential": {append(random[:100:100], sequence(size/2, 128*kib, 128*kib, 9)...), 1},
	} {
		d, streams := detector{size: size}, map[int64]bool{}
		for _, read := range c.reads {
			if s := d.read(read[0], read[1]); s != nil && s.run >= streamBytes {
				streams[s.start] = true
			}
		}
		if len(streams) != c.streams {
			t.Errorf("%s: %d streams, want %d", name, len(streams), c.streams)
		}
	}
}

func TestStreamOfCompleteFileHasNoLookahead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := (&fakeFile{size: 256 * mib, complete: true}).open(t, Auto, "shard")
		f.read(0, 32*mib)
		if len(f.fetched) != len(f.needed) {
			t.Errorf("requested %d blocks ahead", len(f.fetched)-len(f.needed))
		}
		f.complete = false // a block was damaged or evicted
		f.read(32*mib, block)
		if len(f.fetched) == len(f.needed) {
			t.Error("the lookahead did not resume")
		}
	})
}

// The lookahead ends with a request, and never exceeds its limit.
func TestReach(t *testing.T) {
	seed := rand.Uint64()
	r := rand.New(rand.NewPCG(seed, 0))
	for range 10_000 {
		s := stream{next: r.Int64N(1 << 40)}
		c := chunk.Conditions{RequestBytes: mib << r.IntN(4)}
		distance := r.Int64N(mib << r.IntN(12))
		limit := r.Int64N(mib << r.IntN(12))
		end := s.reach(distance, limit, c)
		n := end - s.next
		aligned := end%c.RequestBytes == 0 || limit < 2*c.RequestBytes
		if !aligned || n > min(limit, distance+c.RequestBytes) || n < max(0, min(distance, limit-c.RequestBytes)) {
			t.Fatalf("seed %d: %d bytes after %d for a distance of %d, limit %d", seed, n, s.next, distance, limit)
		}
	}
}

func TestBroadcastOpensTheWindow(t *testing.T) {
	for relayed, wantMiB := range map[int64]int64{0: 20, mib: 264} {
		synctest.Test(t, func(t *testing.T) {
			f := (&fakeFile{size: 1 << 30, relayed: relayed}).open(t, Auto, "x")
			f.read(0, 16*mib)
			if got := int64(len(f.fetched)) * block / mib; got < wantMiB-2 || got > wantMiB {
				t.Errorf("%d bytes relayed: fetched %d MiB, want %d", relayed, got, wantMiB)
			}
		})
	}
}

// A file starts with the pace of the preceding files of its series, until one is read in part.
func TestWindowContinuesAcrossFiles(t *testing.T) {
	g := &Group{Bytes: 1 << 30}
	defer g.Close()
	for i, step := range []struct {
		name             string
		readMiB, wantMiB int64
	}{{"a/1.dat", 64, 64}, {"b/1.dat", 1, 1}, {"a/1.idx", 1, 1}, {"a/x.dat", 1, 64}, {"a/3.dat", 1, 1}} {
		f := &fakeFile{size: 64 * mib, fetched: map[int64]bool{}}
		r := g.Open(step.name, f.size, f)
		for off := int64(0); off < step.readMiB*mib; off += mib {
			f.Prefetch(off, mib)
			r.Read(off, mib)
		}
		r.Close()
		if got := int64(len(f.fetched)) * block / mib; got != step.wantMiB {
			t.Errorf("file %d: fetched %d MiB, want %d", i, got, step.wantMiB)
		}
	}
}

func TestLoadsModel(t *testing.T) {
	g := &Group{Bytes: 1 << 30}
	defer g.Close()
	g.Open("a/config.json", 100, &fakeFile{}).Close()
	for name, want := range map[string]bool{"a/model.safetensors": true, "a/x.tar": false, "b/model.safetensors": false} {
		for _, mode := range []Mode{Auto, Partial} {
			g.SetMode(mode)
			if got := g.Open(name, 1<<30, &fakeFile{owned: true}).LoadsModel(); got != (want && mode == Auto) {
				t.Errorf("%s in %s mode: %v", name, ModeNames[mode], got)
			}
		}
	}
}

func TestNonOwnerLoadsModelAfterOneWholeShard(t *testing.T) {
	g := &Group{Bytes: 1 << 30}
	defer g.Close()
	g.Open("config.json", 100, &fakeFile{}).Close()
	for i, name := range names("m-%d-of-9.gguf", 1, 2) {
		r := g.Open(name, 4*mib, &fakeFile{fetched: map[int64]bool{}})
		if got := r.LoadsModel(); got != (i == 1) {
			t.Errorf("%s: %v", name, got)
		}
		r.Read(0, 4*mib)
		r.Close()
	}
}

func TestFileOfAnotherRankIsNotLoadedInFull(t *testing.T) {
	for _, unshared := range []bool{false, true} {
		g := &Group{Bytes: 1 << 30}
		defer g.Close()
		g.Open("config.json", 100, &fakeFile{}).Close()
		for _, name := range []string{"__2_0.distcp", "__2_1.distcp"} {
			r := g.Open(name, 4*mib, &fakeFile{fetched: map[int64]bool{}, unshared: unshared})
			r.Read(0, 4*mib)
			r.Close()
		}
		if g.Open("__1_1.distcp", 4*mib, &fakeFile{unshared: unshared}).LoadsModel() {
			t.Errorf("unshared=%v: it is fetched whole because the rank has read its own files", unshared)
		}
	}
}

func TestThirdShardIsLoadedInFull(t *testing.T) {
	g := &Group{Bytes: 1 << 30}
	defer g.Close()
	for i, name := range names("m-%d-of-9.gguf", 1, 2, 3) {
		r := g.Open(name, 4*mib, &fakeFile{fetched: map[int64]bool{}})
		if got := r.LoadsModel(); got != (i == 2) {
			t.Errorf("%s: %v", name, got)
		}
		r.Read(0, 4*mib)
		r.Close()
	}
}

func TestFollowingShards(t *testing.T) {
	for name, want := range map[string][]string{
		"d/model-00008-of-00010.safetensors": names("d/model-%05d-of-00010.safetensors", 9, 10),
		"pytorch_model-1-of-9.bin":           names("pytorch_model-%d-of-9.bin", 2, 3, 4),
		"train-00001-of-00010.parquet":       nil,
		"model.safetensors":                  nil,
	} {
		if got := FollowingShards(name, 3); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestCheckpointNamesMatchTheirPattern(t *testing.T) {
	pattern := regexp.MustCompile(
		`(?i)(^|[^a-z])(step|epoch|iter|iteration|ckpt|checkpoint|snapshot|model|weight)s?[-_=.]?[0-9]`)
	parts := append([]string{"s", "S", "x", "-", "_", "=", ".", "/", "7", "42", "Step", "é"}, checkpointWords...)
	seed := rand.Uint64()
	r := rand.New(rand.NewPCG(seed, 0))
	for range 20_000 {
		name := ""
		for range r.IntN(7) {
			name += parts[r.IntN(len(parts))]
		}
		if got := namesCheckpoint(name); got != pattern.MatchString(name) {
			t.Fatalf("seed %d: namesCheckpoint(%q) = %v", seed, name, got)
		}
	}
}
