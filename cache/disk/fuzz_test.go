package disk

import (
	"bytes"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func FuzzHeader(f *testing.F) {
	c := newContent("key", 5*chunk.MinBlockBytes)
	good := appendHeader(nil, c.obj, small, newLayout(c.obj, small), stamp{run: runID{1}, inode: 7, complete: true})
	f.Add(good)
	f.Add(good[:identityOffset])
	f.Add([]byte(sidecarMagic))
	f.Fuzz(func(t *testing.T, b []byte) {
		obj, l, s, err := parseHeader(b, small)
		if err != nil {
			return
		}
		again := appendHeader(nil, obj, small, l, s)
		if int64(len(again)) != l.bits {
			t.Fatalf("header of %d bytes, bits at %d", len(again), l.bits)
		}
		if !bytes.Equal(again[:fixedBytes], b[:fixedBytes]) {
			t.Fatal("does not round-trip")
		}
	})
}

func FuzzSmallFiles(f *testing.F) {
	f.Add(formatClean(usage{total: Amount{4, 3}, copies: Amount{2, 1}}), layoutText(small), "00ff.data")
	f.Add("clean 1\nend", "shardwell cache, layout 1, chunk 0, block 0", "x.meta.tmp")
	f.Fuzz(func(t *testing.T, mark, layout, name string) {
		if used, ok := parseClean(mark); ok {
			if again, ok := parseClean(formatClean(used)); !ok || again != used {
				t.Fatal("the clean-shutdown file does not round-trip")
			}
		}
		if g, err := parseLayout(layout); err == nil && g.Validate() != nil {
			t.Fatal("accepted an invalid layout")
		}
		if id, kind, ok := parseName(name); ok && id.String()+kind != name {
			t.Fatal("a name that does not round-trip")
		}
	})
}
