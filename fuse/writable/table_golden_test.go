package writable

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"testing"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/objstore"
)

// loadGoldenTable loads the slots that version 0.8 (commit 0d469b0a) wrote on a little-endian machine. They hold the
// kept copy of a deleted file, the claimed file run/new, and its three kinds of leases. Never regenerate them.
func loadGoldenTable(t *testing.T) *table {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	compressed, err := os.ReadFile("testdata/0.8/table.gz")
	check(err)
	r, err := gzip.NewReader(bytes.NewReader(compressed))
	check(err)
	slots, err := io.ReadAll(r)
	check(err)
	area, err := handover.NewArea(nil)
	check(err)
	t.Cleanup(func() { _ = area.Close() })
	file, start := area.Spill()
	_, err = file.WriteAt(slots, start)
	check(err)
	nodes, err := loadTable(&Config{State: area})
	check(err)
	return nodes
}

// The copy has no lease, so no mount may take it for one whose lease has expired.
func TestGoldenKeptCopyIsResumed(t *testing.T) {
	nodes := loadGoldenTable(t)
	kept := nodes.keptFiles()
	if len(kept) != 1 {
		t.Fatalf("%d files are kept, want 1", len(kept))
	}
	s := nodes.state(kept[0])
	if s.key != objstore.TransientKey("run/RANDOM", "open") || s.version != versionOf("etag") || s.StoredSize != 100<<20 ||
		s.isAttached() {
		t.Errorf("the kept file is %+v", s)
	}
	if !objstore.IsTransient(s.key) || objstore.IsTransientFor(s.key, forOpenFile) {
		t.Errorf("%s is visible, or would be collected", s.key)
	}
}

// Mounts of both versions exclude each other only if their leases have the same keys.
func TestGoldenLeasesAreResumed(t *testing.T) {
	nodes := loadGoldenTable(t)
	for _, purpose := range []string{forCreation, forRemoval, objstore.ForLocks} {
		key := objstore.TransientKey("run/new", purpose)
		if _, isSaved := nodes.savedLeases[key]; !isSaved {
			t.Errorf("%s is not among %v", key, nodes.savedLeases)
		}
	}
	holder := nodes.state(nodes.get(gofuse.FUSE_ROOT_ID)).Holder
	claimed := nodes.byKey["run/new"]
	if string(holder[:]) != "0123456789abcdef" || claimed == nil || claimed.state.creation != creationClaimed {
		t.Errorf("the holder is %q, and the claimed file %+v", holder, claimed)
	}
}
