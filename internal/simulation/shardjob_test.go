package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A sickness leaves one part of a node with a share of the rate of a link, or of a third of a core.
type sickness struct {
	part  string
	share float64
}

var sickParts = []string{"link", "uplink", "disk", "origin", "cpu"}

// afflict makes a node sick until cure is called.
func (c *cluster) afflict(n *node, s sickness) (cure func()) {
	h := n.host
	rate := s.share * c.linkRate
	if s.part == "cpu" {
		rate = s.share / 3
	}
	parts := map[string][]*resource{
		"link": {&h.up, &h.down}, "uplink": {&h.up}, "downlink": {&h.down},
		"disk": {&h.drives[0].writes, &h.reads}, "origin": {&h.path}, "cpu": {&h.cpu},
	}
	for _, r := range parts[s.part] {
		r.setRate(rate)
	}
	return func() {
		h.up.setRate(c.linkRate)
		h.down.setRate(c.linkRate)
		h.drives[0].writes.setRate(c.diskRate)
		h.cpu.setRate(c.cores)
		h.reads.setRate(0)
		h.path.setRate(0)
	}
}

// excluded returns the IDs of the members that any node avoids.
func (c *cluster) excluded() (ids []string) {
	for _, m := range c.nodes {
		if slices.ContainsFunc(c.nodes, func(n *node) bool { return n.peers.Health().Slow.Of(m.id) != nil }) {
			ids = append(ids, m.id)
		}
	}
	return ids
}

// ownedBlocks counts the blocks of the objects that the ring assigns to the nodes.
func (c *cluster) ownedBlocks(nodes []*node, objects ...chunk.Object) (blocks int64) {
	for _, o := range objects {
		for index := range c.geometry.Chunks(o.Size) {
			span := c.geometry.ChunkSpan(o.Size, index)
			owner := c.fixed.ring.Owners(c.fixed.ring.KeyOfBlocks(o, o.ID(), span), nil)[0]
			if slices.ContainsFunc(nodes, func(n *node) bool { return n.id == owner }) {
				blocks += int64(span.Count)
			}
		}
	}
	return blocks
}

func shardCluster(nodes int, mbit float64) options {
	opts := gpuCluster(nodes)
	opts.chunkBlocks = chunkBlocks
	opts.linkRate = mbit * 1e6 / 8
	opts.costs = smallMachine(nodes).costs
	opts.memory = 512 * mib
	return opts
}

const (
	stepBytes = 6 * mib
	// stepTime makes a rank read at a fifth of 200 Mbit/s.
	stepTime = 1250 * time.Millisecond
)

// A shardJob is a synchronous job. In each step, every rank reads a new shard while it computes.
type shardJob struct {
	c      *cluster
	ranks  []*node
	cached bool
	bytes  int64          // of a shard; 0 for stepBytes at 200 Mbit/s
	shards []chunk.Object // read so far
}

func (j *shardJob) shardBytes() int64 { return cmp.Or(j.bytes, stepBytes) }

// stepTime makes a rank read at a fifth of its link.
func (j *shardJob) stepTime() time.Duration {
	if j.bytes == 0 {
		return stepTime
	}
	return time.Duration(5 * float64(j.bytes) / j.c.linkRate * float64(time.Second))
}

// run performs the steps that take d without waits. It returns their relative speed and the longest read.
func (j *shardJob) run(d time.Duration) (speed float64, longest time.Duration) {
	start := time.Now()
	steps := d / j.stepTime()
	for range steps {
		shards := j.c.put(fmt.Sprint("step", len(j.shards)), len(j.ranks), j.shardBytes())
		j.shards = append(j.shards, shards...)
		if j.cached {
			j.c.preload(shards...)
		}
		took := slices.Max(j.c.run(j.ranks, func(n *node) error {
			return n.readFiles(shards[slices.Index(j.ranks, n):][:1])
		}))
		longest = max(longest, took)
		time.Sleep(j.stepTime() - took)
	}
	return float64(steps*j.stepTime()) / float64(time.Since(start)), longest
}

// ownedBy adds new shards that one node owns to the job.
func (j *shardJob) ownedBy(owner *node, count int, bytes int64) []chunk.Object {
	isOfAnother := func(o chunk.Object) bool { return j.c.ownedBlocks([]*node{owner}, o) == 0 }
	files := slices.DeleteFunc(j.c.put(fmt.Sprint("hot", len(j.shards)), 100, bytes), isOfAnother)[:count]
	j.shards = append(j.shards, files...)
	if j.cached {
		j.c.preload(files...)
	}
	return files
}

// extraBlocks returns what the origin has sent beyond the needs of a healthy cluster.
func (j *shardJob) extraBlocks() int64 {
	if j.cached {
		return j.c.origin.sent.Load()
	}
	return j.c.origin.sent.Load() - j.c.ownedBlocks(j.c.nodes, j.shards...)
}

// preload puts unstriped objects on the disks of their owners.
func (c *cluster) preload(objects ...chunk.Object) {
	for _, o := range objects {
		i := slices.IndexFunc(c.nodes, func(n *node) bool { return c.ownedBlocks([]*node{n}, o) > 0 })
		c.nodes[i].disk.preload(o)
	}
}

// preload stores an object at no cost.
func (d *disk) preload(o chunk.Object) {
	f := d.file(o, o.ID())
	for b := range f.present {
		f.present[b].Store(true)
	}
	f.cached.Store(o.Size)
}

// readFromOneOwner has each rank read a new shard of the first node.
func (j *shardJob) readFromOneOwner(bytes int64) {
	files := j.ownedBy(j.c.nodes[0], len(j.ranks), bytes)
	j.c.run(j.ranks, func(n *node) error { return n.get(files[slices.Index(j.ranks, n)]) })
}
