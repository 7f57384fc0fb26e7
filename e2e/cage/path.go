package cage

import (
	"errors"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// maxFramesInFlight bounds the frames in one direction of a path. It covers acknowledgments at 10 Gbit/s and 300 ms.
const maxFramesInFlight = 1 << 17

// A Path describes both directions of a long link. Unlike a server that waits before it responds, it gives TCP a round
// trip to work against: handshakes, slow start and the recovery from a loss take their real time. It runs in this
// process, because not every kernel has netem.
type Path struct {
	RoundTrip   time.Duration // while the link is idle
	RateMbit    int           // including headers; must be positive
	Queue       time.Duration // longest wait for the link, beyond which packets are dropped; 0 means 50 ms
	LossPercent float64       // of the packets, each lost independently
}

// A delayLine carries frames between two TAP devices along a [Path].
type delayLine struct {
	ends  [2]*os.File
	tasks sync.WaitGroup

	frames    atomic.Int64 // delivered
	lateNanos atomic.Int64 // sum over those frames of the time since they were due
}

// A delivery is a frame and its time of arrival.
type delivery struct {
	frame frame
	due   time.Time
}

// startDelayLine takes ownership of the two devices.
func startDelayLine(p Path, a, b *os.File) *delayLine {
	l := &delayLine{ends: [2]*os.File{a, b}}
	for i, from := range l.ends {
		inFlight := make(chan delivery, maxFramesInFlight)
		l.tasks.Go(func() { receive(from, &sender{Path: p}, inFlight) })
		l.tasks.Go(func() { l.deliver(inFlight, l.ends[1-i]) })
	}
	return l
}

func (l *delayLine) close() error {
	defer l.tasks.Wait()
	return errors.Join(l.ends[0].Close(), l.ends[1].Close())
}

// receive reads frames until the device is closed.
func receive(from *os.File, s *sender, inFlight chan<- delivery) {
	defer close(inFlight)
	buffer := make([]byte, maxFrameBytes)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		for _, d := range s.send(buffer[:n], time.Now()) {
			inFlight <- d
		}
	}
}

func (l *delayLine) deliver(inFlight <-chan delivery, to *os.File) {
	for d := range inFlight {
		time.Sleep(time.Until(d.due))
		_, _ = to.Write(d.frame) // a device that is down loses the frame
		l.frames.Add(1)
		l.lateNanos.Add(int64(time.Since(d.due)))
	}
}

// A sender is the queue in front of one direction of a path.
type sender struct {
	Path
	idleAt time.Time // when the link has sent all that is queued
}

// send decides the fate of each packet in f. It returns a copy of each run of packets that will arrive.
func (s *sender) send(f frame, now time.Time) (runs []delivery) {
	if s.idleAt.Before(now) {
		s.idleAt = now
	}
	packets, wireBytes := f.packets()
	packetTime := time.Duration(wireBytes) * 8 * time.Microsecond / time.Duration(packets*s.RateMbit)
	first := 0
	for i := range packets + 1 {
		overflows := s.idleAt.Sub(now) > s.Queue
		if i < packets && !overflows && 100*rand.Float64() >= s.LossPercent {
			s.idleAt = s.idleAt.Add(packetTime)
			continue
		}
		if first < i {
			runs = append(runs, delivery{f.cut(first, i), s.idleAt.Add(s.RoundTrip / 2)})
		}
		first = i + 1
	}
	return runs
}

// PathLateness returns the mean time by which the host's [Path] has delivered frames too late. Above about 5 ms, the
// machine is too busy for a timing to be valid. It is 0 for a host without a path.
func (h *Host) PathLateness() time.Duration {
	if h.line == nil {
		return 0
	}
	return time.Duration(h.line.lateNanos.Load() / max(1, h.line.frames.Load()))
}
