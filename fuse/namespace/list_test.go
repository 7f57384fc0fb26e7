package namespace

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore"
)

// scandir reads a directory as the kernel does, and pauses after each batch of 200 names.
func (f fixture) scandir(dir uint64, pause time.Duration) map[string]bool {
	names := make(map[string]bool)
	var c Cursor
	for pos := uint32(0); ; time.Sleep(pause) {
		batch := 0
		err := f.ns.WaitDir(f.Context(), &c, dir, pos)
		if err == nil {
			err = f.ns.ReadDir(f.Context(), &c, dir, pos, func(e DirEntry) bool {
				names[e.Name] = true
				pos = e.Next
				batch++
				return batch < 200
			})
		}
		if err != nil {
			f.Errorf("after %d names: %v", len(names), err)
		}
		if err != nil || batch == 0 {
			return names
		}
	}
}

// The listing pauses far ahead of the reader, and ends if the reader pauses too.
func TestSlowReaderDoesNotFallBackOnOldListing(t *testing.T) {
	keys := numbered("data/%06d", 40_000)
	for _, pause := range []time.Duration{listIdleTimeout / 2, 2 * listIdleTimeout} {
		runDataset(t, ModeAuto, append(keys, "data/new"), func(f fixture, d *dataset) {
			d.write(0, "data/new")
			data := f.lookup(RootID, "data").ID
			f.scandir(data, 0)
			d.write(1, "data/new")
			d.write(0, "data/039999")
			time.Sleep(2 * DefaultTTL)
			var c Cursor
			if err := f.ns.WaitDir(f.Context(), &c, data, 0); err != nil {
				f.Fatal(err)
			}
			time.Sleep(pause)
			names := make(map[string]bool)
			for pos, end := uint32(len(keys)-10), uint32(0); pos != end; {
				end = pos
				_ = f.ns.WaitDir(f.Context(), &c, data, pos) // the names show a failure
				_ = f.ns.ReadDir(f.Context(), &c, data, pos, func(e DirEntry) bool {
					names[e.Name] = true
					pos = e.Next
					return true
				})
			}
			if !names["new"] || names["039999"] {
				f.Errorf("after a pause of %v, the directory ends with %v", pause, names)
			}
		})
	}
}

// A listing takes 3 s, a program starts one every second, and each finds changes.
func TestReadersOfChangingDirectoryDoNotStarve(t *testing.T) {
	shorttest.Skip(t)
	keys := numbered("data/%06d", 30_000)
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		data := f.lookup(RootID, "data").ID
		f.scandir(data, 0)
		time.Sleep(2 * DefaultTTL)
		var readers sync.WaitGroup
		for i := range 20 {
			d.write(2, keys[i], keys[100+i])
			readers.Go(func() {
				start := time.Now()
				if names := f.scandir(data, 0); len(names) != len(keys) || time.Since(start) > 8*time.Second {
					f.Errorf("reader %d got %d names in %v", i, len(names), time.Since(start))
				}
			})
			time.Sleep(time.Second)
		}
		readers.Wait()
	})
}

func TestWaitForPositionOutlastsTimeoutWhileNamesArrive(t *testing.T) {
	names := numbered("%03d", 100)
	run(t, ModeTTL, names, func(f fixture) {
		f.wantList(RootID, names...)
		if err := f.ns.Invalidate(""); err != nil {
			f.Fatal(err)
		}
		f.origin.set(faults{latency: testTimeout / 4, pageSize: 10})
		if err := f.ns.WaitDir(f.Context(), new(Cursor), RootID, 99); err != nil {
			f.Error(err)
		}
	})
}

func TestInternalObjectsAreFoundOnlyByName(t *testing.T) {
	data := []string{"d/.shardwell-incomplete", "d/.shardwell-unsaved.txt", "d/cat/1.jpg"}
	internal := []string{
		"d/.shardwell-unsaved/a", "d/cat/.shardwell-unsaved/a", "d/.shardwell-snapshots/team/a",
		"d/.shardwell-journal", "d/cat/.shardwell-journal.claim", "d/.shardwell-upload-parts/a",
	}
	run(t, ModeAuto, slices.Concat(data, internal), func(f fixture) {
		for range 2 { // from the origin, and then from the known names
			if objects, _, err := f.ns.ListTree(f.Context(), "d/", ""); err != nil || len(objects) != len(data) {
				f.Errorf("ListTree = %v, %v", objects, err)
			}
			if got := slices.Sorted(slices.Values(f.statTree("d"))); !slices.Equal(got, data) {
				f.Errorf("a walk finds %q, want %q", got, data)
			}
			for _, key := range internal {
				f.openPath(key)
			}
			if got := f.statTree("d/.shardwell-unsaved"); !slices.Equal(got, internal[:1]) {
				f.Errorf("the named directory has %q", got)
			}
		}
	})
}

func TestListingFailsIfOriginRepeatsPage(t *testing.T) {
	run(t, ModeTTL, nil, func(f fixture) {
		f.origin.set(faults{latency: time.Second, pages: map[string]objstore.Page{"": {Next: "2"}, "2": {Next: "2"}}})
		if _, err := f.readDir(RootID); !errors.Is(err, objstore.ErrInvalid) {
			f.Errorf("readDir = %v, want %v", err, objstore.ErrInvalid)
		}
		if lists := f.origin.lists.Load(); lists != 2 {
			f.Errorf("%d list requests, want 2", lists)
		}
	})
}
