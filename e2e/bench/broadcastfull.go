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

// Full caches: each node may take fullCacheMiB, of which fullTransitMiB are the transit area, as small beside the
// object as that of a node with half a terabyte beside 140 GB. The rest is filled with pinned shards: there are
// more of them than have room, since nodes own unequal shares.
const (
	fullNodes       = 8
	fullCacheMiB    = 128
	fullTransitMiB  = 64
	fullShards      = fullNodes * (fullCacheMiB - fullTransitMiB) * 3 / 2 // of 1 MiB
	fullPinnedFirst = fullNodes * (fullCacheMiB - fullTransitMiB) * 9 / 10
	fullShardBytes  = 1 << 20
	fullEnough      = 0.95 // of what a node may keep, held in pinned shards: this is full
	fullPut         = 8    // shards at once
)

// fullness is what a node holds, by the blocks that its files take and by its own status.
type fullness struct {
	Node             string
	ShardBytes       int64 // of the pinned shards that it keeps, on the disk
	PassingBytes     int64 // of those for which it has no room: they are in the transit area
	KeepsBytes       int64 // that it may keep beside the transit area
	UsedBytes        int64
	BudgetBytes      int64
	PinsSeen         int
	PinnedUntil      time.Time
	ReadMemoryBytes  int64 // that its readers had from memory: the arena is no second cache here
	ReadOtherBytes   int64 // from the disk, peers and the origin
	FetchedFromPeers int64

	kept map[string]int64 // ShardBytes by file
}

// broadcastFull has eight nodes read one object at once whose caches are full of pinned shards, so that it
// passes through the transit areas, which are smaller than it.
func (b *bench) broadcastFull() error {
	opts := cluster.Options{Nodes: fullNodes, CacheSize: fmt.Sprintf("%dMi", fullCacheMiB)}
	// Memory as a quarter of the machine would hold the object beside the disk.
	opts.Flags = append([]string{"--relay-reserve", fmt.Sprintf("%dMi", fullTransitMiB), "--memory", "64Mi"}, b.flags...)
	if b.castMiB <= fullTransitMiB {
		say("an object of %d MiB fits into the transit areas: the figure says little", b.castMiB)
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

// rounds measures broadcasts to n full nodes and looks before and after each whether they are full.
func (x *broadcaster) rounds(n int) error {
	b := x.b
	full, err := caches(x.c)
	if err != nil {
		return err
	}
	looks := [][]fullness{full}
	var s casts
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
			if lost := missing(looks[0][i].kept, f.kept); len(lost) > 0 {
				return fmt.Errorf("%s lost %d pinned shards that it kept before: %v", f.Node, len(lost), lost)
			}
		}
		looks = append(looks, full)
	}
	evidence := map[string]any{"casts": s.all, "objectBytes": x.size, "mbit": b.mbit, "cachesBeforeAndAfterEach": looks}
	b.emit("broadcast_efficiency_8_full_cache", s.eff, evidence,
		"(S/B)/T, %d nodes read %d MiB at once, each with %d MiB of pinned shards and a transit area of %d MiB; target 0.85",
		n, b.castMiB, fullCacheMiB-fullTransitMiB, fullTransitMiB)
	b.emit("broadcast_origin_copies_8_full_cache", s.copies, nil, "bytes of the origin / S in the same runs; target 1.01")
	b.emit("broadcast_max_over_mean_sent_8_full_cache", s.over, nil, "at the interfaces of the nodes in the same runs; target 1.5")
	return nil
}

// fillPinned fills the caches of all nodes with pinned shards. A pin of a directory also covers what comes into it later:
// so the first shards, for which there is room, are warmed up with a pin, and then the others until no node has room.
// Which of them find none, the warm-up says, and ends with 3.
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

// caches returns what each node holds. A node that is not full of pinned shards is an error.
func caches(c *cluster.Cluster) (all []fullness, err error) {
	for _, n := range c.Nodes {
		s, err := n.Status()
		if err != nil {
			return nil, err
		}
		if len(s.Disks) != 1 {
			return nil, fmt.Errorf("%s: the status shows %d cache directories", n.Name, len(s.Disks))
		}
		f := fullness{Node: n.Name, UsedBytes: s.Disks[0].UsedBytes, BudgetBytes: s.Disks[0].BudgetBytes, PinsSeen: len(s.Pins),
			ReadMemoryBytes: s.Bytes.Memory, ReadOtherBytes: s.Bytes.Disk + s.Bytes.Peer + s.Bytes.Origin, FetchedFromPeers: s.Bytes.FetchedFromPeers}
		f.KeepsBytes = f.BudgetBytes - fullTransitMiB<<20
		for _, p := range s.Pins {
			if p.URI == "s3://"+bucket+"/full/" {
				f.PinnedUntil = p.Until
			}
		}
		if f.kept, f.PassingBytes, err = shardsOn(n); err != nil {
			return nil, err
		}
		for _, bytes := range f.kept {
			f.ShardBytes += bytes
		}
		if time.Until(f.PinnedUntil) < time.Hour || float64(f.ShardBytes) < fullEnough*float64(f.KeepsBytes) {
			f.kept = nil
			return nil, fmt.Errorf("%s is not full of what is pinned: %+v, pins %+v", n.Name, f, s.Pins)
		}
		all = append(all, f)
	}
	return all, nil
}

// missing returns the names of files that there were before and are not now.
func missing(before, now map[string]int64) (names []string) {
	for path := range before {
		if _, ok := now[path]; !ok {
			names = append(names, filepath.Base(path))
		}
	}
	return names
}

// shardsOn returns what the shards that a node keeps take on its disk, by file, and what all others take there. They are
// told from all else by their size, and from one another by the mode of their sidecars.
func shardsOn(n *cluster.Node) (kept map[string]int64, passing int64, err error) {
	files, err := filepath.Glob(filepath.Join(n.CacheDir, "objects", "*", "*.data"))
	if err != nil {
		return nil, 0, err
	}
	kept = make(map[string]int64)
	for _, path := range files {
		data, err := os.Stat(path)
		if err != nil || data.Size() != fullShardBytes {
			continue // evicted meanwhile, or of the object
		}
		sidecar, err := os.Stat(strings.TrimSuffix(path, ".data") + ".meta")
		if err != nil {
			continue
		}
		bytes := data.Sys().(*syscall.Stat_t).Blocks * 512
		if sidecar.Mode().Perm()&0o100 != 0 { // all of it, or a part until it is closed
			kept[path] = bytes
		} else {
			passing += bytes
		}
	}
	return kept, passing, nil
}
