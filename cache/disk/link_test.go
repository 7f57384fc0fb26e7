package disk

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A stagedFile implements chunk.LocalFile.
type stagedFile struct {
	path string
	data []byte
}

func stage(t *testing.T, dir string, data []byte) stagedFile {
	s := stagedFile{filepath.Join(dir, "staged"), data}
	if err := os.WriteFile(s.path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s stagedFile) Checksum(off, n int64) (uint32, error) {
	return chunk.Checksum(s.data[off:][:n]), nil
}
func (s stagedFile) Dir() string            { return filepath.Dir(s.path) }
func (s stagedFile) IsCharged() bool        { return true }
func (s stagedFile) Link(name string) error { return os.Link(s.path, name) }

// A linked file is a complete object, also for the next process, and is never punched.
func TestLink(t *testing.T) {
	const block = chunk.MinBlockBytes
	for _, size := range []int{block + 1, 63 * block, 64 * block, 64*block + 1, 130*block - 1} {
		cfg, c := testConfig(t.TempDir()), newContent("k", size)
		staged := stage(t, cfg.Path, c.data)
		for _, isLinked := range []bool{false, true} {
			d, err := Open(cfg)
			if err != nil {
				t.Fatal(err)
			}
			f := c.acquire(t, d)
			if f.Complete() != isLinked || f.Link(staged) != nil {
				t.Fatalf("%d bytes: %d blocks are present: %v", size, f.PresentBlocks(), f.Link(staged))
			}
			got := make([]byte, size)
			if _, err := f.ReadAt(got, 0); err != nil || !bytes.Equal(got, c.data) {
				t.Errorf("%d bytes: wrong data: %v", size, err)
			}
			source, _ := os.Stat(staged.path)
			cached, _ := os.Stat(d.store.dataPath(c.id))
			if !os.SameFile(source, cached) || !f.Trusted() || !f.stored.Load().mayBeMapped() {
				t.Errorf("%d bytes: the data file is a copy, untrusted, or open to punching", size)
			}
			f.Release()
			checkAccounting(t, d)
			if err := d.Close(); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestLinkLeavesOtherCasesToPut(t *testing.T) {
	d := openDir(t, testConfig(t.TempDir()))
	c := newContent("k", 3*chunk.MinBlockBytes)
	f := c.acquire(t, d)
	defer f.Release()
	refuse := func(what string, src stagedFile) {
		t.Helper()
		if f.Link(src) == nil {
			t.Fatalf("linked %s", what)
		}
	}
	refuse("a file of another directory", stage(t, t.TempDir(), c.data))
	refuse("a file of another size", stage(t, d.Path(), append(c.data[:len(c.data):len(c.data)], 0)))
	if err := f.Put(c.block(small, 1)); err != nil {
		t.Fatal(err)
	}
	refuse("over existing blocks", stage(t, d.Path(), c.data))
	checkAccounting(t, d)
}
