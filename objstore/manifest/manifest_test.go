package manifest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/base/varint"
	"github.com/shardwell/shardwell/objstore"
)

func entry(key string) objstore.Info {
	// The long ETag spreads a few hundred entries over several blocks.
	return objstore.Info{Key: key, Size: int64(len(key)), ETag: key + strings.Repeat("v", 490),
		ModTime: time.Unix(1700000000, 5).UTC()}
}

func entriesOf(keys ...string) Entries {
	return func(yield func(objstore.Info, error) bool) {
		for _, key := range keys {
			if !yield(entry(key), nil) {
				return
			}
		}
	}
}

func numbered(n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprintf("data/%06d", i))
	}
	return keys
}

func encode(t rapid.TB, entries Entries) []byte {
	var b bytes.Buffer
	if err := Write(&b, Header{Bucket: "b"}, entries); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func openBytes(b []byte) (*Reader, error) {
	return Open(context.Background(), FromReaderAt(bytes.NewReader(b)), int64(len(b)))
}

func verify(b []byte) error {
	r, err := openBytes(b)
	if err != nil {
		return err
	}
	for _, err := range r.All(context.Background()) {
		if err != nil {
			return err
		}
	}
	return nil
}

func TestQueriesMatchModel(t *testing.T) {
	dir := t.TempDir()
	key := rapid.StringOfN(rapid.RuneFrom([]rune("a0./")), 1, 6, -1)
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(0, 400).Draw(t, "n")
		keys := rapid.SliceOfN(key, n, n).Draw(t, "keys")
		runLength := rapid.IntRange(30, 500).Draw(t, "runLength")
		r, err := openBytes(encode(t, sortInRuns(t.Context(), entriesOf(keys...), Scratch{Dir: dir}, runLength)))
		if err != nil {
			t.Fatal(err)
		}
		req := objstore.ListRequest{
			Prefix:    rapid.SampledFrom([]string{"", "a", "a/", "/"}).Draw(t, "prefix"),
			Delimiter: rapid.SampledFrom([]string{"", "/"}).Draw(t, "delimiter"),
			Limit:     rapid.IntRange(1, 50).Draw(t, "limit"),
		}
		want := map[string]bool{}
		for _, k := range keys {
			if got, err := r.Head(t.Context(), k); err != nil || got != entry(k) {
				t.Fatalf("Head(%q) = %+v, %v", k, got, err)
			}
			if _, err := r.Head(t.Context(), k+"x"); !errors.Is(err, objstore.ErrNotExist) {
				t.Fatalf("Head of a missing key: %v", err)
			}
			if name, ok := strings.CutPrefix(k, req.Prefix); ok {
				if req.Delimiter != "" {
					name = strings.SplitAfter(name, "/")[0]
				}
				want[req.Prefix+name] = true
			}
		}
		var got []string
		for more := true; more; more = req.Token != "" {
			page, err := r.List(t.Context(), req)
			if err != nil || len(page.Objects)+len(page.Prefixes) > req.Limit {
				t.Fatalf("List = %+v, %v", page, err)
			}
			for _, e := range page.Objects {
				got = append(got, e.Key)
			}
			got, req.Token = append(got, page.Prefixes...), page.Next
		}
		slices.Sort(got)
		if !slices.Equal(got, slices.Sorted(maps.Keys(want))) {
			t.Fatalf("listed %q, want %v", got, want)
		}
	})
}

func TestEveryFlippedOrMissingByteIsDetected(t *testing.T) {
	good := encode(t, entriesOf(numbered(140)...))
	if err := verify(good); err != nil {
		t.Fatal(err)
	}
	for i := range good {
		flipped := bytes.Clone(good)
		flipped[i] ^= 1
		for _, b := range [][]byte{flipped, good[:i], good[i+1:]} {
			if err := verify(b); !errors.Is(err, ErrCorrupt) {
				t.Fatalf("damage at byte %d: got %v, want ErrCorrupt", i, err)
			}
		}
	}
}

func TestBlocksLoadOnDemand(t *testing.T) {
	b := encode(t, entriesOf(numbered(5000)...))
	var reads int
	var failure error
	r, err := Open(t.Context(), func(_ context.Context, p []byte, off int64) error {
		reads++
		copy(p, b[off:])
		return failure
	}, int64(len(b)))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.List(t.Context(), objstore.ListRequest{Delimiter: "/"}); err != nil || reads != 3 {
		t.Errorf("listing the root: %d reads, %v; want the footer, the index and one block", reads, err)
	}
	failure = objstore.ErrNotExist
	if _, err := r.Head(t.Context(), "data/004000"); err == nil || errors.Is(err, failure) {
		t.Errorf("Head after the manifest was deleted: %v, want an I/O error", err)
	}
}

func TestLinkTargetsCountAsCachedMemory(t *testing.T) {
	target := strings.Repeat("t", objstore.MaxTargetBytes)
	r, err := openBytes(encode(t, func(yield func(objstore.Info, error) bool) {
		yield(objstore.Info{Key: "link", Size: objstore.LinkBytes, ETag: "v", LinkTarget: target}, nil)
	}))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.Head(t.Context(), "link"); err != nil {
		t.Fatal(err)
	}
	if counted := r.cache.Values()[0].bytes; counted < len(target) {
		t.Errorf("a block with a target of %d bytes counts as %d", len(target), counted)
	}
}

func TestWriteRejectsInvalidKeys(t *testing.T) {
	for _, keys := range [][]string{{"b", "a"}, {"a", "a"}, {""}, {strings.Repeat("k", 5000)}} {
		if Write(io.Discard, Header{}, entriesOf(keys...)) == nil {
			t.Errorf("Write accepted %.10q", keys)
		}
	}
}

func TestDiff(t *testing.T) {
	modified, reuploaded := entry("b"), entry("c")
	modified.ETag, reuploaded.ModTime = "new", time.Now()
	after := sorted([]objstore.Info{modified, reuploaded, entry("d")})
	var got []string
	for c, err := range Diff(entriesOf("a", "b", "c", "e"), after) {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, c.Kind()+" "+c.Key())
	}
	if want := []string{"removed a", "modified b", "added d", "removed e"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// FuzzParse supplies valid checksums, so that the input reaches the parsers.
func FuzzParse(f *testing.F) {
	good := encode(f, entriesOf("a", "b"))
	r, _ := openBytes(good)
	n := r.blocks[0].length
	f.Add(good[:n], good[n:len(good)-footerBytes])
	f.Add(appendEntry(nil, entry("b")), []byte("\x02{}"))
	f.Fuzz(func(t *testing.T, data, index []byte) {
		err := verify(slices.Concat(data, appendFooter(bytes.Clone(index))))
		if err != nil && !errors.Is(err, ErrCorrupt) {
			t.Errorf("got %v, want ErrCorrupt", err)
		}
		if entries, ok := parseBlock(data, "", "b"); ok && entries[len(entries)-1].Key != "b" {
			t.Errorf("accepted a block that does not end at its index key: %v", entries)
		}
	})
}

func TestExpansionIsBounded(t *testing.T) {
	header := `{"prefixes":[""` + strings.Repeat(`,""`, maxHeaderBytes/3) + `]}`
	if _, err := openBytes(appendFooter(varint.AppendText(nil, header))); !errors.Is(err, ErrCorrupt) {
		t.Errorf("oversized header: %v, want ErrCorrupt", err)
	}
	keys := numbered(maxBlockEntries + 1)
	var block []byte
	written := encode(t, func(yield func(objstore.Info, error) bool) {
		for _, key := range keys {
			block = appendEntry(block, objstore.Info{Key: key})
			yield(objstore.Info{Key: key}, nil)
		}
	})
	if _, ok := parseBlock(block, "", keys[maxBlockEntries]); ok {
		t.Errorf("a block of %d entries was accepted", len(keys))
	}
	if err := verify(written); err != nil {
		t.Errorf("Write did not split the entries into valid blocks: %v", err)
	}
}
