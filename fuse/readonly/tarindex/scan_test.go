package tarindex

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// makeTar returns a tar with the given headers and generated contents.
func makeTar(t testing.TB, headers ...tar.Header) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for i := range headers {
		h := headers[i]
		if h.Mode == 0 {
			h.Mode = 0o644
		}
		if err := w.WriteHeader(&h); err != nil {
			t.Fatalf("%q: %v", h.Name, err)
		}
		if _, err := w.Write(body(h.Name+h.Linkname, h.Size)); err != nil {
			t.Fatalf("%q: %v", h.Name, err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func body(name string, n int64) []byte {
	return bytes.Repeat([]byte(name+"."), int(n)/(len(name)+1)+1)[:n]
}

func scan(t testing.TB, b []byte) *Index {
	t.Helper()
	return scanReaderAt(t, bytes.NewReader(b), int64(len(b)))
}

func scanReaderAt(t testing.TB, r io.ReaderAt, size int64) *Index {
	t.Helper()
	x, err := scanHeaders(r, size, unlimited)
	if err != nil {
		t.Fatal(err)
	}
	return x
}

// paths returns the paths in an index, in order. Directories end with a slash.
func paths(x *Index) (all []string) {
	for path, e := range x.All() {
		if e.Dir {
			path += "/"
		}
		all = append(all, path)
	}
	return all
}

func reasons(x *Index) (all []string) {
	_, left := x.Omitted()
	for _, l := range left {
		all = append(all, l.Name+": "+l.Reason)
	}
	return all
}

func wantPaths(t *testing.T, x *Index, want ...string) {
	t.Helper()
	if err := x.Err(); err != nil {
		t.Fatal(err)
	}
	if got := paths(x); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func wantBytes(t *testing.T, x *Index, b []byte, path string, want []byte) {
	t.Helper()
	n, ok := x.Find(path)
	e := x.Entry(n)
	if !ok || e.Dir {
		t.Fatalf("%q: found %v, %+v", path, ok, e)
	}
	if got := b[e.Off : e.Off+e.Size]; !bytes.Equal(got, want) {
		t.Errorf("%q: got %q, want %q", path, got[:min(len(got), 80)], want[:min(len(want), 80)])
	}
}

func TestSamplesStayInOrder(t *testing.T) {
	at := time.Unix(1700000000, 0)
	var hs []tar.Header
	var want []string
	for i := range 50 {
		for _, ext := range [...]string{"jpg", "cls", "json"} {
			name := fmt.Sprintf("train/%04d.%s", 49-i, ext)
			hs, want = append(hs, tar.Header{Name: name, Size: int64(i * 37), ModTime: at}), append(want, name)
		}
	}
	b := makeTar(t, hs...)
	x := scan(t, b)
	wantPaths(t, x, want...)
	dir, _ := x.Find("train")
	if n := x.Len(dir); n != len(want) || x.Files() != len(want) {
		t.Errorf("%d entries, %d files", n, x.Files())
	}
	for i, name := range want {
		if got := "train/" + x.Entry(x.At(dir, i)).Name; got != name {
			t.Errorf("entry %d is %q, want %q", i, got, name)
		}
		wantBytes(t, x, b, name, body(name, hs[i].Size))
	}
	if e := x.Entry(x.At(dir, 0)); !e.ModTime.Equal(at) {
		t.Errorf("time %v, want %v", e.ModTime, at)
	}
}

// TestFormats covers the formats that archive/tar writes.
func TestFormats(t *testing.T) {
	long := strings.Repeat("d/", 120) + strings.Repeat("n", 200)
	split := strings.Repeat("p", 120) + "/" + strings.Repeat("n", 60) // fits ustar's prefix and name
	precise := time.Unix(1700000000, 123456789)
	for _, f := range []tar.Format{tar.FormatUSTAR, tar.FormatPAX, tar.FormatGNU} {
		hs := []tar.Header{{Name: "a", Size: 5, Format: f}, {Name: split, Size: 700, Format: f}, {Name: "z", Size: 512, Format: f}}
		if f != tar.FormatUSTAR {
			hs = append(hs, tar.Header{Name: long, Size: 600, Format: f}, tar.Header{Name: "\u00e9\xff", Size: 3, Format: tar.FormatGNU})
		}
		if f == tar.FormatPAX {
			hs = append(hs, tar.Header{Name: "timed", Size: 9, ModTime: precise, Format: f},
				tar.Header{Name: "attributed", Size: 9, PAXRecords: map[string]string{"SCHILY.xattr.user.x": "1"}, Format: f})
		}
		hs = append(hs, tar.Header{Name: "last", Size: 1, Format: f})
		b := makeTar(t, hs...)
		x := scan(t, b)
		for _, h := range hs {
			wantBytes(t, x, b, h.Name, body(h.Name, h.Size))
		}
		if x.Files() != len(hs) || x.Damage() != "" {
			t.Errorf("%v: %d files, damage %q", f, x.Files(), x.Damage())
		}
	}
}

func TestToolsFormats(t *testing.T) {
	if _, err := exec.LookPath("tar"); err != nil {
		skip(t, "no tar on this machine")
	}
	dir := t.TempDir()
	files := map[string][]byte{"a.txt": body("a", 3000), "sub/b": nil, strings.Repeat("l", 150): body("l", 10), "z": body("z", 1<<20)}
	for name, data := range files {
		path := filepath.Join(dir, "in", name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	for _, format := range []string{"v7", "oldgnu", "gnu", "ustar", "posix"} {
		out := filepath.Join(dir, format+".tar")
		cmd := exec.Command("tar", "--format="+format, "-C", filepath.Join(dir, "in"), "-cf", out, ".")
		text, err := cmd.CombinedOutput()
		bare := format == "v7" || format == "ustar" // these formats cannot store the long name
		if err != nil && !bare {
			t.Fatalf("%s: %v: %s", format, err, text)
		}
		b, err := os.ReadFile(out)
		if err != nil {
			t.Fatal(err)
		}
		x := scan(t, b)
		for name, data := range files {
			if bare && len(name) > 100 {
				continue
			}
			wantBytes(t, x, b, name, data)
		}
		if x.Damage() != "" {
			t.Errorf("%s: %s", format, x.Damage())
		}
	}
}

// Escaping names, symlinks and devices are omitted, and the last duplicate wins.
func TestOmittedMembers(t *testing.T) {
	b := makeTar(t,
		tar.Header{Name: "../../x", Size: 3}, tar.Header{Name: "a/../b", Size: 3},
		tar.Header{Name: "/etc/passwd", Size: 4}, tar.Header{Name: "./here", Size: 4}, tar.Header{Name: "d//e/./f", Size: 2},
		tar.Header{Name: "twice", Size: 5}, tar.Header{Name: "between", Size: 1}, tar.Header{Name: "twice", Size: 6},
		tar.Header{Name: "hard", Typeflag: tar.TypeLink, Linkname: "./twice"},
		tar.Header{Name: "early", Typeflag: tar.TypeLink, Linkname: "late"}, tar.Header{Name: "late", Size: 2},
		tar.Header{Name: "out", Typeflag: tar.TypeSymlink, Linkname: "/etc/shadow"},
		tar.Header{Name: "hardout", Typeflag: tar.TypeLink, Linkname: "../../etc/shadow"},
		tar.Header{Name: "dev", Typeflag: tar.TypeChar, Devmajor: 1, Devminor: 3}, tar.Header{Name: "fifo", Typeflag: tar.TypeFifo},
		tar.Header{Name: "empty/", Typeflag: tar.TypeDir}, tar.Header{Name: "file", Size: 1}, tar.Header{Name: "file/below", Size: 1},
		tar.Header{Name: "d/e", Size: 1}, tar.Header{Name: strings.Repeat("n", 256), Size: 1, Format: tar.FormatPAX},
		tar.Header{Name: ".", Size: 3},
	)
	x := scan(t, b)
	wantPaths(t, x, "etc/passwd", "here", "d/e/f", "between", "twice", "hard", "late", "empty/", "file/below")
	wantBytes(t, x, b, "twice", body("twice", 6))
	wantBytes(t, x, b, "hard", body("twice", 6))
	want := []string{"../../x: " + reasonParent, "a/../b: " + reasonParent, "early: " + reasonNoTarget, "out: " + reasonSymlink,
		"hardout: " + reasonNoTarget, "dev: " + reasonSpecial, "fifo: " + reasonSpecial, "file: " + reasonIsDir, "d/e: " + reasonIsDir,
		strings.Repeat("n", 255) + ": " + reasonLong, ".: " + reasonNoName}
	if got := reasons(x); !slices.Equal(got, want) {
		t.Errorf("omitted: got %q, want %q", got, want)
	}
}

// sparseTar is a tar with members in one of GNU's sparse forms, as GNU tar makes them.
func sparseTar(t *testing.T, options ...string) []byte {
	t.Helper()
	if _, err := exec.LookPath("tar"); err != nil {
		skip(t, "no tar on this machine")
	}
	dir := t.TempDir()
	f, err := os.Create(filepath.Join(dir, "holes"))
	if err != nil {
		t.Fatal(err)
	}
	for i := range int64(40) { // more than fit one header
		if _, err := f.WriteAt(body("data", 4096), i<<20); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(f.Close(), os.WriteFile(filepath.Join(dir, "a"), []byte("before"), 0o644),
		os.WriteFile(filepath.Join(dir, "z"), []byte("behind"), 0o644)); err != nil {
		t.Fatal(err)
	}
	out := filepath.Join(dir, "x.tar")
	args := append([]string{"-S", "-C", dir, "-cf", out}, options...)
	if text, err := exec.Command("tar", append(args, "a", "holes", "z")...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	b, err := os.ReadFile(out)
	if err != nil {
		t.Fatal(err)
	}
	if len(b) > 4<<20 {
		skip(t, "file system does not support sparse files")
	}
	return b
}

func TestSparseMembersAreSkipped(t *testing.T) {
	for _, options := range [][]string{{"--format=gnu"}, {"--format=posix", "--sparse-version=0.0"},
		{"--format=posix", "--sparse-version=0.1"}, {"--format=posix", "--sparse-version=1.0"}} {
		b := sparseTar(t, options...)
		x := scan(t, b)
		wantPaths(t, x, "a", "z")
		wantBytes(t, x, b, "a", []byte("before"))
		wantBytes(t, x, b, "z", []byte("behind"))
		if got := reasons(x); len(got) != 1 || !strings.HasSuffix(got[0], reasonSparse) || x.Damage() != "" {
			t.Errorf("%v: left out %q, damage %q", options, got, x.Damage())
		}
	}
}

func TestRefusals(t *testing.T) {
	large := makeTar(t, tar.Header{Name: "a", Format: tar.FormatPAX, PAXRecords: map[string]string{"VENDOR.x": strings.Repeat("x", 1<<19)}})
	copy(large[atSize:], fmt.Sprintf("%011o\x00", 3<<20))
	sum(large)
	for _, c := range []struct {
		name string
		b    []byte
		want error
		text string
	}{
		{"empty", nil, ErrNotTar, "not a tar"},
		{"short", []byte("hello"), ErrNotTar, "not a tar"},
		{"text", bytes.Repeat([]byte("hello "), 1000), ErrNotTar, "not a tar"},
		{"gzip", append([]byte("\x1f\x8b\x08"), make([]byte, 2000)...), ErrCompressed, "gzip: compressed"},
		{"short gzip", []byte("\x1f\x8b\x08abc"), ErrCompressed, "gzip: compressed"},
		{"zstd", append([]byte("\x28\xb5\x2f\xfd"), make([]byte, 600)...), ErrCompressed, "zstd: compressed"},
		{"large records first", append(large, make([]byte, 3<<20)...), ErrUnreadable, "at byte 0: member name or PAX records exceed 1 MiB: tar has"},
		{"cut off in the first headers", large[:2*blockBytes], ErrUnreadable, "the tar ends in the middle of a header: tar has"},
	} {
		x := scan(t, c.b)
		if err := x.Err(); !errors.Is(err, c.want) || !strings.HasPrefix(err.Error(), c.text) {
			t.Errorf("%s: got %v, want %v", c.name, err, c.want)
		}
	}
	if x := scan(t, make([]byte, 10240)); x.Err() != nil || x.Files() != 0 {
		t.Errorf("an empty tar: %v", x.Err())
	}
}

// Members before the damage remain readable.
func TestDamagedTars(t *testing.T) {
	whole := makeTar(t, tar.Header{Name: "a", Size: 600}, tar.Header{Name: "b", Size: 700}, tar.Header{Name: "c", Size: 5})
	second := int64(512 + 1024)
	cut := func(n int64) []byte { return whole[:n] }
	flipped := slices.Clone(whole)
	flipped[second+3] ^= 1
	huge := slices.Clone(whole)
	copy(huge[second+124:], "77777777777\x00")
	sum(huge[second:])
	beyond := slices.Clone(whole)
	copy(beyond[second+124:], []byte{0x80, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff}) // 2^63 - 1
	sum(beyond[second:])
	for _, c := range []struct {
		name   string
		b      []byte
		paths  []string
		damage string
	}{
		{"in a header", cut(second + 100), []string{"a"}, "in the middle of a header"},
		{"in a member", cut(second + 512 + 10), []string{"a"}, "in the middle of a member"},
		{"in a member's padding", cut(second + 512 + 701), []string{"a", "b"}, ""},
		{"between members", cut(second), []string{"a"}, ""},
		{"flipped bit", flipped, []string{"a"}, fmt.Sprintf("at byte %d", second)},
		{"lying size", huge, []string{"a"}, "in the middle of a member"},
		{"size of 2^63-1", beyond, []string{"a"}, "in the middle of a member"},
	} {
		x := scan(t, c.b)
		if got := paths(x); !slices.Equal(got, c.paths) || !strings.Contains(x.Damage(), c.damage) || (c.damage == "") != (x.Damage() == "") {
			t.Errorf("%s: got %q, damage %q; want %q, %q", c.name, got, x.Damage(), c.paths, c.damage)
		}
	}
}

// PAX headers beyond the limit of archive/tar end the scan.
func TestLargeRecords(t *testing.T) {
	record := func(n int) tar.Header {
		return tar.Header{Name: "large", Size: 3, Format: tar.FormatPAX, PAXRecords: map[string]string{"VENDOR.x": strings.Repeat("x", n)}}
	}
	b := makeTar(t, tar.Header{Name: "a", Size: 1}, record(1<<20-4096), tar.Header{Name: "z", Size: 1})
	wantPaths(t, scan(t, b), "a", "large", "z")
	b = makeTar(t, tar.Header{Name: "a", Size: 1}, record(1<<19))
	i := bytes.Index(b, []byte("xxxx")) // exceed the size that archive/tar would write
	long := slices.Concat(b[:i], bytes.Repeat([]byte("x"), 1<<20), b[i:])
	copy(long[1024+atSize:], fmt.Sprintf("%011o\x00", 2<<20))
	sum(long[1024:])
	x := scan(t, long)
	wantPaths(t, x, "a")
	if !strings.Contains(x.Damage(), "exceed 1 MiB") {
		t.Errorf("damage %q", x.Damage())
	}
}

// sum puts the right checksum into a header block.
func sum(b []byte) {
	copy(b[atSum:atSum+8], "        ")
	n := 0
	for _, c := range b[:blockBytes] {
		n += int(c)
	}
	copy(b[atSum:], fmt.Sprintf("%06o\x00 ", n))
}

// endless generates an infinite tar.
type endless struct {
	block func(at int64) []byte
	reads int
}

func (e *endless) ReadAt(p []byte, off int64) (int, error) {
	e.reads++
	for done := 0; done < len(p); {
		b := e.block((off + int64(done)) &^ (blockBytes - 1))
		done += copy(p[done:], b[(off+int64(done))%blockBytes:])
	}
	return len(p), nil
}

func TestMaliciousTarsTakeBoundedMemory(t *testing.T) {
	base := makeTar(t, tar.Header{Name: strings.Repeat("x", 90), Size: 0})[:blockBytes]
	many := &endless{block: func(at int64) []byte {
		b := slices.Clone(base)
		copy(b, fmt.Sprintf("%030d", at/blockBytes))
		sum(b)
		return b
	}}
	if x := scanReaderAt(t, many, chunk.MaxObjectBytes); !errors.Is(x.Err(), ErrTooLarge) || x.Bytes() > 1<<20 {
		t.Errorf("millions of members: %v, %d bytes", x.Err(), x.Bytes())
	}
	headers := int64(many.reads / 2) // each is read twice
	if limit := MaxIndexBytes / (nodeBytes + 90); headers > limit {
		t.Errorf("%d headers were read, want at most %d", headers, limit)
	}

	chain := slices.Clone(makeTar(t, tar.Header{Name: strings.Repeat("l", 300), Size: 0, Format: tar.FormatGNU})[:blockBytes])
	copy(chain[atSize:], "00000000000\x00")
	sum(chain)
	if chain[atKind] != tar.TypeGNULongName {
		t.Fatalf("kind %q", chain[atKind])
	}
	long := &endless{block: func(int64) []byte { return chain }}
	x := scanReaderAt(t, long, chunk.MaxObjectBytes)
	if !errors.Is(x.Err(), ErrUnreadable) || long.reads > 2*maxHeaderBytes/blockBytes {
		t.Errorf("endless headers: %v after %d reads", x.Err(), long.reads)
	}
}

// skip skips the test, or fails it in CI.
func skip(t *testing.T, why string) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatal(why)
	}
	t.Skip(why)
}
