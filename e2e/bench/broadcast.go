package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// broadcastQueueMS is the queue length of each link, long enough that concurrent flows do not
// starve.
const broadcastQueueMS = 50

// broadcastPoll is the interval at which fault injection checks progress.
const broadcastPoll = 50 * time.Millisecond

// A broadcaster measures broadcasts in one cluster. Each round reads a new object.
type broadcaster struct {
	b       *bench
	c       *cluster.Cluster
	client  *cage.Host
	size    int64
	serial  int
	lateDir string // mount point on the last node
	// before, if not nil, is called with each object's key before the read.
	before func(key string) error
}

// A broadcastResult holds the measurements of one broadcast.
type broadcastResult struct {
	T          time.Duration   // time until the last node finished
	Each       []time.Duration // time per node
	Origin     int64           // response body bytes sent by the origin
	OriginWire int64           // bytes sent on the origin's interface
	Sent, Recv []int64         // bytes per node interface
	Goodput    float64         // bytes per second of a single GET over one link
}

// efficiency returns (S/B)/T: the time for one link to carry the object, divided by the time taken.
func (k broadcastResult) efficiency(size int64) float64 {
	return float64(size) / k.Goodput / k.T.Seconds()
}

// broadcastLink returns the link of every host.
func (b *bench) broadcastLink() cage.Link {
	return cage.Link{RateMbit: b.mbit, QueueMS: broadcastQueueMS}
}

// broadcastIn runs f on a new cluster of n nodes.
func (b *bench) broadcastIn(n int, opts cluster.Options, f func(*broadcaster) error) error {
	opts.Nodes, opts.OriginLink, opts.NodeLink = n, b.broadcastLink(), b.broadcastLink()
	if b.streamMBps > 0 {
		opts.OriginLink = cage.Link{}
	}
	opts.Flags = append(opts.Flags, b.flags...)
	return with(opts, func(c *cluster.Cluster) error {
		x, err := b.newBroadcaster(c)
		if err != nil {
			return err
		}
		if b.trace {
			defer func() { say("%s", c.Logs(40)) }()
		}
		return f(x)
	})
}

// newBroadcaster returns a broadcaster for a cluster whose links are already shaped.
func (b *bench) newBroadcaster(c *cluster.Cluster) (*broadcaster, error) {
	h, err := c.Cage.Host("client")
	if err != nil {
		return nil, err
	}
	if err := h.Shape(b.broadcastLink()); err != nil {
		return nil, err
	}
	return &broadcaster{b: b, c: c, client: h, size: b.broadcastMiB << 20}, nil
}

// object uploads a new object.
func (x *broadcaster) object() (key string, data dataset.Random, err error) {
	x.serial++
	data = dataset.Random{Seed: seed + uint64(x.serial), Size: x.size}
	key = fmt.Sprintf("broadcast%d/ckpt", x.serial)
	return key, data, put(x.c, key, data.Reader(), x.size)
}

// plainGet measures B, the throughput of one GET in bytes per second.
func (x *broadcaster) plainGet(key string) (float64, error) {
	url, err := x.c.Origin.Presign(context.Background(), bucket, key)
	if err != nil {
		return 0, err
	}
	n := min(x.size, 64<<20)
	begin := time.Now()
	if err := getWhole(clientOf(x.client), url, 0, n); err != nil {
		return 0, err
	}
	return float64(n) / time.Since(begin).Seconds(), nil
}

// mounts mounts the object's directory on every running node and returns the object's paths.
func (x *broadcaster) mounts(key string) (paths []string, err error) {
	for _, n := range x.c.Nodes {
		if !n.Running() {
			paths = append(paths, "")
			continue
		}
		dir, err := n.Mount("s3://" + bucket + "/" + filepath.Dir(key))
		if err != nil {
			return nil, err
		}
		paths = append(paths, filepath.Join(dir, filepath.Base(key)))
	}
	return paths, nil
}

// counters returns the byte counters of the nodes' interfaces.
func (x *broadcaster) counters() (recv, sent []int64, err error) {
	for _, n := range x.c.Nodes {
		r, s, err := n.Host.Bytes()
		if err != nil {
			return nil, nil, err
		}
		recv = append(recv, r)
		sent = append(sent, s)
	}
	return recv, sent, nil
}

// A fault runs during a broadcast. The progress function returns the bytes that a node has
// received.
type fault func(progress func(node int) int64) error

// run reads a new object on the given nodes concurrently while during, if not nil, runs. Killed
// readers do not count toward T.
func (x *broadcaster) run(readers []int, during fault) (k broadcastResult, err error) {
	key, data, err := x.object()
	if err != nil {
		return k, err
	}
	k.Goodput, err = x.plainGet(key)
	if err != nil {
		return k, err
	}
	if x.b.streamMBps > 0 {
		x.c.Origin.SetProfile(cloudProfile(x.b.streamMBps))
		defer x.c.Origin.SetProfile(origin.Profile{})
	}
	paths, err := x.mounts(key)
	if err != nil {
		return k, err
	}
	x.lateDir = filepath.Dir(paths[len(paths)-1])
	if x.before != nil {
		if err := x.before(key); err != nil {
			return k, err
		}
	}
	recv, sent, err := x.counters()
	if err != nil {
		return k, err
	}
	x.c.Origin.Reset()
	_, wire, err := x.c.Origin.Host.Bytes()
	if err != nil {
		return k, err
	}
	stopTrace := x.trace()
	k.Each = make([]time.Duration, len(readers))
	faulty := make(chan error, 1)
	if during == nil {
		faulty <- nil
	} else {
		go func() {
			faulty <- during(func(node int) int64 {
				r, _, _ := x.c.Nodes[node].Host.Bytes()
				return r - recv[node]
			})
		}()
	}
	k.T, err = atOnce(len(readers), func(i int) error {
		d, err := readFile(paths[readers[i]], x.size)
		if err != nil && x.killed(readers[i]) {
			return nil
		}
		k.Each[i] = d
		return err
	})
	k.T = slices.Max(k.Each)
	stopTrace()
	err = errors.Join(err, <-faulty)
	if err != nil {
		return k, err
	}
	k.Origin = x.c.Origin.Requests().Bytes()
	_, after, err := x.c.Origin.Host.Bytes()
	if err != nil {
		return k, err
	}
	k.OriginWire = after - wire
	recv2, sent2, err := x.counters()
	if err != nil {
		return k, err
	}
	for i := range recv2[:len(recv)] {
		k.Recv = append(k.Recv, recv2[i]-recv[i])
		k.Sent = append(k.Sent, sent2[i]-sent[i])
	}
	say("broadcast of %d MiB to %d nodes: T %.1f s, S/B %.1f s, efficiency %.3f, origin copies %.3f, max/mean sent %.2f, requests %s",
		x.size>>20, len(readers), k.T.Seconds(), float64(x.size)/k.Goodput, k.efficiency(x.size), float64(k.Origin)/float64(x.size), maxOver(k.Sent), x.c.Origin.Requests())
	if x.serial == 1 {
		if err := x.compare(paths, readers, data); err != nil {
			return k, err
		}
	}
	for i, n := range x.c.Nodes {
		if i < len(paths) && paths[i] != "" && n.Running() {
			if err := n.Umount(filepath.Dir(paths[i])); err != nil {
				return k, err
			}
		}
	}
	return k, nil
}

// compare rereads the object on all readers concurrently and verifies its contents.
func (x *broadcaster) compare(paths []string, readers []int, data dataset.Random) error {
	_, err := atOnce(len(readers), func(i int) error {
		if !x.c.Nodes[readers[i]].Running() {
			return nil
		}
		return dataset.CompareFile(paths[readers[i]], data)
	})
	return err
}

// nodes returns the indexes 0 through n-1.
func nodes(n int) []int {
	all := make([]int, n)
	for i := range all {
		all[i] = i
	}
	return all
}

// A broadcastSeries collects the results of several rounds.
type broadcastSeries struct {
	all               []broadcastResult
	eff, copies, over []float64
}

func (s *broadcastSeries) add(k broadcastResult, size int64) {
	s.all = append(s.all, k)
	s.eff = append(s.eff, k.efficiency(size))
	s.copies = append(s.copies, float64(k.Origin)/float64(size))
	s.over = append(s.over, maxOver(k.Sent))
}

// broadcast8 measures a broadcast to n nodes without faults.
func (b *bench) broadcast8() error {
	const n = 8
	return b.broadcastIn(n, cluster.Options{}, func(x *broadcaster) error {
		var s broadcastSeries
		for range b.rounds {
			k, err := x.run(nodes(n), nil)
			if err != nil {
				return err
			}
			s.add(k, x.size)
		}
		evidence := map[string]any{"results": s.all, "objectBytes": x.size, "mbit": b.mbit}
		b.emit(fmt.Sprintf("broadcast_efficiency_%d", n), s.eff, evidence, "(S/B)/T, %d nodes read %d MiB at once; B is one plain GET; target 0.88 at 8", n, b.broadcastMiB)
		b.emit(fmt.Sprintf("broadcast_origin_copies_%d", n), s.copies, nil, "origin bytes / S; target 1.01")
		b.emit(fmt.Sprintf("broadcast_max_over_mean_sent_%d", n), s.over, nil, "at the interfaces of the nodes; target 1.5")
		return nil
	})
}

// trace prints the utilization of every link once a second, if enabled.
func (x *broadcaster) trace() (stop func()) {
	if !x.b.trace {
		return func() {}
	}
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(time.Second)
		defer tick.Stop()
		full := float64(x.b.mbit) * 1e6 / 8
		_, wire, _ := x.c.Origin.Host.Bytes()
		recv, sent, _ := x.counters()
		for at := 1; ; at++ {
			select {
			case <-tick.C:
			case <-done:
				return
			}
			_, wire2, _ := x.c.Origin.Host.Bytes()
			recv2, sent2, _ := x.counters()
			line := fmt.Sprintf("%3d s: origin %3.0f%%, nodes in/out", at, 100*float64(wire2-wire)/full)
			for i := range recv2[:min(len(recv), len(recv2))] {
				line += fmt.Sprintf(" %3.0f/%3.0f", 100*float64(recv2[i]-recv[i])/full, 100*float64(sent2[i]-sent[i])/full)
			}
			say("%s", line)
			wire = wire2
			recv = recv2
			sent = sent2
		}
	})
	return func() { close(done); wg.Wait() }
}

// killed reports whether a node has exited. It waits briefly because the reader may fail first.
func (x *broadcaster) killed(node int) bool {
	select {
	case <-x.c.Nodes[node].Proc.Done():
		return true
	case <-time.After(5 * time.Second):
		return false
	}
}

func maxOver(values []int64) float64 {
	var most, sum int64
	for _, v := range values {
		most = max(most, v)
		sum += v
	}
	if sum == 0 {
		return 0
	}
	return float64(most) * float64(len(values)) / float64(sum)
}
