package dirlog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/tree"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A churn changes a store at random and plays the kernel.
type churn struct {
	*testing.T
	rng      *rand.Rand
	s        *Store
	spill    Spill
	now      time.Time
	held     map[uint64]tree.Entry // always includes the ancestors
	assigned map[uint64]bool
}

func newChurn(t *testing.T, diskBytes int64) *churn {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	fd, err := unix.MemfdCreate("spill", unix.MFD_CLOEXEC)
	must(t, err)
	node := budget.New()
	node.SetLimit(budget.DiskBytes, diskBytes)
	c := &churn{
		T: t, rng: rand.New(rand.NewPCG(seed, 0)), now: time.Now(),
		spill: Spill{File: os.NewFile(uintptr(fd), "spill"), Accounts: node.Open("tenant")},
		held:  map[uint64]tree.Entry{}, assigned: map[uint64]bool{},
	}
	c.s, err = Create(t.TempDir(), "mount", "", c.now, c.spill, func(error) {})
	must(t, err)
	t.Cleanup(func() {
		_ = c.s.Close()
		_ = c.spill.File.Close()
	})
	return c
}

// change walks down from the root and changes the names on its way.
func (c *churn) change() {
	d := c.s.Root()
	hold := c.rng.IntN(20) == 0
	for range 3 {
		c.now = c.now.Add(TimeResolution)
		e := tree.Entry{Name: fmt.Sprint(c.rng.IntN(30), strings.Repeat("x", 200)), Kind: tree.Dir}
		switch c.rng.IntN(8) {
		case 0:
			must(c.T, d.Remove(e.Name, c.now, d.Generation()))
			return
		case 1, 2:
			e = tree.Entry{Name: e.Name, Kind: tree.File, Size: c.rng.Int64N(9), ETag: "e"}
		case 3:
			must(c.T, d.SetListed(c.now))
		}
		index, changed := put(c.T, d, e, c.now)
		id := d.NodeID(index)
		if changed && c.assigned[id] {
			c.Fatalf("node ID %x was assigned twice", id)
		}
		c.assigned[id] = true
		if hold {
			c.held[id] = e
		}
		if e.Kind == tree.File {
			return
		}
		var err error
		d, err = c.s.DirOf(id, d.Prefix+e.Name[:2]+"/")
		must(c.T, err)
	}
}

// forget releases some nodes with all that are below them.
func (c *churn) forget() {
	for _, id := range slices.Sorted(maps.Keys(c.held)) { // parents first
		owner, _ := c.s.Owner(id)
		_, parentHeld := c.held[owner.ID]
		if c.rng.IntN(3) == 0 || (owner.ID != RootID && !parentHeld) {
			delete(c.held, id)
		}
	}
}

// listing returns what a reader of d would see, by position.
func listing(d *Dir) map[uint32]string {
	shown := make(map[uint32]string)
	for i := range d.Indexes {
		e, gone := d.Entry(d.Current(i))
		if !gone && !d.View(i, false).Replaces {
			shown[i] = fmt.Sprint(d.Current(i), e)
		}
	}
	return shown
}

// state describes everything that must survive a compaction or a restart.
func (c *churn) state() string {
	dirs := map[uint64]string{}
	for _, d := range c.s.AllDirs() {
		dirs[d.ID] = fmt.Sprint(d.Serial, d.Prefix, d.Len(), d.Records(), d.Listed().UnixNano(), d.Evicted(), listing(d))
	}
	return fmt.Sprint(c.s.Counts(), c.s.Records(), dirs)
}

func (c *churn) sweep(level int) {
	ctx := c.Context()
	before := listing(c.s.Root())
	w := c.s.BeginSweep(func(id uint64) bool { return c.held[id].Name != "" })
	defer w.End()
	must(c.T, w.DropDirs(ctx, level > 0))
	for _, d := range c.s.AllDirs() {
		if level > 1 {
			must(c.T, w.Evict(d, w.Unheld(ctx, d, true), c.now.UnixNano()))
		} else {
			must(c.T, w.DropObsolete(d, w.Unheld(ctx, d, false)))
		}
	}
	if level <= 1 && !maps.Equal(before, listing(c.s.Root())) {
		c.Fatal("a sweep changed the listing of the root")
	}
}

func (c *churn) restart() {
	var log *os.File
	if f := c.s.File(); f != nil {
		fd, err := unix.Dup(int(f.Fd()))
		must(c.T, err)
		log = os.NewFile(uintptr(fd), f.Name())
	}
	must(c.T, c.s.Close())
	var err error
	c.s, err = OpenFile(log, "mount", c.now, c.spill, func(error) {})
	must(c.T, err)
}

func allocatedBytes(f *os.File) int64 {
	var st unix.Stat_t
	if f == nil || unix.Fstat(int(f.Fd()), &st) != nil {
		return 0
	}
	return st.Blocks * 512
}

// check verifies the held nodes, and that the charges cover what is allocated.
func (c *churn) check() {
	for id, want := range c.held {
		d, index := c.s.Owner(id)
		if d == nil {
			c.Fatalf("held node %x is lost", id)
		}
		if got, _ := d.Entry(index); got != want {
			c.Fatalf("held node %x is %+v, want %+v", id, got, want)
		}
	}
	memory := c.s.Records() * entryBytes
	for _, d := range c.s.AllDirs() {
		memory += dirCost(d.Prefix)
	}
	if spilled := allocatedBytes(c.spill.File); c.s.spilled.Used() < spilled {
		c.Fatalf("charged %d bytes for a spill of %d", c.s.spilled.Used(), spilled)
	}
	const extentTree = 16 << 10 // the file system's own blocks
	disk := allocatedBytes(c.s.File()) - extentTree
	if c.s.memory.Used() < memory || c.s.disk.Used() < disk {
		c.Fatalf("charged %d and %d bytes, allocated %d and %d", c.s.memory.Used(), c.s.disk.Used(), memory, disk)
	}
}

// failAfter is a context that is canceled after some calls of Err.
type failAfter struct {
	context.Context
	calls *int
}

func (f failAfter) Err() error {
	*f.calls--
	if *f.calls < 0 {
		return context.Canceled
	}
	return nil
}

// Held nodes survive any sequence of sweeps, compactions, aborted compactions and restarts, and
// usage returns to that of an empty store, whether the log is on disk, in memory or in both.
func TestRandomSweeps(t *testing.T) {
	for _, diskBytes := range []int64{budget.Unlimited, 2 << 20, 0} {
		c := newChurn(t, diskBytes)
		for range 40 {
			for range c.rng.IntN(1500) {
				c.change()
			}
			c.forget()
			c.sweep(c.rng.IntN(3))
			want := c.state()
			calls := []int{1 << 30, len(c.s.AllDirs()) / 2}[c.rng.IntN(2)]
			_ = c.s.Compact(failAfter{t.Context(), &calls}) // may be aborted, or find no space
			if c.rng.IntN(3) == 0 {
				c.restart()
			}
			if got := c.state(); got != want {
				t.Fatal("a compaction or restart changed the state")
			}
			c.check()
		}
		clear(c.held)
		c.sweep(2)
		must(t, c.s.Compact(t.Context()))
		c.restart()
		c.check()
		if used := c.s.memory.Used() + c.s.spilled.Used() + c.s.disk.Used(); c.s.Records() != 0 || used > 2*segmentBytes+minGarbageBytes {
			t.Errorf("%d records and %d bytes remain", c.s.Records(), used)
		}
	}
}

// An observedDisk reports each charge, while it is in effect.
type observedDisk struct {
	limit   int64
	charged func(bytes int64)
}

func (d observedDisk) Limit() (bytes, inodes int64) { return d.limit, budget.Unlimited }

func (d observedDisk) MakeRoom(_ context.Context, bytes, _ int64) error {
	d.charged(bytes)
	return nil
}

// However little is free, a compaction leaves as much as it borrows.
func TestCompactionLeavesSpaceForOthers(t *testing.T) {
	c := newChurn(t, budget.Unlimited)
	for i := range 12_000 {
		e := tree.Entry{Name: fmt.Sprint(i%3000, strings.Repeat("x", 200)), Kind: tree.File, Size: int64(i), ETag: "e"}
		c.now = c.now.Add(TimeResolution)
		put(t, c.s.Root(), e, c.now)
	}
	c.sweep(0)
	node := c.spill.Accounts.Budget()
	compacted := false
	for limit := c.s.disk.Used(); !compacted && limit < 64<<20; limit += extentBytes {
		node.SetDisk(observedDisk{limit, func(borrowed int64) {
			compacted = true
			system := node.Open(budget.System)
			defer system.Close()
			if !system.Account(budget.DiskBytes).Fits(borrowed) {
				t.Errorf("the copy took %d bytes and left less, with a limit of %d", borrowed, limit)
			}
		}})
		if err := c.s.Compact(t.Context()); !errors.Is(err, budget.ErrExhausted) {
			must(t, err)
		}
	}
	if !compacted {
		t.Error("the log was never compacted")
	}
}

func TestNodeUsedDuringSweepIsKept(t *testing.T) {
	now := time.Now()
	s := create(t, t.TempDir(), now)
	index, _ := put(t, s.Root(), tree.Entry{Name: "d", Kind: tree.Dir}, now)
	id := s.Root().NodeID(index)
	d, err := s.DirOf(id, "d/")
	must(t, err)
	w := s.BeginSweep(func(uint64) bool {
		s.Use(id) // the kernel looks it up just after it has answered
		return false
	})
	must(t, w.DropDirs(t.Context(), true))
	must(t, w.Evict(s.Root(), w.Unheld(t.Context(), s.Root(), true), 1))
	w.End()
	if s.Known(id) != d {
		t.Error("the directory was dropped")
	}
}

// A refused request releases its working memory before it tries again, so the budget no longer looks
// short. The store must go on shrinking for as long as the request waits.
func TestWaitingRequestKeepsStoreShrinking(t *testing.T) {
	c := newChurn(t, budget.Unlimited)
	for c.s.Records() == 0 {
		c.change()
	}
	done := c.s.NeedRoom()
	if !c.s.ShouldShrink() {
		t.Error("the store does not shrink for a waiting request")
	}
	done()
	if c.s.ShouldShrink() {
		t.Error("the store shrinks although nothing waits")
	}
}
