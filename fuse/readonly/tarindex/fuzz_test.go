package tarindex

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"
)

// referenceMembers lists a tar's regular files using archive/tar.
func referenceMembers(b []byte) map[string][]byte {
	out := map[string][]byte{}
	r := tar.NewReader(bytes.NewReader(b))
	for {
		h, err := r.Next()
		if err != nil && !errors.Is(err, tar.ErrInsecurePath) {
			return out
		}
		path, reason := clean(h.Name)
		if reason != "" || h.Typeflag != tar.TypeReg || path == "" {
			continue
		}
		data, err := io.ReadAll(r)
		if err != nil {
			return out
		}
		out[path] = data
	}
}

func FuzzScan(f *testing.F) {
	f.Add(makeTar(f, tar.Header{Name: "a", Size: 3}, tar.Header{Name: "b/c", Size: 600, Format: tar.FormatPAX, ModTime: time.Unix(1, 5)}))
	f.Add(makeTar(f, tar.Header{Name: strings.Repeat("l", 200), Size: 3, Format: tar.FormatGNU}, tar.Header{Name: "h", Typeflag: tar.TypeLink, Linkname: "x"}))
	f.Add([]byte("\x1f\x8b"))
	f.Fuzz(func(t *testing.T, b []byte) {
		x := scan(t, b)
		want := referenceMembers(b)
		for path, e := range x.All() {
			if e.Dir {
				continue
			}
			if e.Off < 0 || e.Size < 0 || e.Off+e.Size > int64(len(b)) {
				t.Fatalf("%q lies at %d+%d of %d", path, e.Off, e.Size, len(b))
			}
			if strings.Contains("/"+path+"/", "/../") || path[0] == '/' {
				t.Fatalf("%q escapes the root", path)
			}
			if data, ok := want[path]; ok && len(want) == x.Files() && !bytes.Equal(data, b[e.Off:e.Off+e.Size]) {
				t.Fatalf("%q: %q, archive/tar says %q", path, b[e.Off:e.Off+e.Size], data)
			}
		}
	})
}

func BenchmarkScan(b *testing.B) {
	var hs []tar.Header
	for i := range 30000 {
		hs = append(hs, tar.Header{Name: fmt.Sprintf("%08d.%s", i/3, []string{"jpg", "cls", "json"}[i%3]), Size: 100, ModTime: time.Unix(1700000000, 0)})
	}
	data := makeTar(b, hs...)
	b.ReportAllocs()
	for b.Loop() {
		scan(b, data)
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*len(hs)), "ns/member")
}
