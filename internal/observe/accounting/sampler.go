package accounting

import (
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/kernel"
)

const (
	// These limits keep a sample of one mount below about a millisecond of reads from /proc.
	maxNewThreads = 32
	maxInspected  = 4
	// maxUnanswered is how long a wait for a peer's first block stays unattributed. An unresponsive peer is abandoned
	// sooner, so a longer wait means that the peer is waiting for the origin.
	maxUnanswered = 3 * time.Second
	// minStarvedDelay exceeds a time slice of the kernel's scheduler.
	minStarvedDelay = 10 * time.Millisecond
	// starvedSteps is roughly how often the daemon needs a CPU in the course of one request.
	starvedSteps = 10
	// unknownProcess stands for all threads that are not visible in /proc.
	unknownProcess = 0
)

// A reader is a process that has used the mount within the last maxPause.
type reader struct {
	thread uint32 // the latest that sent a request
	seen   time.Time

	last       threadState // when lastThread was last found in state R
	lastThread uint32
}

// A tick describes the moment of a sample.
type tick struct {
	now     time.Time
	elapsed time.Duration // since the previous sample; the sample stands for this time
	late    time.Duration // how long the daemon waited for a CPU to take the sample
}

// starves reports whether the daemon's wait for a CPU is a large part of the time that w has taken.
func (t tick) starves(w kernel.Wait) bool {
	return t.late > minStarvedDelay && t.late*starvedSteps > t.now.Sub(w.Since)
}

// An unanswered is sampled time whose cause is not known yet.
type unanswered struct {
	time  time.Duration
	since time.Time
}

// A sampler divides the time of a mount's processes among the causes. It is not safe for concurrent use.
type sampler struct {
	inspect inspectFunc

	active time.Duration
	waited [activity.NumCauses]time.Duration

	readers    map[uint32]*reader // by process
	processes  map[uint32]uint32  // by thread; cleared once per maxPause, because IDs are reused
	cleared    time.Time
	unanswered map[*activity.Trace]unanswered
	pause      time.Duration // since the mount was last in use
}

func newSampler(inspect inspectFunc) *sampler {
	return &sampler{
		inspect: pauseAfterCostly(inspect), readers: make(map[uint32]*reader), processes: make(map[uint32]uint32),
		unanswered: make(map[*activity.Trace]unanswered), pause: maxPause,
	}
}

// add accounts for one sample. Each process that uses the mount has an equal share of the time.
func (s *sampler) add(t tick, sample fuse.Sample) {
	s.resolveUnanswered(t.now)
	maps.DeleteFunc(s.readers, func(_ uint32, r *reader) bool { return t.now.Sub(r.seen) > maxPause })
	// An idle mount may be between two batches or between two jobs. Only the length of the pause tells which, so its
	// time is held back until the next use.
	if len(sample.Waits) == 0 && len(sample.Callers) == 0 && sample.OpenFiles == 0 {
		s.pause += t.elapsed
		return
	}
	if s.pause < maxPause { // the job was working on what it had read
		s.active += s.pause
	}
	s.pause = 0

	// A process with a request in progress has waited for its whole share. The others can lose time where the daemon
	// does not see it, as in a passthrough read. Only a few of them are inspected, and their mean stands for all.
	waits := s.findReaders(t.now, sample)
	others, meanLoss := s.inspectOthers(t.now, sample, waits)
	if len(waits)+others == 0 {
		s.active += t.elapsed
		return
	}
	share := t.elapsed / time.Duration(len(waits)+others)
	s.active += share * time.Duration(others)
	for cause, fraction := range meanLoss {
		s.waited[cause] += time.Duration(fraction * float64(share) * float64(others))
	}
	for _, w := range waits {
		s.addWait(t, w, share)
	}
}

func (s *sampler) addWait(t tick, w kernel.Wait, share time.Duration) {
	cause, trace := w.Trace.Current()
	switch {
	case cause == activity.Unanswered:
		u, found := s.unanswered[trace]
		if !found {
			u.since = t.now
		}
		u.time += share
		s.unanswered[trace] = u
		return
	case t.starves(w) && (cause == activity.Disk || cause == activity.Peers):
		cause = activity.CPU // these steps take microseconds if the daemon can run
	}
	s.active += share
	s.waited[cause] += share
}

func (s *sampler) resolveUnanswered(now time.Time) {
	for trace, u := range s.unanswered {
		if now.Sub(u.since) >= maxUnanswered {
			trace.Settle(activity.Origin)
		}
		if cause, ok := trace.Answer(); ok {
			s.active += u.time
			s.waited[cause] += u.time
			delete(s.unanswered, trace)
		}
	}
}

// findReaders updates s.readers and returns the oldest request of each process.
func (s *sampler) findReaders(now time.Time, sample fuse.Sample) map[uint32]kernel.Wait {
	if now.Sub(s.cleared) > maxPause {
		clear(s.processes)
		s.cleared = now
	}
	lookups := 0
	note := func(thread uint32) (process uint32) {
		process, known := s.processes[thread]
		if !known && thread != 0 && lookups < maxNewThreads {
			lookups++
			state, _ := s.inspect(thread) // an error gives unknownProcess
			process = state.process
			s.processes[thread] = process
		}
		if process == unknownProcess || int(process) == os.Getpid() { // the daemon probes a new mount
			return unknownProcess
		}
		if s.readers[process] == nil {
			s.readers[process] = new(reader)
		}
		s.readers[process].thread = thread
		s.readers[process].seen = now
		return process
	}
	waits := make(map[uint32]kernel.Wait)
	for thread, w := range sample.Waits {
		process := note(thread)
		if other, found := waits[process]; !found || w.Since.Before(other.Since) {
			waits[process] = w
		}
	}
	for _, thread := range sample.Callers {
		note(thread)
	}
	if len(s.readers) == 0 { // a large file with passthrough needs no further requests
		for _, thread := range sample.Passthrough {
			note(thread)
		}
	}
	return waits
}

// inspectOthers looks at a few of the readers that have no request in progress. It returns how many such
// readers there are, and the mean fraction of this moment that they lose to each cause.
func (s *sampler) inspectOthers(
	now time.Time, sample fuse.Sample, waits map[uint32]kernel.Wait,
) (others int, meanLoss [activity.NumCauses]float64) {
	candidates := slices.DeleteFunc(slices.Collect(maps.Keys(s.readers)), func(process uint32) bool {
		_, waiting := waits[process]
		return waiting
	})
	rand.Shuffle(len(candidates), func(i, j int) { candidates[i], candidates[j] = candidates[j], candidates[i] })
	others = len(candidates)
	inspected := 0
	for _, process := range candidates {
		if inspected == maxInspected {
			break
		}
		r := s.readers[process]
		state, ok := s.inspect(r.thread)
		if !ok || state.process != process || state.inWait { // a shell leaves the work to its child
			delete(s.readers, process)
			others--
			continue
		}
		inspected++
		switch {
		case state.state == 'R':
			meanLoss[activity.CPU] += r.starvation(state)
		case state.state == 'D' && slices.Contains(sample.Passthrough, r.thread):
			meanLoss[activity.Disk]++
			r.seen = now
		case state.inFUSE && slices.Contains(sample.Callers, r.thread):
			meanLoss[activity.CPU]++ // the request is still in the kernel, or is being served inline
		}
	}
	for cause := range meanLoss {
		meanLoss[cause] /= float64(max(1, inspected))
	}
	return others, meanLoss
}

// starvation returns the fraction of its runnable time that the thread has spent without a CPU since the
// previous call, or since it started.
func (r *reader) starvation(now threadState) float64 {
	if r.lastThread != r.thread {
		r.last = threadState{}
	}
	ran, delayed := now.ran-r.last.ran, now.delayed-r.last.delayed
	r.last = now
	r.lastThread = r.thread
	switch {
	case now.ran == 0: // the kernel keeps no such figures
		return 0
	case ran <= 0: // the kernel adds a delay only when it ends
		return 1
	}
	return float64(max(0, delayed)) / float64(ran+max(0, delayed))
}
