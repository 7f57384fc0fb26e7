package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// Each cache has a relay reserve smaller than the object, and pinned shards fill the rest. There
// are more shards than fit because nodes own unequal shares.
const (
	fullNodes       = 8
	fullCacheMiB    = 128
	fullReserveMiB  = 64
	fullShards      = fullNodes * (fullCacheMiB - fullReserveMiB) * 3 / 2
	fullPinnedFirst = fullNodes * (fullCacheMiB - fullReserveMiB) * 9 / 10
	fullShardBytes  = 1 << 20
	fullEnough      = 0.95 // pinned fraction at which a cache counts as full
	fullPut         = 8    // concurrent uploads
)

// A cacheUsage describes a node's cache, from its files and its status.
type cacheUsage struct {
	Node             string
	ShardBytes       int64 // pinned shards on disk
	ReserveBytes     int64 // shards in the relay reserve
	CapacityBytes    int64 // capacity outside the relay reserve
	UsedBytes        int64
	BudgetBytes      int64
	PinsSeen         int
	PinnedUntil      time.Time
	ReadMemoryBytes  int64 // bytes read from memory
	ReadOtherBytes   int64 // bytes read from disk, peers and the origin
	FetchedFromPeers int64

	kept map[string]int64 // ShardBytes per file
}

// broadcastFull measures a broadcast that must pass through the relay reserves of eight full
// caches.
func (b *bench) broadcastFull() error {
	opts := cluster.Options{Nodes: fullNodes, CacheSize: fmt.Sprintf("%dMi", fullCacheMiB)}
	// The default memory limit would hold the whole object.
	opts.Flags = append([]string{"--relay-reserve", fmt.Sprintf("%dMi", fullReserveMiB), "--memory", "64Mi"}, b.flags...)
	if b.broadcastMiB <= fullReserveMiB {
		say("an object of %d MiB fits into the relay reserves: the result is not meaningful", b.broadcastMiB)
	}
	return with(opts, func(c *cluster.Cluster) error {
		if err := fillPinned(c); err != nil {
			return err
		}
		if err := c.Origin.Host.Shape(b.broadcastLink()); err != nil {
			return err
		}
		for _, n := range c.Nodes {
			if err := n.Host.Shape(b.broadcastLink()); err != nil {
				return err
			}
		}
		x, err := b.newBroadcaster(c)
		if err != nil {
			return err
		}
		return x.rounds(fullNodes)
	})
}

// rounds measures broadcasts to n nodes and checks that their pinned shards survive.
func (x *broadcaster) rounds(n int) error {
	b := x.b
	full, err := caches(x.c)
	if err != nil {
		return err
	}
	snapshots := [][]cacheUsage{full}
	var s broadcastSeries
	for range b.rounds {
		k, err := x.run(nodes(n), nil)
		if err != nil {
			return err
		}
		s.add(k, x.size)
		if full, err = caches(x.c); err != nil {
			return err
		}
		for i, f := range full {
			if lost := missing(snapshots[0][i].kept, f.kept); len(lost) > 0 {
				return fmt.Errorf("%s lost %d pinned shards that it kept before: %v", f.Node, len(lost), lost)
			}
		}
		snapshots = append(snapshots, full)
	}
	evidence := map[string]any{"results": s.all, "objectBytes": x.size, "mbit": b.mbit, "cachesBeforeAndAfterEach": snapshots}
	b.emit("broadcast_efficiency_8_full_cache", s.eff, evidence,
		"(S/B)/T, %d nodes read %d MiB at once, each with %d MiB of pinned shards and a relay reserve of %d MiB; target 0.85",
		n, b.broadcastMiB, fullCacheMiB-fullReserveMiB, fullReserveMiB)
	b.emit("broadcast_origin_copies_8_full_cache", s.copies, nil, "origin bytes / S in the same runs; target 1.01")
	b.emit("broadcast_max_over_mean_sent_8_full_cache", s.over, nil, "at the interfaces of the nodes in the same runs; target 1.5")
	return nil
}

// fillPinned fills all caches with pinned shards. It pins the directory while its contents still
// fit and then warms more shards under that pin. Exit status 3 means that some did not fit.
func fillPinned(c *cluster.Cluster) error {
	begin := time.Now()
	for _, part := range []struct {
		from, to int
		warm     []string
	}{
		{0, fullPinnedFirst, []string{"s3://" + bucket + "/full/", "--pin=24h", "--force"}},
		{fullPinnedFirst, fullShards, []string{fmt.Sprintf("s3://%s/full/{%04d..%04d}", bucket, fullPinnedFirst, fullShards-1), "--force"}},
	} {
		_, err := atOnce(fullPut, func(first int) error {
			for i := part.from + first; i < part.to; i += fullPut {
				data := dataset.Random{Seed: seed + uint64(i), Size: fullShardBytes}
				if err := put(c, fmt.Sprintf("full/%04d", i), data.Reader(), fullShardBytes); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
		if r, err := c.Nodes[0].Run(append([]string{"warm"}, part.warm...)...); err != nil && r.Code != 3 {
			return err
		}
	}
	say("the caches were filled in %v", time.Since(begin).Round(time.Second))
	return nil
}

// caches returns the usage of each node, or an error if one is not full of pinned shards.
func caches(c *cluster.Cluster) (all []cacheUsage, err error) {
	for _, n := range c.Nodes {
		s, err := n.Status()
		if err != nil {
			return nil, err
		}
		if len(s.Disks) != 1 {
			return nil, fmt.Errorf("%s: the status shows %d cache directories", n.Name, len(s.Disks))
		}
		f := cacheUsage{Node: n.Name, UsedBytes: s.Disks[0].UsedBytes, BudgetBytes: s.Disks[0].BudgetBytes, PinsSeen: len(s.Pins),
			ReadMemoryBytes: s.Bytes.Memory, ReadOtherBytes: s.Bytes.Disk + s.Bytes.Peer + s.Bytes.Origin, FetchedFromPeers: s.Bytes.FetchedFromPeers}
		f.CapacityBytes = f.BudgetBytes - fullReserveMiB<<20
		for _, p := range s.Pins {
			if p.URI == "s3://"+bucket+"/full/" {
				f.PinnedUntil = p.Until
			}
		}
		if f.kept, f.ReserveBytes, err = shardsOn(n); err != nil {
			return nil, err
		}
		for _, bytes := range f.kept {
			f.ShardBytes += bytes
		}
		if time.Until(f.PinnedUntil) < time.Hour || float64(f.ShardBytes) < fullEnough*float64(f.CapacityBytes) {
			f.kept = nil
			return nil, fmt.Errorf("%s is not full of pinned shards: %+v, pins %+v", n.Name, f, s.Pins)
		}
		all = append(all, f)
	}
	return all, nil
}

// missing returns the names of the files in before that are not in now.
func missing(before, now map[string]int64) (names []string) {
	for path := range before {
		if _, ok := now[path]; !ok {
			names = append(names, filepath.Base(path))
		}
	}
	return names
}

// shardsOn returns the disk usage of each retained shard and the total of the other shards. It
// recognizes shards by size and retention by the sidecar's mode.
func shardsOn(n *cluster.Node) (kept map[string]int64, reserve int64, err error) {
	files, err := filepath.Glob(filepath.Join(n.CacheDir, "objects", "*", "*.data"))
	if err != nil {
		return nil, 0, err
	}
	kept = make(map[string]int64)
	for _, path := range files {
		data, err := os.Stat(path)
		if err != nil || data.Size() != fullShardBytes {
			continue // evicted, or not a shard
		}
		sidecar, err := os.Stat(strings.TrimSuffix(path, ".data") + ".meta")
		if err != nil {
			continue
		}
		bytes := data.Sys().(*syscall.Stat_t).Blocks * 512
		if sidecar.Mode().Perm()&0o100 != 0 {
			kept[path] = bytes
		} else {
			reserve += bytes
		}
	}
	return kept, reserve, nil
}
