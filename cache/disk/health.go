package disk

import (
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// State is a disk's health.
type State uint8

// The states of a disk.
const (
	Normal   State = iota
	Unstable       // occasional failures
	Down           // disabled until a probe succeeds
)

func (s State) String() string { return [...]string{"normal", "unstable", "down"}[s] }

// Health thresholds. Each failure adds a point, and points decay exponentially. About four failures
// a minute keep a disk unstable; a burst of twenty takes it down.
const (
	unstablePoints = 3
	downPoints     = 20
	pointsHalfLife = 30 * time.Second
	probeName      = "probe"
	probeBytes     = 4096
)

// health tracks a disk's failure rate. The zero value is Normal.
type health struct {
	mu     sync.Mutex
	points float64
	at     time.Time // time of the last decay
	state  State
}

// fail records a failure and reports whether it took the disk down.
func (h *health) fail() (down bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.age(time.Now())
	h.points++
	switch {
	case h.points >= downPoints:
		down = h.state != Down
		h.state = Down
	case h.points >= unstablePoints && h.state == Normal:
		h.state = Unstable
	}
	return down
}

// age halves the points as time passes. Callers hold mu.
func (h *health) age(now time.Time) {
	for ; h.points > 0 && now.Sub(h.at) >= pointsHalfLife; h.at = h.at.Add(pointsHalfLife) {
		if h.points /= 2; h.points < 0.5 {
			h.points = 0
		}
	}
	if h.points == 0 {
		h.at = now
	}
	if h.state == Unstable && h.points < unstablePoints {
		h.state = Normal
	}
}

// State returns the state now. Only a probe ends Down.
func (h *health) State() State {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.state == Unstable {
		h.age(time.Now())
	}
	return h.state
}

// revive moves the disk from Down to Unstable after a successful probe.
func (h *health) revive() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.state, h.points, h.at = Unstable, unstablePoints, time.Now()
}

// State returns the disk's health. While it is [Down], Acquire and Put fail, but open files can
// still be read.
func (d *Dir) State() State { return d.health.State() }

// failed logs and records a failed operation.
func (d *Dir) failed(op string, id chunk.ObjectID, err error) {
	d.log.Warn(op, "object", id, "error", err)
	d.noteFailure()
}

// noteFailure records a failure that the caller has logged.
func (d *Dir) noteFailure() {
	if d.health.fail() {
		d.log.Error("cache disk disabled after repeated failures")
		d.reclaimer.wake()
	}
}

// noteHang records a call that timed out.
func (d *Dir) noteHang(op string) {
	d.stats.Hung.Add(1)
	d.log.Warn("cache disk call timed out", "op", op, "timeout", d.cfg.CallTimeout)
	for range hangPoints {
		d.noteFailure()
	}
}

// probe re-enables the disk if it can write and read back a small file.
func (d *Dir) probe() {
	if err := d.store.tryDisk(); err != nil {
		d.log.Debug("probe cache disk", "error", err)
		return
	}
	d.log.Info("cache disk recovered")
	d.health.revive()
}
