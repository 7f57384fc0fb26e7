package prefetch

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
)

func TestNonOwnerLoadsSmallModelInOneFile(t *testing.T) {
	g := &Group{Bytes: 1 << 30}
	defer g.Close()
	g.Open("step-7/config.json", 100, &fakeFile{}).Close()
	for _, c := range []struct {
		name string
		size int64
		want bool
	}{
		{"step-7/model.safetensors", 1 << 30, true},
		{"step-7/model.safetensors", 1<<30 + 1, false},
		{"step-8/model.safetensors", 64 * mib, false},
		{"step-7/pytorch_model.bin", 64 * mib, true},
		{"step-7/diffusion_pytorch_model.fp16.safetensors", 64 * mib, true},
		{"step-7/model-00001-of-00001.safetensors", 64 * mib, true},
		{"step-7/model-00001-of-00002.safetensors", 64 * mib, false},
		{"step-7/shard-00003-model-00001-of-00001.safetensors", 64 * mib, false},
		{"step-7/optimizer.pt", 64 * mib, false},
		{"step-7/consolidated.00.pth", 64 * mib, false},
	} {
		if got := g.Open(c.name, c.size, &fakeFile{}).LoadsModel(); got != c.want {
			t.Errorf("%s of %d bytes: %v", c.name, c.size, got)
		}
		if g.Open(c.name, c.size, &fakeFile{unshared: true}).LoadsModel() {
			t.Errorf("%s is fetched whole although it is unshared", c.name)
		}
	}
}

func TestConfigLoadsNoModelThatTheCacheCannotKeep(t *testing.T) {
	g := &Group{Bytes: 1 << 30, Capacity: func() int64 { return 63 * mib }}
	defer g.Close()
	g.Open("config.json", 100, &fakeFile{}).Close()
	for _, owned := range []bool{false, true} {
		if g.Open("model.safetensors", 64*mib, &fakeFile{owned: owned}).LoadsModel() {
			t.Errorf("owned %v: the model is fetched whole", owned)
		}
	}
}

// One slice takes a request for each chunk after its start. However many slices a rank reads, whole chunks add at most
// one chunk to the usual waste of a quarter.
func TestSlicesOfACheckpoint(t *testing.T) {
	seed := rand.Uint64()
	r := rand.New(rand.NewPCG(seed, 0))
	for range 20 {
		synctest.Test(t, func(t *testing.T) {
			f := (&fakeFile{size: 1 << 40}).open(t, Auto, "model.pt")
			length := (8 + r.Int64N(1<<r.IntN(10))) * block
			start := r.Int64N(8) * 2 * length
			f.read(start, length)
			limit := headerLimit/block + 3 + length*5/4/stepBytes
			if requests := int64(f.misses + f.prefetches); requests > limit {
				t.Errorf("seed %d: %d requests for %d bytes, want at most %d", seed, requests, length, limit)
			}
			for tensor := range int64(10) {
				f.read(start+(tensor+1)*8*length, length)
			}
			if limit := len(f.needed)*5/4 + 11 + stepBytes/blockBytes; len(f.fetched) > limit {
				t.Errorf("seed %d: fetched %d blocks for %d", seed, len(f.fetched), len(f.needed))
			}
		})
	}
}
