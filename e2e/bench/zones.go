package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// nodeZones holds the zone of each node of scaleZones.
var nodeZones = []string{"a", "b", "c", "a", "b", "c", "a", "b", "a"}

// A zoneRun is one scenario on a cluster in nodeZones.
type zoneRun struct {
	scaleRun
	dirs    []string                 // the mount of each node
	traffic map[string]cluster.Bytes // by zone
	// uncovered holds the bytes that each zone read while one of its nodes was stopped and no replica existed. The
	// stopped node may have been their only holder, so the zone may fetch them again.
	uncovered map[string]int64
}

// scaleZones measures the traffic between three unequal zones, and from the origin to each.
func (b *bench) scaleZones() error {
	for _, s := range []struct {
		name      string
		files     int
		fileBytes int64
		run       func(*zoneRun) error
	}{
		{"three shuffled epochs", 72, 1 << 20, (*zoneRun).epochs},
		{"a restore on all nodes", 1, 64 << 20, (*zoneRun).restore},
		{"a warm-up and an epoch", 72, 1 << 20, func(r *zoneRun) error { return errors.Join(r.warm(1), r.deal(r.names)) }},
		{"an epoch during a rolling restart, with two replicas", 72, 1 << 20, func(r *zoneRun) error { return r.restart(2) }},
		{"an epoch during a rolling restart, with one copy", 72, 1 << 20, func(r *zoneRun) error { return r.restart(1) }},
	} {
		r := &zoneRun{traffic: make(map[string]cluster.Bytes), uncovered: make(map[string]int64)}
		r.bytes = int64(s.files) * s.fileBytes
		store := origin.NewMemory()
		for i := range s.files {
			r.names = append(r.names, fmt.Sprintf("shard-%03d.bin", i))
			r.data = putTiled(store, r.names[i], s.fileBytes)
		}
		opts := cluster.Options{
			Nodes: len(nodeZones), Zones: nodeZones, Keeper: true, Origin: origin.Options{Store: store},
			Flags: []string{"--memory", "256Mi", "--stripe-threshold", "16Mi"},
		}
		if err := with(opts, func(c *cluster.Cluster) error { return r.run(c, s.run) }); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		var crossed, moved, most, allowed int64
		for zone, t := range r.traffic {
			crossed += t.CrossZone
			moved += t.FetchedFromPeers
			if most == 0 || t.FetchedFromOrigin-r.uncovered[zone] > most-allowed {
				most = t.FetchedFromOrigin
				allowed = r.uncovered[zone]
			}
		}
		evidence := map[string]int64{"datasetBytes": r.bytes, "bytesBetweenNodes": moved}
		b.emit("cross_zone_share", []float64{float64(crossed) / float64(moved)}, evidence,
			"real processes in zones of 4, 3 and 2: %s; target at most 0.01", s.name)
		b.emit("origin_copies_per_zone", []float64{float64(most) / float64(r.bytes)}, evidence,
			"the same run, in the zone closest to its bound; target at most %.2f",
			1.02+float64(allowed)/float64(r.bytes))
	}
	return nil
}

func (r *zoneRun) run(c *cluster.Cluster, scenario func(*zoneRun) error) error {
	r.Cluster = c
	c.Origin.SetProfile(origin.Profile{FirstByte: 30 * time.Millisecond})
	for _, n := range c.Nodes {
		dir, err := n.Mount("s3://" + bucket)
		if err != nil {
			return err
		}
		r.dirs = append(r.dirs, dir)
	}
	err := scenario(r)
	for i := range c.Nodes {
		err = errors.Join(err, r.collect(i))
	}
	return err
}

// collect adds the counters of a node whose process is about to end.
func (r *zoneRun) collect(node int) error {
	s, err := r.Nodes[node].Status()
	sum := r.traffic[nodeZones[node]]
	sum.CrossZone += s.Bytes.CrossZone
	sum.FetchedFromPeers += s.Bytes.FetchedFromPeers
	sum.FetchedFromOrigin += s.Bytes.FetchedFromOrigin
	r.traffic[nodeZones[node]] = sum
	return err
}

// deal shuffles files and has the running nodes read an equal part each.
func (r *zoneRun) deal(names []string) error {
	order := rand.Perm(len(names))
	running := slices.DeleteFunc(slices.Clone(r.Nodes), func(n *cluster.Node) bool { return !n.Running() })
	return errors.Join(onEach(running, func(rank int, n *cluster.Node) (err error) {
		for i := rank; i < len(order) && err == nil; i += len(running) {
			err = r.readFile(filepath.Join(r.dirs[slices.Index(r.Nodes, n)], names[order[i]]))
		}
		return err
	})...)
}

func (r *zoneRun) epochs() error {
	return errors.Join(r.deal(r.names), r.deal(r.names), r.deal(r.names))
}

func (r *zoneRun) restore() error {
	return errors.Join(onEach(r.Nodes, func(i int, _ *cluster.Node) error { return r.readFiles(r.dirs[i]) })...)
}

func (r *zoneRun) warm(replicas int) error {
	_, err := r.Nodes[0].Run("warm", "s3://"+bucket+"/", "--zones", "a,b,c", "--replicas", fmt.Sprint(replicas))
	return err
}

// restart stops each node in turn, and has the others read a part of the warm files while it is away.
func (r *zoneRun) restart(replicas int) error {
	err := r.warm(replicas)
	parts := slices.Collect(slices.Chunk(r.names, len(r.names)/len(r.Nodes)))
	for i := 0; i < len(r.Nodes) && err == nil; i++ {
		n := r.Nodes[i]
		for j, zone := range nodeZones {
			if replicas == 1 && j != i && zone == nodeZones[i] {
				r.uncovered[zone] += r.bytes / int64(len(parts)*(len(r.Nodes)-1)) // what deal gives node j
			}
		}
		err = errors.Join(r.collect(i), n.Stop(), r.deal(parts[i]), n.Start(), r.WaitMembers(len(r.Nodes)))
	}
	return err
}
