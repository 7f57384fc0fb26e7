package slow

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/meter"
)

const (
	// timerInterval is the length of the timers whose lateness an examination measures.
	timerInterval = 25 * time.Millisecond
	// A node whose timers are later than maxLateness gives no verdict. Processes on such a machine run in bursts, so
	// one member can seem many times faster than another. If the cores are merely all in use, a timer waits for only
	// one time slice of about 3 ms.
	maxLateness = 10 * time.Millisecond

	// A thread is starved if it takes longer than maxSpinTime to use spinCPUTime. spinCPUTime covers several time
	// slices, so that it outlasts the scheduler's preference for a thread that has slept.
	spinCPUTime = 20 * time.Millisecond
	maxSpinTime = 6 * spinCPUTime
)

// isStarved spins briefly, and reports whether a thread with work to do gets only a small share of a core. Timers can
// miss that, because the scheduler prefers threads that mostly sleep, as those of a waiting reader do.
func isStarved() bool {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	start := time.Now()
	goal := meter.ThreadCPUTime() + spinCPUTime
	for time.Since(start) <= maxSpinTime {
		if meter.ThreadCPUTime() >= goal {
			return false
		}
	}
	return true
}

// timerLateness sleeps repeatedly until ctx ends, and returns by how much it overslept on average. That is how long
// work waits for a processor on this node.
func (d *Detector) timerLateness(ctx context.Context) time.Duration {
	start := time.Now()
	for timers := time.Duration(1); ; timers++ {
		if d.cfg.Sleep(ctx, timerInterval) != nil {
			return max(0, time.Since(start)/timers-timerInterval)
		}
	}
}

// runTimed runs an examination, and also returns the lateness of this node's timers meanwhile.
func (e *examination) runTimed(ctx context.Context) (found *Exclusion, lateness time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	var timing sync.WaitGroup
	timing.Go(func() { lateness = e.d.timerLateness(ctx) })
	found = e.run(ctx)
	cancel()
	timing.Wait()
	return found, lateness
}
