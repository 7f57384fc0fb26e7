package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// With --verify-reads always, a read detects a flipped byte and fetches the block again.
func TestFlippedByteIsFetchedAgain(t *testing.T) {
	const mib = 32
	// Limit memory so that the read cannot be served from the memory tier.
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--memory", "64Mi"}})
	fioFile(t, c, "fio/file", mib)
	n := c.Nodes[0]
	dir := mountOn(t, n, "s3://"+bucket+"/fio", "--verify-reads", "always")
	path := filepath.Join(dir, "file")
	must(t, fioVerify(t, path, mib))

	flip(t, cacheFile(t, n, mib<<20), 10<<20+12345)
	dropPages(t, dir)
	c.Origin.Reset()
	if err := fioVerify(t, path, mib); err != nil {
		t.Errorf("read of a damaged block with --verify-reads always: %v", err)
	}
	if got := c.Origin.Requests().Bytes(); got == 0 || got > 8<<20 {
		t.Errorf("the damaged block cost %d bytes of the origin, want one block to one chunk", got)
	}
	m, err := n.Metrics()
	must(t, err)
	if m.Sum("shardwell_corrupt_blocks_total") < 1 {
		t.Error("shardwell_corrupt_blocks_total did not increase")
	}
	s, err := n.Status()
	must(t, err)
	if s.Bytes.PassthroughOpens != 0 {
		t.Errorf("%d passthrough opens with --verify-reads always, want 0", s.Bytes.PassthroughOpens)
	}
}

// Passthrough reads are not verified, so fio sees the corruption until the scrubber drops the block.
func TestScrubberRepairsCorruptPassthroughFile(t *testing.T) {
	const mib = 32
	c := start(t, cluster.Options{Nodes: 1})
	fioFile(t, c, "fio/file", mib)
	n := c.Nodes[0]
	dir := mountOn(t, n, "s3://"+bucket+"/fio")
	path := filepath.Join(dir, "file")
	for range 2 { // the second open finds the complete file
		must(t, fioVerify(t, path, mib))
	}
	s, err := n.Status()
	must(t, err)
	if s.Bytes.PassthroughOpens == 0 {
		t.Fatal("opening a fully cached file did not use passthrough")
	}

	damaged := cacheFile(t, n, mib<<20)
	flip(t, damaged, 10<<20+12345)
	dropPages(t, dir)
	if err := fioVerify(t, path, mib); err == nil {
		t.Error("fio did not detect the corruption; passthrough may be inactive")
	}
	must(t, n.Stop())
	must(t, n.Start()) // starts a round of scrubbing
	eventually(t, time.Minute, "the scrubber finds the block", func() (bool, string) {
		m, err := n.Metrics()
		return err == nil && m.Sum("shardwell_corrupt_blocks_total") > 0, fmt.Sprint(err)
	})
	dir = mountOn(t, n, "s3://"+bucket+"/fio")
	if err := fioVerify(t, filepath.Join(dir, "file"), mib); err != nil {
		t.Errorf("after scrubbing: %v", err)
	}
}

// The receiver detects a block that is corrupt on the owner's disk. The owner refetches only that
// block.
func TestCorruptPeerBlockIsRefetched(t *testing.T) {
	const size = 24 << 20
	c := start(t, cluster.Options{Nodes: 1})
	objects := put(t, c, "d/", 1, size)
	owner := c.Nodes[0]
	must(t, readAll(map[int]string{0: mountOn(t, owner, "s3://"+bucket+"/d")}, "d/", objects))
	reader, err := c.AddNode("--no-owner")
	must(t, err)
	must(t, c.WaitMembers(2))
	flip(t, cacheFile(t, owner, size), 9<<20+77)
	c.Origin.Reset()
	if err := readAll(map[int]string{0: mountOn(t, reader, "s3://"+bucket+"/d")}, "d/", objects); err != nil {
		t.Error(err)
	}
	wantOriginAtMost(t, c.Origin, 256<<10, "one damaged block")
	for _, n := range c.Nodes {
		m, err := n.Metrics()
		must(t, err)
		t.Logf("node %s: corrupt blocks %v", n.Name, m.Sum("shardwell_corrupt_blocks_total"))
	}
}

// Cache files that are truncated, swapped, zeroed or have a corrupt sidecar become cache misses.
func TestDamagedFilesAreMisses(t *testing.T) {
	const size = 9 << 20
	c := start(t, cluster.Options{Nodes: 1})
	objects := put(t, c, "d/", 6, size)
	n := c.Nodes[0]
	must(t, readAll(map[int]string{0: mountOn(t, n, "s3://"+bucket+"/d")}, "d/", objects))
	must(t, n.Kill())
	data, err := filepath.Glob(filepath.Join(n.CacheDir, "objects", "*", "*.data"))
	must(t, err)
	meta, err := filepath.Glob(filepath.Join(n.CacheDir, "objects", "*", "*.meta"))
	must(t, err)
	if len(data) != 6 || len(meta) != 6 {
		t.Fatalf("%d data files and %d sidecars, want 6 each", len(data), len(meta))
	}
	must(t, os.Truncate(data[0], size/2))
	must(t, os.Rename(data[1], data[1]+".x"))
	must(t, os.Rename(data[2], data[1]))
	must(t, os.Rename(data[1]+".x", data[2]))
	f, err := os.OpenFile(data[3], os.O_RDWR, 0)
	must(t, err)
	_, err = f.WriteAt(make([]byte, 4096), 3<<20)
	must(t, err)
	must(t, f.Close())
	flip(t, meta[4], 4) // in the header
	info, err := os.Stat(meta[5])
	must(t, err)
	flip(t, meta[5], info.Size()-4) // in the checksums

	must(t, n.Start())
	dir := mountOn(t, n, "s3://"+bucket+"/d", "--verify-reads", "always")
	for key, want := range objects {
		if err := dataset.CompareFile(filepath.Join(dir, strings.TrimPrefix(key, "d/")), want); err != nil {
			t.Errorf("after damage: %v", err)
		}
	}
}
