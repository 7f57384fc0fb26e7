package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	groupNodes = 8
	// broadcastQueueMS is the queue length of each link, long enough that concurrent flows do not starve.
	broadcastQueueMS = 50
)

type nodeFault int

const (
	noFault  nodeFault = iota
	slowLink           // a quarter of the rate, in both directions
	killedHalfway
)

// A groupRestore has all nodes of a new cluster read the same cold files in order. The origin has one link
// like theirs.
type groupRestore struct {
	shards     int
	shardBytes int64
	striped    bool          // whatever their size
	stagger    time.Duration // between the first start and the last
	fault      nodeFault
	victim     int // of the fault, counted from the owner of the first file
}

// A groupResult describes the nodes without a fault.
type groupResult struct {
	Efficiency   float64   // time of one copy over a link, divided by the largest of Seconds
	Seconds      []float64 // from the last start until each node had everything
	OriginCopies float64
	HedgedCopies float64 // the part of OriginCopies that owners requested to replace late responses
	VictimShare  float64 `json:",omitempty"` // of the data, that the node with the fault had read by then
	MachineCPU   float64 `json:",omitempty"` // the share of the machine's CPU time that was in use
	Timeline     string  `json:"-"`          // path of the file that traceLinks wrote; printed on stderr
}

// broadcastLink returns the link of every host.
func (b *bench) broadcastLink() cage.Link {
	return cage.Link{RateMbit: b.mbit, QueueMS: broadcastQueueMS}
}

func (r groupRestore) key(shard int) string {
	if r.shards == 1 {
		return "checkpoint"
	}
	return fmt.Sprintf("model-%05d-of-%05d.safetensors", shard+1, r.shards)
}

func (r groupRestore) bytes() int64 { return int64(r.shards) * r.shardBytes }

func (b *bench) restoreOnGroup(r groupRestore) (result groupResult, err error) {
	store := origin.NewMemory()
	run := &groupRun{groupRestore: r}
	for shard := range r.shards {
		run.data = putTiled(store, r.key(shard), r.shardBytes)
	}
	opts := cluster.Options{
		Nodes: groupNodes, Origin: origin.Options{Store: store}, NodeLink: b.broadcastLink(), Flags: b.flags,
	}
	if b.streamMBps == 0 {
		opts.OriginLink = b.broadcastLink()
	}
	if r.striped {
		opts.Flags = append([]string{"--stripe-threshold", fmt.Sprint(r.shardBytes / 2)}, b.flags...)
	}
	err = with(opts, func(c *cluster.Cluster) error {
		if b.streamMBps > 0 {
			c.Origin.SetProfile(cloudProfile(b.streamMBps))
		}
		if err := run.prepare(c, b.mbit); err != nil {
			return err
		}
		stop := b.traceLinks(c, b.mbit)
		busy, err := machineShare(func() (err error) {
			result, err = run.measure(c, b.mbit)
			return err
		})
		result.MachineCPU = busy
		result.Timeline = stop()
		return err
	})
	say("%+v: %+v", r, result)
	return result, err
}

// A groupRun is one round of a groupRestore.
type groupRun struct {
	groupRestore
	data        dataset.Tiled // of each shard
	mounts      []string      // of the nodes without a fault
	victimNode  *cluster.Node
	victimMount string
	// killVictim ends the victim when the others have finished, because its current read could take minutes.
	killVictim bool
}

func (r *groupRun) prepare(c *cluster.Cluster, mbit int) (err error) {
	r.mounts, err = mountOnAll(c)
	if err != nil || r.fault == noFault {
		return err
	}
	owner, err := ownerOf(c, r.key(0))
	if err != nil {
		return err
	}
	i := (owner + r.victim) % groupNodes
	r.victimNode = c.Nodes[i]
	r.victimMount = r.mounts[i]
	r.mounts = slices.Delete(r.mounts, i, i+1)
	if r.fault == slowLink {
		return r.victimNode.Host.Shape(cage.Link{RateMbit: mbit / 4, QueueMS: broadcastQueueMS})
	}
	return nil
}

func (r *groupRun) measure(c *cluster.Cluster, mbit int) (groupResult, error) {
	var finished atomic.Bool
	var victimBytes atomic.Int64
	var victim sync.WaitGroup
	var victimErr error
	if r.fault != noFault {
		victim.Go(func() {
			victimErr = r.read(r.victimMount, func(total int64) bool {
				victimBytes.Store(total)
				return finished.Load() || (r.fault == killedHalfway && total >= r.bytes()/2)
			})
			if r.fault == killedHalfway {
				victimErr = errors.Join(victimErr, r.victimNode.Kill())
			}
		})
	}
	seconds := make([]float64, len(r.mounts))
	lastStart := time.Now().Add(r.stagger)
	_, err := atOnce(len(r.mounts), func(i int) error {
		time.Sleep(r.stagger * time.Duration(i) / time.Duration(len(r.mounts)-1))
		err := r.read(r.mounts[i], func(int64) bool { return false })
		seconds[i] = time.Since(lastStart).Seconds()
		return err
	})
	finished.Store(true)
	hedges := c.Origin.Requests().Where(func(r origin.Request) bool { return r.Hedge })
	result := groupResult{
		Efficiency:   transferSeconds(r.bytes(), mbit) / slices.Max(seconds),
		Seconds:      seconds,
		OriginCopies: float64(c.Origin.Requests().Bytes()) / float64(r.bytes()),
		HedgedCopies: float64(hedges.Bytes()) / float64(r.bytes()),
		VictimShare:  float64(victimBytes.Load()) / float64(r.bytes()),
	}
	if r.killVictim {
		defer victim.Wait()
		return result, errors.Join(err, r.victimNode.Kill())
	}
	victim.Wait()
	return result, errors.Join(err, victimErr)
}

// read reads and verifies the shards, until stop returns true for the bytes so far.
func (r *groupRun) read(mount string, stop func(total int64) bool) error {
	want := make([]byte, readBytes)
	for shard := range r.shards {
		stopped := false
		err := scanFile(filepath.Join(mount, r.key(shard)), r.shardBytes, func(off int64, p []byte) bool {
			n, _ := r.data.ReadAt(want[:len(p)], off) // a short result fails the comparison
			stopped = stop(int64(shard)*r.shardBytes + off + int64(n))
			return !stopped && bytes.Equal(p, want[:n])
		})
		if stopped {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// ownerOf returns the index of the node that owns most of an object.
func ownerOf(c *cluster.Cluster, key string) (int, error) {
	shares, err := ownedShares(c, key)
	if err != nil {
		return 0, err
	}
	return slices.Index(shares, slices.Max(shares)), nil
}

// ownedShares returns the share of the bytes under a prefix that each node owns.
func ownedShares(c *cluster.Cluster, prefix string) ([]float64, error) {
	r, err := c.Nodes[0].Run("warm", "--dry-run", "--json", "s3://"+bucket+"/"+prefix)
	if err != nil {
		return nil, err
	}
	owned := map[string]float64{}
	var total float64
	for line := range strings.Lines(r.Stdout) {
		var e struct {
			Shares []struct {
				Node        string
				WantedBytes float64
			}
		}
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			return nil, fmt.Errorf("shardwell warm --dry-run --json: %w in %s", err, line)
		}
		for _, share := range e.Shares {
			owned[share.Node] += share.WantedBytes
			total += share.WantedBytes
		}
	}
	if total == 0 {
		return nil, fmt.Errorf("no owner for %s: %s", prefix, r.Stdout)
	}
	var shares []float64
	for _, n := range c.Nodes {
		shares = append(shares, owned[n.Name]/total)
	}
	return shares, nil
}

// traceLinks records the utilization of every link once a second, starting with the origin's. stop writes that and
// the nodes' findings about slow members to a temporary file, so that a poor run can be explained afterwards.
func (b *bench) traceLinks(c *cluster.Cluster, mbit int) (stop func() (path string)) {
	timeline := []string{"start at " + time.Now().Format(time.RFC3339Nano)}
	hosts := []*cage.Host{c.Origin.Host}
	for _, n := range c.Nodes {
		hosts = append(hosts, n.Host)
	}
	percent := int64(mbit) * 1e6 / 8 / 100
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		ticks := time.Tick(time.Second)
		last := make([]struct{ received, sent int64 }, len(hosts))
		for second := 0; ; second++ {
			var line strings.Builder
			fmt.Fprintf(&line, "%3d s, %% in/out:", second)
			for i, h := range hosts {
				received, sent, _ := h.Bytes() // only a diagnostic
				fmt.Fprintf(&line, " %3d/%-3d", (received-last[i].received)/percent, (sent-last[i].sent)/percent)
				last[i].received = received
				last[i].sent = sent
			}
			timeline = append(timeline, line.String())
			select {
			case <-ticks:
			case <-done:
				return
			}
		}
	})
	return func() string {
		close(done)
		wg.Wait()
		for _, n := range c.Nodes {
			for line := range strings.Lines(n.Proc.Output()) {
				if strings.Contains(line, "slow member") {
					timeline = append(timeline, n.Name+": "+strings.TrimSpace(line))
				}
			}
		}
		text := strings.Join(timeline, "\n") + "\n"
		if b.trace {
			say("%s", text)
		}
		path := filepath.Join(os.TempDir(), fmt.Sprintf("shardwell-timeline-%d.txt", time.Now().UnixNano()))
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			say("cannot keep the timeline: %v", err)
		}
		return path
	}
}
