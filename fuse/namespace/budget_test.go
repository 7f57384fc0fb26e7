package namespace

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/budget/budgettest"
	"github.com/shardwell/shardwell/fuse/dirlog"
)

func TestInterruptedListingsAreBounded(t *testing.T) {
	for memory, want := range map[int64]int64{4 * listingBytes: 4, listingBytes: 1} {
		run(t, ModeTTL, numbered("%d/x", 20), func(f fixture) {
			f.ns.src.Listings = budgettest.Memory(memory) // for walks
			f.ns.lister.limit.memory = f.ns.src.Listings
			var dirs []uint64
			for _, name := range numbered("%d", 10) {
				dirs = append(dirs, f.lookup(RootID, name).ID)
			}
			f.origin.set(faults{latency: time.Second})
			f.origin.lists.Store(0)
			for _, id := range dirs {
				ctx, cancel := context.WithTimeout(f.Context(), time.Millisecond)
				_ = f.ns.WaitDir(ctx, new(Cursor), id, 0)
				cancel()
			}
			if got := f.origin.lists.Load(); got != want {
				f.Errorf("%d listings are in progress, want %d", got, want)
			}
			if entries, err := f.readDir(dirs[9]); len(entries) != 1 || err != nil {
				f.Errorf("queued listing = %v, %v", entries, err)
			}
		})
	}
}

func TestVisitedDirectoriesAreBounded(t *testing.T) {
	node := budgettest.Group(budget.Memory, 32<<10)
	for range 4 { // each mount needs the memory that the previous one released
		runWithBudget(t, node, ModeTTL, numbered("%d/x", 100), func(f fixture) {
			dirs, err := f.readDir(RootID)
			visited := 0
			for ; err == nil && visited < len(dirs); visited++ {
				_, err = f.ns.Lookup(f.Context(), dirs[visited].ID, "x")
			}
			if !errors.Is(err, dirlog.ErrNoMemory) || visited < 40 {
				f.Fatalf("after %d directories: %v, want ErrNoMemory after at least 40", visited, err)
			}
			if err := f.ns.Invalidate(""); err != nil {
				f.Error(err)
			}
			f.wantExists(dirs[0].ID, "x", true)
		})
	}
}

func TestSkippedKeysAreBounded(t *testing.T) {
	run(t, ModeTTL, numbered("%0300d", 100), func(f fixture) {
		f.ns.src.Hints = budgettest.Memory(4 << 10)
		_, err := f.readDir(RootID)
		if named, count := len(f.ns.SkippedKeys()), f.ns.src.Stats.Skipped.Load(); err != nil || named > 20 || count != 100 {
			f.Errorf("%d of %d skipped keys are stored, error %v", named, count, err)
		}
	})
}
