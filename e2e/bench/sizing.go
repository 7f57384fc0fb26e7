package main

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
)

const (
	sizingSmallFiles = 4000
	sizingReaders    = 8
	gibPer100Gbit    = 100e9 / 8 / (1 << 30)

	// warmUpPrefix holds other objects of the same size as the measured shards.
	warmUpPrefix = "warm-up"
)

// A sizingSet is a directory of equal files, and the unit in which its cost is given.
type sizingSet struct {
	prefix string
	keys   []string
	warmUp []string // keys under warmUpPrefix; may be empty
	unit   string
	units  float64 // in the whole set
}

// sizing measures a daemon's CPU time per GiB and per small file, and its peak memory, for each source of
// data. The origin uses plain HTTP and peers use TLS. The readers' own CPU time is not counted.
func (b *bench) sizing() error {
	return withFileStore(func(s *fileStore) error {
		shards, err := addSizingShards(s)
		if err != nil {
			return err
		}
		images, err := addSizingImages(s)
		if err != nil {
			return err
		}
		return b.compare(func(t *trial) error {
			cores, err := shards.cores(s, t.build, "--peer-plaintext-data")
			t.record("plaintext_cores_for_100_gbit", cores, "cores", nil)
			return errors.Join(err, shards.measure(s, t), images.measure(s, t))
		})
	})
}

// compareCores tells whether a change in the published number of cores is due to the code or to the machine.
func (b *bench) compareCores() error {
	return withFileStore(func(s *fileStore) error {
		shards, err := addSizingShards(s)
		if err != nil {
			return err
		}
		return b.compare(func(t *trial) error {
			cores, err := shards.cores(s, t.build)
			t.record("cores_for_100_gbit", cores, "cores", nil)
			return err
		})
	})
}

// compareSmallFiles measures the daemons' CPU time for a small file from each source.
func (b *bench) compareSmallFiles() error {
	return withFileStore(func(s *fileStore) error {
		images, err := addSizingImages(s)
		if err != nil {
			return err
		}
		return b.compare(func(t *trial) error { return images.measure(s, t) })
	})
}

func addSizingImages(s *fileStore) (sizingSet, error) {
	images := sizingSet{prefix: "/images", unit: "small_file", units: sizingSmallFiles}
	for i := range sizingSmallFiles {
		key := fmt.Sprintf("images/%06d.jpg", i)
		images.keys = append(images.keys, key)
		if err := s.add(key, filepath.Join(s.dir, "image"), writeImage); err != nil {
			return images, err
		}
	}
	return images, nil
}

func addSizingShards(s *fileStore) (sizingSet, error) {
	shards := sizingSet{prefix: "/train", unit: "gib"}
	err := errors.Join(s.addShards("train", jobShards, jobShardMB), s.addShards(warmUpPrefix, jobShards, jobShardMB))
	if err != nil {
		return shards, err
	}
	for i := range jobShards {
		key := "train/" + shardName(i)
		shards.keys = append(shards.keys, key)
		shards.warmUp = append(shards.warmUp, warmUpPrefix+"/"+shardName(i))
		shards.units += float64(len(s.files[key].data)) / (1 << 30)
	}
	return shards, nil
}

// cores extrapolates how many a node needs to receive shards from its peers and send to them at 100 Gbit/s.
func (set sizingSet) cores(s *fileStore, build string, flags ...string) (cores float64, _ error) {
	t := trial{build: build}
	err := set.measure(s, &t, flags...)
	for _, c := range t.costs {
		if c.name == "peer_cpu_s_per_gib" || c.name == "sender_cpu_s_per_gib" {
			cores += c.value * gibPer100Gbit
		}
	}
	return cores, err
}

func writeImage(w io.Writer) error {
	_, err := w.Write(tile()[:sampleBytes])
	return err
}

// measure reads the set on its owner, again after a restart, and then on a node that owns nothing.
func (set sizingSet) measure(s *fileStore, t *trial, flags ...string) error {
	opts := buildCluster(t.build, 1, s)
	opts.Flags = append(opts.Flags, flags...)
	return with(opts, func(c *cluster.Cluster) error {
		c.Origin.SetProfile(s3Profile)
		owner := c.Nodes[0]
		read := func(source string, reader *cluster.Node) error {
			mount, err := reader.Mount("s3://" + bucket + set.prefix)
			if err != nil {
				return err
			}
			before, errBefore := cpuOf(reader)
			p, errRead := readPhase(c, s, []string{mount}, sizingReaders, set.keys)
			after, errAfter := cpuOf(reader)
			_, peak, errMemory := reader.Proc.Memory()
			own := (after - before).Round(time.Millisecond).Seconds()
			t.record(source+"_cpu_s_per_"+set.unit, own/set.units, "s", p)
			if reader != owner {
				t.record("sender_cpu_s_per_"+set.unit, (p.CPUSeconds-own)/set.units, "s", nil)
			}
			t.record(source+"_peak_mib_"+set.prefix[1:], float64(peak>>20), "MiB", nil)
			return errors.Join(errBefore, errRead, errAfter, errMemory)
		}
		if err := read("origin", owner); err != nil {
			return err
		}
		// The restart empties the memory tier.
		if err := errors.Join(owner.Stop(), owner.Start()); err != nil {
			return err
		}
		if err := read("disk", owner); err != nil {
			return err
		}
		reader, err := c.AddNode("--no-owner")
		if err := errors.Join(err, c.WaitMembers(2)); err != nil {
			return err
		}
		if err := set.warmUpReceiver(c, s, reader); err != nil {
			return err
		}
		return read("peer", reader)
	})
}

// warmUpReceiver has a new daemon pay what it pays only once, such as for its buffers and connections. Those costs
// must not be extrapolated to a rate.
func (set sizingSet) warmUpReceiver(c *cluster.Cluster, s *fileStore, reader *cluster.Node) error {
	if len(set.warmUp) == 0 {
		return nil
	}
	mount, err := reader.Mount("s3://" + bucket + "/" + warmUpPrefix)
	if err != nil {
		return err
	}
	_, err = readPhase(c, s, []string{mount}, sizingReaders, set.warmUp)
	return err
}
