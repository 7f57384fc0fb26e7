package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// defaultRestoreCases lists MB/s per response:MiB:nodes. The rates are far below those of S3 so
// that a few cores can run the origin and all nodes.
const defaultRestoreCases = "0.4:256:1,0.4:256:4,1.3:256:1,1.3:256:4,4:256:1,4:256:4," +
	"0.4:2048:1,0.4:2048:3,1.3:2048:1,1.3:2048:3,4:2048:1,4:2048:3"

// directStreams is the number of connections of a node that downloads from the origin.
const directStreams = 32

// cloudProfile returns an S3-like origin with the given rate per response.
func cloudProfile(mbps float64) origin.Profile {
	return origin.Profile{
		Rate: int64(mbps * 1e6), FirstByte: 50 * time.Millisecond,
		TailShare: 0.01, Tail: 200 * time.Millisecond, Seed: seed,
	}
}

// putTiled stores a generated object.
func putTiled(m *origin.Memory, key string, size int64) dataset.Tiled {
	data := dataset.Tiled{Tile: tile(), Size: size}
	m.PutReader(key, data, size, fmt.Sprintf("%032x", size))
	return data
}

// mountOnAll mounts the bucket on every node.
func mountOnAll(c *cluster.Cluster) ([]string, error) { return mountPrefixOnAll(c, "") }

// mountPrefixOnAll mounts a prefix, which is empty or starts with a slash, on every node.
func mountPrefixOnAll(c *cluster.Cluster, prefix string) (mounts []string, err error) {
	for _, n := range c.Nodes {
		mnt, err := n.Mount("s3://" + bucket + prefix)
		if err != nil {
			return nil, err
		}
		mounts = append(mounts, mnt)
	}
	return mounts, nil
}

// A restoreCase holds the parameters and results of one restore.
type restoreCase struct {
	MBps  float64
	MiB   int64
	Nodes int

	DirectSeconds, Seconds, NodeCPUSeconds, OriginCopies float64
	RampSeconds                                          float64 // from the first GET to the 32nd
	OriginGets, PeakOriginStreams                        int
}

// restore compares all nodes reading one cold object with each node downloading it directly.
func (b *bench) restore() error {
	var cases []restoreCase
	var speedups, copies []float64
	for spec := range strings.SplitSeq(b.restoreCases, ",") {
		var r restoreCase
		if _, err := fmt.Sscanf(spec, "%g:%d:%d", &r.MBps, &r.MiB, &r.Nodes); err != nil {
			return fmt.Errorf("-restore-cases %q: want MBPS:MIB:NODES: %w", spec, err)
		}
		m := origin.NewMemory()
		data := putTiled(m, "checkpoint", r.MiB<<20)
		opts := cluster.Options{Nodes: r.Nodes, Origin: origin.Options{Store: m}}
		if err := with(opts, func(c *cluster.Cluster) error { return r.run(c, data) }); err != nil {
			return fmt.Errorf("case %s: %w", spec, err)
		}
		speedup := r.DirectSeconds / r.Seconds
		b.emit("restore_vs_direct_case", []float64{speedup}, r, "case %s", spec)
		cases = append(cases, r)
		speedups = append(speedups, speedup)
		copies = append(copies, r.OriginCopies)
	}
	worst := slices.Min(speedups)
	b.emit("restore_vs_direct", []float64{worst}, cases[slices.Index(speedups, worst)],
		"worst case of: time for each node to download to memory with %d streams / time through mounts; target 0.7 at 256 MiB, 1.0 at 2 GiB", directStreams)
	b.emit("restore_origin_copies", []float64{slices.Max(copies)}, copies, "worst case; target at most 1.05")
	return nil
}

func (r *restoreCase) run(c *cluster.Cluster, data dataset.Tiled) error {
	mounts, err := mountOnAll(c)
	if err != nil {
		return err
	}
	c.Origin.SetProfile(cloudProfile(r.MBps))
	url := c.Origin.Endpoint() + "/" + bucket + "/checkpoint"
	direct, err := atOnce(r.Nodes, func(i int) error {
		_, err := parallelGet(clientOf(c.Nodes[i].Host), url, data.Size, directStreams, getPartBytes)
		return err
	})
	if err != nil {
		return err
	}
	c.Origin.Reset()
	start := time.Now()
	took, err := atOnce(r.Nodes, func(i int) error {
		_, err := readFile(filepath.Join(mounts[i], "checkpoint"), data.Size)
		return err
	})
	if err != nil {
		return err
	}
	cpu, err := cpuOf(c.Nodes...)
	if err != nil {
		return err
	}
	gets := c.Origin.Requests().Of(origin.OpGet)
	// The origin may record the last direct request after Reset.
	gets = gets.Where(func(get origin.Request) bool { return get.At.After(start) })
	slices.SortFunc(gets, func(a, b origin.Request) int { return a.At.Compare(b.At) })
	r.DirectSeconds, r.Seconds, r.NodeCPUSeconds = direct.Seconds(), took.Seconds(), cpu.Seconds()
	r.OriginCopies = float64(gets.Bytes()) / float64(data.Size)
	r.OriginGets, r.PeakOriginStreams = len(gets), c.Origin.Peak()
	r.RampSeconds = gets[min(len(gets), directStreams)-1].At.Sub(gets[0].At).Seconds()
	f, err := os.Open(filepath.Join(mounts[0], "checkpoint"))
	if err != nil {
		return err
	}
	defer f.Close()
	return dataset.Compare(f, data, data.Size)
}

// overload measures cold small-file throughput with many more threads than origin slots.
func (b *bench) overload() error {
	rates := make(map[int][]float64)
	for range b.rounds {
		for _, threads := range []int{128, 1024} {
			r, err := smallFileRate(threads)
			if err != nil {
				return err
			}
			rates[threads] = append(rates[threads], r)
		}
	}
	b.emit("overload_throughput_ratio", ratios(rates[1024], rates[128]), map[string]any{"filesPerSecondByThreads": rates},
		"2 nodes read distinct cold 100 kB files at 50 ms, 1,024 threads per node / 128; target 0.9")
	return nil
}

// smallFileRate returns the files per second that a new cluster reads.
func smallFileRate(threads int) (perSecond float64, err error) {
	// Each thread reads several files, so that starting threads and connections does not dominate.
	const nodes, files, size = 2, 16384, 100_000
	m := origin.NewMemory()
	keys := make(chan string, files)
	for i := range uint32(files) {
		key := fmt.Sprintf("%08x.jpg", i*2654435761) // unordered, so that the next file is unpredictable
		putTiled(m, key, size)
		keys <- key
	}
	close(keys)
	err = with(cluster.Options{Nodes: nodes, Origin: origin.Options{Store: m}}, func(c *cluster.Cluster) error {
		mounts, err := mountOnAll(c)
		if err != nil {
			return err
		}
		c.Origin.SetProfile(cloudProfile(80))
		took, err := atOnce(nodes*threads, func(i int) error {
			for key := range keys {
				if data, err := os.ReadFile(filepath.Join(mounts[i%nodes], key)); err != nil || len(data) != size {
					return fmt.Errorf("read %s: %d bytes: %w", key, len(data), err)
				}
			}
			return nil
		})
		perSecond = files / took.Seconds()
		return err
	})
	return perSecond, err
}

// peerUnshaped compares reading from a warm peer with plain HTTP when the CPU is the limit.
func (b *bench) peerUnshaped() error {
	size := b.mib << 20
	m := origin.NewMemory()
	putTiled(m, "large", size)
	return with(cluster.Options{Nodes: 1, Origin: origin.Options{Store: m}, Flags: b.flags}, func(c *cluster.Cluster) error {
		url, err := cacheAndServe(c, "large", size)
		if err != nil {
			return err
		}
		reader, err := c.AddNode("--no-owner")
		if err != nil {
			return err
		}
		var mount, plain, cpu []float64
		for range b.rounds {
			mnt, err := restartEmpty(reader, "s3://"+bucket)
			if err == nil {
				err = c.WaitMembers(2)
			}
			if err != nil {
				return err
			}
			direct, err := parallelGet(clientOf(reader.Host), url, size, rawPerPeer, getPartBytes)
			if err != nil {
				return err
			}
			c.Origin.Reset()
			_, used, took, err := peerRead(c, mnt, []shard{{key: "large", size: size}})
			if err != nil {
				return err
			}
			if n := len(c.Origin.Requests().Of(origin.OpGet)); n > 0 {
				return fmt.Errorf("%d origin requests, want 0", n)
			}
			mount, plain, cpu = append(mount, rate(size, took)), append(plain, rate(size, direct)), append(cpu, perGiB(used, size))
		}
		evidence := map[string]any{"mountMiBps": mount, "httpMiBps": plain, "nodeFlags": b.flags}
		b.emit("peer_unshaped_vs_http", ratios(mount, plain), evidence, "%d MiB from a warm peer, mount / HTTP to memory; target 0.5", b.mib)
		b.emit("peer_unshaped_cpu_s_per_gib", cpu, evidence, "CPU seconds of the receiving node per GiB")
		return nil
	})
}

// cacheAndServe caches an object on the first node and returns a plain HTTP URL for its cache file.
func cacheAndServe(c *cluster.Cluster, key string, size int64) (string, error) {
	n := c.Nodes[0]
	mnt, err := n.Mount("s3://" + bucket)
	if err != nil {
		return "", err
	}
	if _, err := readFile(filepath.Join(mnt, key), size); err != nil {
		return "", err
	}
	var path string
	if err := until(func() (err error) { path, err = n.CacheFile(size); return err }); err != nil {
		return "", err
	}
	return fmt.Sprintf("http://%s:%d%s", n.Host.IP, rawPort, strings.TrimPrefix(path, n.CacheDir)), serveRaw(c)
}
