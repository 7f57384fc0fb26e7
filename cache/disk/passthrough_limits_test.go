package disk

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A lender drives a full directory whose objects are lent and returned at random.
type lender struct {
	*testing.T
	rng     *rand.Rand
	d       *Dir
	files   *budget.Files
	objects int
	returns []func() // each ends a loan
	staged  []int64  // sizes of the charged files
}

// skipBackoffs lets the next eviction walk the directory and review the loans.
func skipBackoffs(d *Dir) {
	r := &d.reclaimer
	r.reviewAfter = time.Time{}
	r.pinWalkAfter = time.Time{}
	r.enforceAfter = time.Time{}
	r.copies.walkAfter = time.Time{}
	r.owned.walkAfter = time.Time{}
}

func (l *lender) newContent(prefix string) content {
	l.objects++
	return newContent(fmt.Sprint(prefix, l.objects), testBlock+1+l.rng.IntN(5*testBlock))
}

// store offers c up to three times, with eviction in between, and reports whether it is cached.
func (l *lender) store(c content) bool {
	for range 3 {
		c.offerAll(l.T, l.d)
		if c.isCached(l.d) {
			return true
		}
		skipBackoffs(l.d)
		l.d.reclaimer.work(l.Context())
	}
	return false
}

// lend caches an object and keeps it open or mapped, if the limit allows that.
func (l *lender) lend() {
	c := l.newContent([]string{"m/copy", "m/copy", "m/mix", "m/own"}[l.rng.IntN(4)])
	l.store(c)
	f := c.acquire(l.T, l.d)
	backing, ok := f.Backing()
	switch {
	case !ok:
		f.Release()
	case l.rng.IntN(2) == 0:
		l.returns = append(l.returns, f.Release)
	default:
		mapped := mapLikeKernel(l.T, backing, len(c.data))
		f.Release()
		l.returns = append(l.returns, func() { _ = unix.Munmap(mapped) })
	}
}

func (l *lender) giveBack() {
	if len(l.returns) > 0 {
		i := l.rng.IntN(len(l.returns))
		l.returns[i]()
		l.returns = slices.Delete(l.returns, i, i+1)
	}
}

// fillUp stores owned objects until one does not fit.
func (l *lender) fillUp(dataset string) {
	for {
		c := l.newContent(dataset + "/own")
		c.offerAll(l.T, l.d)
		if !c.isCached(l.d) {
			return
		}
	}
}

func (l *lender) stagedPath(i int) string { return filepath.Join(l.d.Path(), fmt.Sprint("staged", i)) }

// save writes a charged file, which may fail only because of the tenant's share.
func (l *lender) save() error {
	size := (1 + l.rng.Int64N(12)) * testBlock
	if l.files.ChargeShare(size, 1) != nil {
		return nil
	}
	if err := l.files.MakeRoom(l.Context(), size, 1); err != nil {
		return err
	}
	l.staged = append(l.staged, size)
	return os.WriteFile(l.stagedPath(len(l.staged)), make([]byte, size), 0o600)
}

func (l *lender) removeSaved() error {
	n := len(l.staged)
	if n == 0 {
		return nil
	}
	l.files.Release(l.staged[n-1], 1)
	l.staged = l.staged[:n-1]
	return os.Remove(l.stagedPath(n))
}

// pin makes room for a pinned object, stores it, and removes it again.
func (l *lender) pin() error {
	c := l.newContent("p/own")
	if !l.d.MakeRoom(l.Context(), evict.Demand{UpTo: evict.Reserved}, l.d.Allocation().Footprint(small, c.obj, c.obj.Size)) {
		return errors.New("no room for a pin")
	}
	c.offerAll(l.T, l.d)
	if !c.isCached(l.d) {
		return errors.New("a pinned object was not stored in the room that was made for it")
	}
	_, err := l.d.reclaimer.evict(victim(c.id))
	return err
}

func (l *lender) step(dataset string) error {
	skipBackoffs(l.d)
	switch l.rng.IntN(10) {
	case 0, 1, 2:
		l.lend()
	case 3:
		l.giveBack()
	case 4:
		l.fillUp(dataset)
	case 5:
		return l.save()
	case 6:
		return l.removeSaved()
	case 7:
		return l.pin()
	default:
		// Only idle data gives way to every write.
		c := l.newContent([]string{"m/copy", "i/own"}[l.rng.IntN(2)])
		if !l.store(c) && dataset == "i" {
			return fmt.Errorf("%s was not stored", c.obj.Key)
		}
	}
	return nil
}

var loanSeed = flag.Uint64("loan-seed", 1, "seed of the steps of TestLoansNeverCountAsFree")

// Space on loan never counts as free. Whatever is lent, charges, pins and cache writes succeed while
// enough other data can give way to them, and the directory stays within its size and its floor. The
// tenants' shares leave such data at every step.
func TestLoansNeverCountAsFree(t *testing.T) {
	shorttest.Skip(t)
	seed := *loanSeed
	t.Logf("seed %d", seed)
	for _, dataset := range []string{"m", "i"} {
		for _, scarce := range []string{"size", "floor", "inodes"} {
			t.Run(dataset+"/"+scarce, func(t *testing.T) {
				l := newLender(t, seed, scarce)
				for step := range 150 {
					if err := l.step(dataset); err != nil {
						t.Fatalf("step %d: %v", step, err)
					}
					l.checkLimits()
				}
				for len(l.returns) > 0 {
					l.giveBack()
				}
				reviewNow(l.d)
				if l.d.space.lent != (usage{}) {
					t.Errorf("%+v is still on loan", l.d.space.lent)
				}
				checkAccounting(t, l.d)
			})
		}
	}
}

func newLender(t *testing.T, seed uint64, scarce string) *lender {
	const room = 256 * testBlock
	var cfg Config
	switch scarce {
	case "size":
		cfg = testConfig(mountSmall(t, "size=64m", 0))
		cfg.SizeBytes = room
	case "floor":
		cfg = testConfig(mountSmall(t, fmt.Sprint("size=", 2*room), 0))
		cfg.Floor.Bytes = room
	case "inodes":
		cfg = testConfig(mountSmall(t, "size=256m,nr_inodes=900", 0))
		cfg.Floor.InodePercent = 25
	}
	cfg.MaxOpen = 1000
	cfg.Policy = &testPolicy{classes: map[string]evict.Class{"p": evict.Pinned, "i": evict.Idle}}
	l := &lender{T: t, rng: rand.New(rand.NewPCG(seed, 0)), d: openDir(t, cfg)}
	b := budget.New()
	l.d.SetBudget(b)
	l.files = b.Open("writer").Files()
	t.Cleanup(func() {
		for len(l.returns) > 0 {
			l.giveBack()
		}
	})
	return l
}

func (l *lender) checkLimits() {
	cfg := l.d.cfg
	space, err := OS{}.Statfs(cfg.Path)
	withoutSaves := space.Above(cfg.Floor)
	for _, size := range l.staged {
		withoutSaves = withoutSaves.Plus(Amount{size, 1})
	}
	keepsFloors := withoutSaves.Covers(Amount{}) && space.Above(cfg.Floor.ForSaves()).Covers(Amount{})
	if err != nil || !keepsFloors || (cfg.SizeBytes > 0 && space.UsedBytes > cfg.SizeBytes) {
		l.Fatalf("the file system has %+v, with size %d and floor %+v: %v", space, cfg.SizeBytes, cfg.Floor, err)
	}
}

// lendOpen stores c and keeps it on loan until the test ends.
func (c content) lendOpen(t *testing.T, d *Dir) *File {
	t.Helper()
	f := c.acquire(t, d)
	t.Cleanup(f.Release)
	c.putAll(t, f)
	if _, ok := f.Backing(); !ok {
		t.Fatalf("%s does not use passthrough", c.obj.Key)
	}
	return f
}

// A movingPolicy owns either everything or nothing.
type movingPolicy struct {
	testPolicy
	owns bool
}

func (p *movingPolicy) Owns(chunk.Object, chunk.ObjectID, uint32) bool { return p.owns }

// A lent object takes the same room from owned blocks, whichever node owns it.
func TestLoansFollowOwnership(t *testing.T) {
	p := &movingPolicy{owns: true}
	cfg := testConfig(memoryDir(t))
	cfg.SizeBytes = 128 * testBlock
	cfg.Policy = p
	d := openDir(t, cfg)
	plannable := d.Warmable().Bytes
	f := newContent("m/moves", 32*testBlock).lendOpen(t, d)
	want := d.space.read().freeForOwned.Bytes
	for _, owns := range []bool{false, true, false} {
		p.owns = owns
		f.stored.Load().recount()
		if got := d.space.read().freeForOwned.Bytes; got != want {
			t.Errorf("owned %t: %d bytes are free, want %d", owns, got, want)
		}
	}
	if taken := plannable - d.Warmable().Bytes; taken < 31*testBlock {
		t.Errorf("a lent copy of 32 blocks takes only %d bytes from warm-ups", taken)
	}
}

// The budget does not offer the space of a pinned object on loan, and does not count it twice.
func TestPinnedLoansCountOnce(t *testing.T) {
	for _, classWhenLent := range []evict.Class{evict.Pinned, evict.Protected} {
		p := &testPolicy{classes: map[string]evict.Class{"p": classWhenLent}}
		cfg := testConfig(memoryDir(t))
		cfg.SizeBytes = 128 * testBlock
		cfg.Policy = p
		d := openDir(t, cfg)
		b := budget.New()
		d.SetBudget(b)
		_, before := b.Usage(budget.DiskBytes)
		newContent("p/own", 32*testBlock).lendOpen(t, d)
		p.set("p", evict.Pinned)
		reviewNow(d)
		d.reclaimer.findVictims(t.Context())
		b.UpdateDiskLimit()
		used, limit := b.Usage(budget.DiskBytes)
		if taken := (before - limit + used) / testBlock; taken != 32 {
			t.Errorf("lent as %v: 32 blocks take %d from the budget", classWhenLent, taken)
		}
	}
}

// More loans than a selection holds must not hide the victims behind them.
func TestLentObjectsAreNoCandidates(t *testing.T) {
	d := openDir(t, testConfig(memoryDir(t)))
	c := newContent("key", 4*testBlock)
	f := c.acquire(t, d)
	c.putAll(t, f)
	backing, ok := f.Backing()
	if !ok {
		t.Fatal("not eligible for passthrough")
	}
	defer unix.Munmap(mapLikeKernel(t, backing, len(c.data)))
	f.Release()
	if _, ok := next(d); ok {
		t.Error("a mapped object is a candidate for eviction")
	}
}
