package disk

import (
	"context"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// State is a disk's health.
type State uint8

// Disk health states.
const (
	Normal   State = iota
	Unstable       // occasional failures
	Down           // disabled until a probe succeeds
	ReadOnly       // cached data is served, without passthrough; nothing is stored
)

func (s State) String() string { return [...]string{"normal", "unstable", "down", "read-only"}[s] }

// Health thresholds. Each failure adds a point, and points decay exponentially. About four failures
// a minute keep a disk unstable; a burst of twenty takes it down.
const (
	unstablePoints = 3
	downPoints     = 20
	pointsHalfLife = 30 * time.Second
	probeName      = "probe"
	probeBytes     = 4096
)

const (
	// maxPause is how long a disk may fail without storing anything before [Dir.AwaitRecovery] gives up on it. It
	// covers a file system snapshot, or the kernel's reset of an NVMe controller after 30 s.
	maxPause = time.Minute
	// recoveryPoll is short compared with the interval between probes.
	recoveryPoll = 250 * time.Millisecond
)

// health tracks a disk's failure rate. The zero value is Normal.
type health struct {
	mu     sync.Mutex
	points float64
	at     time.Time // time of the last decay
	state  State

	// The latest series of failures. A series ends when the disk stores a block or returns to Normal.
	firstFailure, lastFailure time.Time

	stored   atomic.Bool // a block has been stored since lastFailure
	readOnly atomic.Bool
}

// fail records a failure and reports whether it took the disk down.
func (h *health) fail() (down bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	now := time.Now()
	h.age(now)
	stored := h.stored.Swap(false)
	if stored || h.state == Normal {
		h.firstFailure = now
	}
	h.lastFailure = now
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

// age applies exponential decay to the error score. The caller must hold mu.
func (h *health) age(now time.Time) {
	for ; h.points > 0 && now.Sub(h.at) >= pointsHalfLife; h.at = h.at.Add(pointsHalfLife) {
		h.points /= 2
		if h.points < 0.5 {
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

// State returns the current state. A disk stays Down until a probe succeeds.
func (h *health) State() State {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.state == Unstable {
		h.age(time.Now())
	}
	if h.state != Down && h.readOnly.Load() {
		return ReadOnly
	}
	return h.state
}

// revive moves the disk from Down to Unstable after a successful probe.
func (h *health) revive() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.state = Unstable
	h.points = unstablePoints
	h.at = time.Now()
}

// State returns the disk's health. While it is [Down], Acquire and Put fail, but open files can
// still be read.
func (d *Dir) State() State { return d.health.State() }

// RefusesWrites reports whether the disk of f is [Down] or [ReadOnly].
func (f *File) RefusesWrites() bool {
	state := f.d.State()
	return state == Down || state == ReadOnly
}

// failures returns the times of the first and the last failure of the latest series.
func (h *health) failures() (first, last time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.firstFailure, h.lastFailure
}

// FailedSince reports whether the disk is [Down], or an operation has failed or timed out since t.
func (d *Dir) FailedSince(t time.Time) bool {
	_, last := d.health.failures()
	return !last.Before(t) || d.State() == Down
}

// AwaitRecovery waits while the disk is [Down], and reports whether a failed operation is worth repeating. It returns
// false when ctx is done, or once the disk has been failing for a minute. That time is the disk's and not the
// caller's, so a dead disk delays a long series of operations only once.
func (d *Dir) AwaitRecovery(ctx context.Context) bool {
	for {
		down := d.State() == Down
		first, last := d.health.failures()
		if !down {
			return last.Sub(first) < maxPause // a disk may pass its probes and still fail every write
		}
		if time.Since(first) >= maxPause || backoff.Sleep(ctx, recoveryPoll) != nil {
			return false
		}
	}
}

// failed logs and records a failed operation.
func (d *Dir) failed(op string, id chunk.ObjectID, err error) {
	d.log.Warn(op, "object", id, "error", err)
	d.noteFailure()
}

// noteFailure records a failure that the caller has logged.
func (d *Dir) noteFailure() {
	if d.health.fail() {
		d.log.Error("cache disk disabled after repeated failures", "problem", "disk")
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

// noteReadOnly records an EROFS error.
func (d *Dir) noteReadOnly() {
	if !d.health.readOnly.Swap(true) {
		d.log.Error("cache disk is read-only; serving cached data but storing nothing", "problem", "disk")
	}
}

// probe tests a disk that is down or read-only and re-enables what works.
func (d *Dir) probe() {
	err := d.store.tryDisk()
	if err == nil {
		err = d.store.clearName(d.store.path(cleanName)) // a read-only start leaves it in place
	}
	switch {
	case err == nil:
		d.log.Info("cache disk recovered")
		d.health.readOnly.Store(false)
		d.health.revive()
		d.files.trim(0, d.cfg.MaxOpen) // reopen read-only descriptors on next use
	case errors.Is(err, unix.EROFS) && d.State() == Down:
		if _, err := d.store.readSmall(layoutName); err == nil {
			d.noteReadOnly()
			d.health.revive()
		}
	default:
		d.log.Debug("cannot probe cache disk", "error", err)
	}
}

// openFile opens a file for writing, or only for reading if the disk is read-only.
func (d *Dir) openFile(name string, flag int) (FSFile, error) {
	f, err := d.fs.OpenFile(name, flag, 0o600)
	if !errors.Is(err, unix.EROFS) {
		return f, err
	}
	d.noteReadOnly()
	f, err = d.fs.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	return readOnlyFile{f}, nil
}

// A readOnlyFile marks a file that could not be opened for writing.
type readOnlyFile struct{ FSFile }

func isReadOnly(f FSFile) bool {
	_, ok := f.(readOnlyFile)
	return ok
}
