package prefetch

import (
	"compress/gzip"
	"encoding/json"
	"os"
	"testing"
	"testing/synctest"
)

// A Trace holds the FUSE READ requests that a real loader caused on one descriptor of a cold file.
// The traces were recorded on Linux 7.3 in auto mode, from the workloads in e2e/frameworks and
// variants with other shapes. They include kernel readahead, so a change to KernelReadahead needs
// new ones: log the arguments of Reader.Read.
type Trace struct {
	Name         string
	Size, Needed int64
	Head, Tail   []byte     // the file's metadata
	Reads        [][2]int64 // offset and length
}

func LoadTraces(t *testing.T) (traces map[string]Trace) {
	f, err := os.Open("testdata/traces.json.gz")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err == nil {
		err = json.NewDecoder(z).Decode(&traces)
	}
	if err != nil {
		t.Fatal(err)
	}
	return traces
}

func TestTraces(t *testing.T) {
	traces := LoadTraces(t)
	for name, want := range map[string]struct {
		received float64 // relative to the bytes that the loader needed
		misses   int     // reads of blocks that this node had not prefetched, which cost a round trip to a peer
	}{
		"from_pretrained":             {1.1, 6},
		"tensor parallel, 1 of 4":     {1.45, 45},
		"pipeline, 2 of 4":            {1.3, 50}, // a rule for whole tensors reached 32, but saved under 3% of the time
		"checkpoint, first quarter":   {1.15, 20},
		"checkpoint, every 4th layer": {1.2, 45},
		"checkpoint, whole":           {1.01, 130},
		"parquet, 0.7 MB chunks":      {1.3, 8},
		"parquet, 2 MB chunks":        {1.15, 10},
		"parquet, 5.6 MB chunks":      {1.1, 10},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr := traces[name]
				f := (&fakeFile{size: tr.Size, head: tr.Head, tail: tr.Tail}).open(t, Auto, tr.Name)
				for _, r := range tr.Reads {
					before := len(f.fetched)
					f.Prefetch(r[0], r[1])
					if len(f.fetched) > before {
						f.misses++
					}
					f.reader.Read(r[0], r[1])
					synctest.Wait()
				}
				received := float64(int64(len(f.fetched))*block) / float64(tr.Needed)
				if len(tr.Reads) == 0 || received > want.received || f.misses > want.misses {
					t.Errorf("received %.2f with %d misses in %d reads, want at most %+v", received, f.misses, len(tr.Reads), want)
				}
			})
		})
	}
}
