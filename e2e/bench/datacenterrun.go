package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
	"github.com/shardwell/shardwell/e2e/slowed"
)

// All rates and times of a site are those of its slowed clock.
const (
	siteLatency    = 50 * time.Millisecond // of the origin
	siteStreamRate = 80e6                  // bytes per second of one origin request
	// siteInterval is the resolution of a run's timeline.
	siteInterval = 200 * time.Millisecond
	// exclusionIntervals is how many of those pass between two looks at the slow members.
	exclusionIntervals = 25
	// minRetransmitTimeout is Linux's default.
	minRetransmitTimeout = 200 * time.Millisecond
	// frameOverhead is the size of a full Ethernet frame divided by that of its TCP payload.
	frameOverhead = (cage.JumboMTU + 14.0) / (cage.JumboMTU - 52)
)

// A siteShape describes the cluster and the amount of data of a datacenter row.
type siteShape struct {
	nodes, drives int
	gbit          float64
	memory        string
	slow          int
	gib           float64       // for each node
	switchKiB     int           // buffer of each switch port; 0 for a queue of 1 ms at both ends of a link
	rto           time.Duration // TCP's least retransmission timeout; 0 for minRetransmitTimeout

	preload   bool // the setup reads that much data
	sickDrive bool // from faultStart, the drive of the last node has a tenth of the link's rate
}

// linkRate returns the payload bytes per second of each link.
func (s siteShape) linkRate() float64 { return s.gbit * 1e9 / 8 }

// drive returns the rates of a node's drives, which form one RAID 0 array.
func (s siteShape) drive() slowed.Drive {
	return slowed.Drive{WriteRate: 3e9 * float64(s.drives), ReadRate: 6e9 * float64(s.drives)}
}

func (s siteShape) bytes() int64 { return int64(s.gib * (1 << 30)) }

func (s siteShape) String() string {
	return fmt.Sprintf("%d nodes with %g Gbit/s, %s of memory, %d drives and %g GiB each; clock slowed %d times",
		s.nodes, s.gbit, s.memory, s.drives, s.gib, s.slow)
}

// A site is a cluster whose clock slows down after the setup. Its origin and readers run in this process, on the
// real clock, and convert their rates and times.
type site struct {
	siteShape
	*cluster.Cluster
	clock    slowed.Clock
	store    *zeroStore
	shaped   bool
	evidence map[string]any
	busiest  float64 // the largest share of the machine's CPU time that was in use during a siteInterval
}

// errShortOfCPU reports a run in which the processors may have been the limit.
var errShortOfCPU = errors.New("the machine was short of CPU time")

// withSite starts a site, and calls run, which must call [site.measure].
func (o *datacenterOptions) withSite(
	shape siteShape, run func(*site) (float64, error),
) (float64, map[string]any, error) {
	binary, err := o.binary()
	if err != nil {
		return 0, nil, err
	}
	dir, err := os.MkdirTemp("", "bench-origin")
	if err != nil {
		return 0, nil, err
	}
	defer os.RemoveAll(dir)
	s := &site{siteShape: shape, evidence: make(map[string]any)}
	s.store, err = newZeroStore(dir, siteStreamRate/float64(shape.slow))
	if err != nil {
		return 0, nil, err
	}
	setup := o.setup + time.Duration(shape.nodes)*2*time.Second
	if shape.preload {
		setup += joinLead + time.Duration(shape.gib*8)*time.Second
	}
	if shape.preload && shape.sickDrive { // the data of all nodes
		setup += time.Duration(shape.gib*8) * time.Second
	}
	s.clock = slowed.Clock{From: time.Now().Add(setup), Factor: shape.slow}
	opts := cluster.Options{
		Origin: origin.Options{Store: s.store}, Binary: binary, Env: slowed.Env(s.clock, shape.drive()),
		Flags: []string{"--memory", shape.memory, "--background-fill", "auto"}, // the default, unlike in tests
	}
	opts.Flags = append(opts.Flags, o.flags...)
	if shape.sickDrive {
		last := fmt.Sprint("n", shape.nodes)
		opts.Env = append(opts.Env, slowed.DriveFault(last, s.clock.From.Add(faultStart), shape.linkRate()/10))
	}
	var value float64
	err = with(opts, func(c *cluster.Cluster) (err error) {
		s.Cluster = c
		for range shape.nodes {
			if _, err := c.AddNode(); err != nil {
				return err
			}
		}
		if err := c.WaitMembers(shape.nodes); err != nil {
			return err
		}
		value, err = run(s)
		return err
	})
	if err == nil && s.busiest > o.maxBusy {
		err = fmt.Errorf("%w: %.2f of it was in use; raise -dc-slow", errShortOfCPU, s.busiest)
	}
	return value, s.evidence, err
}

// putShards creates count shards in a directory, and returns their keys.
func (s *site) putShards(dir string, count int) (keys []string, err error) {
	for i := range count {
		keys = append(keys, fmt.Sprintf("%s/train-%06d.tar", dir, i))
		if err := s.store.put(keys[i], siteShardBytes); err != nil {
			return nil, err
		}
	}
	return keys, nil
}

// link returns the real limits of a healthy link.
func (s *site) link() cage.Link {
	return cage.Link{
		RateMbit:  int(math.Round(s.gbit * 1000 * frameOverhead / float64(s.slow))),
		QueueMS:   int(s.clock.Real(time.Millisecond).Milliseconds()),
		SwitchKiB: s.switchKiB,
	}
}

// shape slows the links, TCP's timeout and the origin as much as the clock, unless it has already done so.
func (s *site) shape() error {
	if s.shaped {
		return nil
	}
	s.shaped = true
	s.Origin.SetProfile(origin.Profile{
		Rate: int64(siteStreamRate) / int64(s.slow), FirstByte: s.clock.Real(siteLatency),
	})
	hosts := []*cage.Host{s.Origin.Host}
	for _, n := range s.Nodes {
		hosts = append(hosts, n.Host)
		if err := n.Host.Shape(s.link()); err != nil {
			return err
		}
	}
	rto := s.clock.Real(cmp.Or(s.rto, minRetransmitTimeout))
	for _, h := range hosts {
		if err := errors.Join(h.UseLargePackets(), h.SetMinRetransmitTimeout(rto)); err != nil {
			return err
		}
	}
	return nil
}

// measure calls work when the clock has slowed down, and returns how long it took. It records the load of the
// machine and of the links.
func (s *site) measure(work func() error) (time.Duration, error) {
	if err := s.shape(); err != nil {
		return 0, err
	}
	if late := time.Since(s.clock.From); late > 0 {
		return 0, fmt.Errorf("the setup ended %v late: raise -dc-setup", late.Round(time.Second))
	}
	s.clock.SleepUntil(0)
	s.Origin.Reset()
	done := make(chan struct{})
	sampled := make(chan error, 1)
	go func() { sampled <- s.sample(done) }()
	busy, err := machineShare(work)
	took := s.clock.Now()
	close(done)
	err = errors.Join(err, <-sampled)
	s.busiest = max(s.busiest, busy)
	s.evidence["machineBusy"] = busy
	s.evidence["machineBusiest"] = s.busiest
	s.evidence["seconds"] = took.Seconds()
	s.evidence["realSeconds"] = math.Round(s.clock.Real(took).Seconds())
	return took, err
}

// sample records the load in each siteInterval until done is closed.
func (s *site) sample(done <-chan struct{}) error {
	var shares []float64
	for ended := false; !ended; {
		before, err := receivedBytes(s.Nodes...)
		if err != nil {
			return err
		}
		busy, busyErr := machineShare(func() error {
			select {
			case <-done:
				ended = true
			case <-time.After(s.clock.Real(siteInterval)):
			}
			return nil
		})
		after, err := receivedBytes(s.Nodes...)
		if len(shares)%exclusionIntervals == 0 || ended {
			err = errors.Join(err, s.recordExclusions())
		}
		if err := errors.Join(busyErr, err); err != nil {
			return err
		}
		if !ended {
			s.busiest = max(s.busiest, busy)
			share := float64(after-before) / float64(len(s.Nodes)) / s.linkRate() / siteInterval.Seconds()
			shares = append(shares, math.Round(100*share)/100)
		}
	}
	s.evidence["receivedShareOfLink"] = shares
	return nil
}

// receivedBytes returns the bytes that the nodes' interfaces have received.
func receivedBytes(nodes ...*cluster.Node) (sum int64, _ error) {
	for _, n := range nodes {
		bytes, _, err := n.Host.Bytes()
		if err != nil {
			return 0, err
		}
		sum += bytes
	}
	return sum, nil
}

// recordCopies records and returns what the origin has sent, as a multiple of the given bytes.
func (s *site) recordCopies(bytes int64) float64 {
	gets := s.Origin.Requests().Of(origin.OpGet)
	copies := float64(gets.Bytes()) / float64(bytes)
	s.evidence["originCopies"] = copies
	s.evidence["originGETs"] = len(gets)
	return copies
}

// rankRate is how many bytes per second one process can read from a mount or write to it.
const rankRate = 2e9

// pacer returns a function that delays one process, so that the bytes that it reports stay within rankRate.
func (s *site) pacer() func(bytes int) {
	var due time.Duration
	return func(bytes int) {
		const credit = 5 * time.Millisecond // for the time that the call itself took
		due = max(due, s.clock.Now()-credit) + time.Duration(float64(bytes)/rankRate*float64(time.Second))
		s.clock.SleepUntil(due)
	}
}
