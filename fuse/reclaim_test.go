package fuse

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse/handover"
)

func smallBudget() *budget.Budget {
	b := limited(budget.Memory, 2<<20)
	b.SetLimit(budget.DiskBytes, 4<<20)
	return b
}

// mountSmall mounts o for a tenant whose share holds about 1,000 directories.
func mountSmall(t *testing.T, o *fakeOrigin) (*testMount, *budget.Budget) {
	b := smallBudget()
	area, err := handover.NewArea(nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = area.Close() })
	return mount(t, o, func(c *Config) {
		asTenant(b, "tenant")(c)
		c.State = area
	}), b
}

func wantEntries(t *testing.T, dir string, want int) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != want {
		t.Fatalf("%s has %d entries, want %d: %v", dir, len(entries), want, err)
	}
}

// SEMANTICS C21: A read-only mount does not run out of memory as files come and go in its dataset. Files and
// directories in use stay valid, even across a restart of the daemon.
func TestNamesFollowLiveState(t *testing.T) {
	shorttest.Skip(t)
	const dirs = 300
	o := newOrigin()
	o.put("kept/file", []byte("kept"))
	m, b := mountSmall(t, o)
	kept, err := os.OpenRoot(m.path("kept"))
	if err != nil {
		t.Fatal(err)
	}
	defer kept.Close()
	key := func(round, i int) string { return fmt.Sprintf("%d-%0100d", round, i) }
	for round := range 15 {
		for i := range dirs {
			o.delete(key(round-1, i) + "/f")
			o.put(key(round, i)+"/f", nil)
		}
		if err := m.Invalidate(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		wantEntries(t, m.dir, dirs+1)
		for i := range dirs {
			wantEntries(t, m.path(key(round, i)), 1)
		}
	}
	if used, _ := b.Usage(budget.DiskBytes); used == 0 || used > 1<<20 {
		t.Errorf("the log takes %d bytes on disk, want some but less than all rounds wrote", used)
	}
	if err := m.Suspend(t.Context()); err != nil {
		t.Fatal(err)
	}
	// The next process has its own budget, without the charges of the suspended session.
	next := resume(t, m.Session, asTenant(smallBudget(), "tenant")).run()
	if data, err := kept.ReadFile("file"); err != nil || string(data) != "kept" {
		t.Errorf("read below a held directory after a handover = %q, %v", data, err)
	}
	wantEntries(t, next.dir, dirs+1)
}

// A few thousand long names take a megabyte of the disk, so they go even if the tenant has space.
func TestDeletedNamesAreFreedWithoutPressure(t *testing.T) {
	shorttest.Skip(t)
	const files = 2000
	o := newOrigin()
	o.put("kept", nil)
	key := func(i int) string { return fmt.Sprintf("%0250d", i) }
	for i := range files {
		o.put(key(i), nil)
	}
	m := mount(t, o, func(*Config) {})
	wantEntries(t, m.dir, files+1)
	for i := range files {
		o.delete(key(i))
	}
	if err := m.Invalidate(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	wantEntries(t, m.dir, 1)
	time.Sleep(obsoleteInterval)
	until(t, "the names are freed", func() bool { return m.fs.(*fileSystem).store.Records() < files/2 })
}

// A dataset may have more names than fit in memory, in many directories or in one that is never listed.
func TestDatasetLargerThanTheBudget(t *testing.T) {
	shorttest.Skip(t)
	const dirs, files = 3000, 1000
	o := newOrigin()
	for i := range dirs {
		o.put(fmt.Sprintf("%d/f", i), nil)
	}
	m, b := mountSmall(t, o)
	for i := range dirs {
		wantEntries(t, m.path(fmt.Sprint(i)), 1)
	}
	for i := range files {
		o.put(fmt.Sprintf("flat-%d", i), nil)
	}
	// Another mount of the tenant leaves room for a third of the files.
	if err := m.Invalidate(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	squeeze(t, m, b)
	for i := range files {
		if err := unix.Stat(m.path(fmt.Sprintf("flat-%d", i)), new(unix.Stat_t)); err != nil {
			t.Fatalf("file %d: %v", i, err)
		}
	}
}

// squeeze takes all but 8 KiB of the tenant's share, once the mount has given up its unused names.
func squeeze(t *testing.T, m *testMount, b *budget.Budget) *budget.Account {
	ballast := b.Open("tenant").Account(budget.Memory)
	until(t, "the names are reclaimed", func() bool {
		empty := m.fs.(*fileSystem).store.Records() == 0
		for ballast.Charge(256) {
		}
		return empty
	})
	ballast.Release(8 << 10)
	return ballast
}

// A reader is not disturbed by reclaiming. After a handover it may fail, but never repeats entries.
func TestOpenDirectoryKeepsItsPositions(t *testing.T) {
	const files = 1000
	o := newOrigin()
	for i := range files {
		o.put(fmt.Sprint(i), nil)
	}
	m, b := mountSmall(t, o)
	var readers [2]*os.File
	for i := range readers {
		var err error
		readers[i], err = os.Open(m.dir)
		if err == nil {
			defer readers[i].Close()
			_, err = readers[i].Readdirnames(1)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	ballast := b.Open("tenant").Account(budget.Memory)
	until(t, "a sweep has ended", func() bool {
		for ballast.Charge(256) {
		}
		return m.fs.(*fileSystem).reclaimer.edges.Load() >= 2
	})
	ballast.Set(0)
	if rest, err := readers[0].Readdirnames(-1); err != nil || len(rest) != files-1 {
		t.Fatalf("%d more entries, want %d: %v", len(rest), files-1, err)
	}
	if err := m.Suspend(t.Context()); err != nil {
		t.Fatal(err)
	}
	next := resume(t, m.Session, nil).run()
	squeeze(t, next, b).Set(0)
	if rest, err := readers[1].Readdirnames(-1); !errors.Is(err, syscall.ESTALE) {
		t.Errorf("%d more entries after an eviction and %v, want ESTALE", len(rest), err)
	}
}
