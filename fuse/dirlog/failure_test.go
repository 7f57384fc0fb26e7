package dirlog

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
)

// work makes random changes, and may compact the log.
func (c *churn) work() {
	for range c.rng.IntN(3000) {
		c.change()
	}
	c.forget()
	c.sweep(c.rng.IntN(3))
	if c.rng.IntN(2) == 0 {
		_ = c.s.Compact(c.Context()) // may find no space
	}
}

// restartWithoutDisk loads the log from the spill alone.
func (c *churn) restartWithoutDisk() {
	c.s.spill.GuardIO = nil // so that the file is closed
	must(c.T, c.s.Close())
	var err error
	c.s, err = OpenFile(nil, "mount", c.now, c.spill, func(error) {})
	must(c.T, err)
}

// An evacuated log needs no disk, whether or not it was compacted or had continued in memory before.
func TestEvacuate(t *testing.T) {
	for round := range 12 {
		c := newChurn(t, []int64{budget.Unlimited, 1 << 20}[round%2])
		c.s.spill.Move = func(offset int64) { c.spill.Offset = offset }
		for range round / 2 {
			c.work()
		}
		must(t, c.s.Evacuate())
		if c.s.evacuated.Load() {
			t.Fatal("the log has left a healthy disk")
		}
		c.s.spill.GuardIO = func(string, func() error, func()) error { return unix.EIO }
		want := c.state()
		must(t, c.s.Evacuate())
		if c.state() != want {
			t.Fatal("the evacuation changed the state")
		}
		for range 2 {
			c.work()
			want = c.state()
			c.restartWithoutDisk()
			if c.state() != want {
				t.Fatal("a restart changed the state")
			}
		}
	}
}

// An unreadable page must not crash the process that evacuates the log.
func TestEvacuateReportsLostPages(t *testing.T) {
	c := newChurn(t, budget.Unlimited)
	c.s.spill.Move = func(int64) { t.Error("an incomplete copy was committed") }
	c.work()
	must(t, c.s.File().Truncate(0))
	c.s.spill.GuardIO = func(string, func() error, func()) error { return unix.EIO }
	if err := c.s.Evacuate(); err == nil {
		t.Error("Evacuate succeeded")
	}
}

// The kernel still holds node IDs of a lost log, so its replacement must never assign them. churn.change checks that.
func TestReplacementAssignsNewNodeIDs(t *testing.T) {
	c := newChurn(t, 1<<20)
	c.spill.Move = func(offset int64) { c.spill.Offset = offset }
	c.work()
	must(t, c.s.Close())
	var err error
	c.s, err = Replace("mount", "", c.now, 1, c.spill, func(error) {})
	must(t, err)
	clear(c.held)
	for range 3 {
		c.restartWithoutDisk()
		c.work()
	}
}
