package main

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
	"github.com/shardwell/shardwell/e2e/outage"
)

// Parameters of the metadata benchmarks.
const (
	smallFileCount  = 2000
	smallFileBytes  = 100_000 // as created by manyNames
	metadataLatency = 30 * time.Millisecond
	metadataTTL     = 4 * time.Second // stands in for the default to shorten the run
	walkDirs        = 200
	walkFilesPerDir = 25
)

func smallFileName(i int) string { return fmt.Sprintf("shard-%08d.tar", i) }

// smallEpoch opens, reads and closes each small file, and returns the seconds taken.
func smallEpoch(dir string) (float64, error) {
	buf, start := make([]byte, smallFileBytes+1), time.Now()
	for i := range smallFileCount {
		fd, err := open(dir + "/" + smallFileName(i))
		if err != nil {
			return 0, err
		}
		n, err := syscall.Read(fd, buf)
		err = errors.Join(err, syscall.Close(fd))
		if err != nil || n != smallFileBytes {
			return 0, errors.Join(fmt.Errorf("read %s: got %d bytes", smallFileName(i), n), err)
		}
	}
	return time.Since(start).Seconds(), nil
}

// withSmallFiles calls f with a mount whose small files have been read once.
func withSmallFiles(ttl time.Duration, f func(c *cluster.Cluster, dir string) error) error {
	opts := cluster.Options{Nodes: 1, Origin: origin.Options{Store: manyNames("s", smallFileCount)}}
	return with(opts, func(c *cluster.Cluster) error {
		dir, err := c.Nodes[0].Mount("s3://"+bucket+"/s", "--consistency", "ttl="+ttl.String())
		if err != nil {
			return err
		}
		if _, err := smallEpoch(dir); err != nil {
			return err
		}
		c.Origin.SetProfile(origin.Profile{FirstByte: metadataLatency})
		return f(c, dir)
	})
}

func fuseRequests(n *cluster.Node) (float64, error) {
	m, err := n.Metrics()
	return m.Sum("shardwell_fuse_op_seconds_count"), err
}

// smallFiles compares cached small files with a minimal FUSE server and a local directory.
func (b *bench) smallFiles() error {
	native, err := os.MkdirTemp("", "small")
	if err != nil {
		return err
	}
	defer os.RemoveAll(native)
	for i := range smallFileCount {
		if err := os.WriteFile(filepath.Join(native, smallFileName(i)), make([]byte, smallFileBytes), 0o600); err != nil {
			return err
		}
	}
	return withSmallFiles(time.Minute, func(c *cluster.Cluster, dir string) error {
		bare := dir + "-bare"
		if _, err := startServer(c.Nodes[0].Host, bare, cachedCommand, bare); err != nil {
			return err
		}
		defer func() { _ = syscall.Unmount(bare, syscall.MNT_DETACH) }()
		_, errBare := smallEpoch(bare)
		before, err := fuseRequests(c.Nodes[0])
		if err := errors.Join(err, errBare); err != nil {
			return err
		}
		seconds, rounds := make(map[string][]float64), 3*b.rounds
		for range rounds {
			for _, d := range []string{dir, bare, native} {
				s, err := smallEpoch(d)
				if err != nil {
					return err
				}
				seconds[d] = append(seconds[d], s)
			}
		}
		after, err := fuseRequests(c.Nodes[0])
		evidence := map[string]float64{
			"filesPerSecond":      smallFileCount / median(seconds[dir]),
			"fuseRequestsPerFile": (after - before) / float64(rounds*smallFileCount),
		}
		b.emit("small_warm_vs_bare_fuse", ratios(seconds[bare], seconds[dir]), evidence,
			"rate of open, read and close relative to go-fuse with full kernel caching; target at least 0.9")
		b.emit("small_warm_vs_native", ratios(seconds[native], seconds[dir]), evidence, "the same relative to local files")
		return err
	})
}

// epochAfterTTL compares an epoch that follows a pause longer than the TTL with one that does not.
func (b *bench) epochAfterTTL() error {
	return withSmallFiles(metadataTTL, func(c *cluster.Cluster, dir string) error {
		var expired, fresh, requests []float64
		for range b.rounds {
			c.Origin.Reset()
			time.Sleep(metadataTTL + metadataTTL/20)
			first, errFirst := smallEpoch(dir)
			requests = append(requests, float64(len(c.Origin.Requests())))
			second, errSecond := smallEpoch(dir)
			if err := errors.Join(errFirst, errSecond); err != nil {
				return err
			}
			expired = append(expired, first)
			fresh = append(fresh, second)
		}
		b.emit("epoch_after_ttl_slowdown", ratios(expired, fresh), map[string]any{"expiredSeconds": expired, "freshSeconds": fresh},
			"duration of an epoch after the TTL relative to one within it; target at most 1.2")
		b.emit("epoch_after_ttl_origin_requests", requests, map[string]int{"pages": smallFileCount / pageNames, "directories": 1},
			"origin requests during the pause and the epoch; target at most pages plus directories")
		return nil
	})
}

// walk compares a serial tree walk with a flat listing sent directly to the origin.
func (b *bench) walk() error {
	const total = walkDirs * walkFilesPerDir
	store := origin.NewMemory()
	for i := range b.rounds * total {
		store.Put(fmt.Sprintf("w%d/%03d/%d.jpg", i/total, i%walkDirs, i), nil)
	}
	return with(cluster.Options{Nodes: 1, Origin: origin.Options{Store: store}}, func(c *cluster.Cluster) error {
		c.Origin.SetProfile(origin.Profile{FirstByte: metadataLatency})
		var flat, walked, requests []float64
		for round := range b.rounds {
			prefix := fmt.Sprintf("w%d/", round)
			dir, err := c.Nodes[0].Mount("s3://" + bucket + "/" + prefix)
			if err != nil {
				return err
			}
			start := time.Now()
			listed, errList := countKeys(clientOf(c.Nodes[0].Host), c.Origin.Endpoint(), prefix)
			flat = append(flat, time.Since(start).Seconds())
			c.Origin.Reset()
			files, start := 0, time.Now()
			err = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
				if err == nil && !d.IsDir() {
					files++
				}
				return err
			})
			if err != nil || files != total || listed != total {
				return errors.Join(fmt.Errorf("walked %d and listed %d of %d files", files, listed, total), err, errList)
			}
			walked = append(walked, time.Since(start).Seconds())
			requests = append(requests, float64(len(c.Origin.Requests())))
		}
		b.emit("walk_vs_flat_list", ratios(flat, walked), map[string]any{"walkSeconds": walked, "flatSeconds": flat, "originRequests": requests},
			"speed of walking %d directories of %d files relative to a flat listing; target at least 0.5", walkDirs, walkFilesPerDir)
		return nil
	})
}

// countKeys lists prefix without a delimiter.
func countKeys(client *http.Client, endpoint, prefix string) (n int, err error) {
	for query := (url.Values{"list-type": {"2"}, "prefix": {prefix}}); ; {
		resp, err := client.Get(endpoint + "/" + bucket + "?" + query.Encode())
		if err != nil {
			return n, err
		}
		var page struct {
			Contents              []struct{ Key string }
			NextContinuationToken string
		}
		err = errors.Join(xml.NewDecoder(resp.Body).Decode(&page), resp.Body.Close())
		n += len(page.Contents)
		if err != nil || page.NextContinuationToken == "" {
			return n, err
		}
		query.Set("continuation-token", page.NextContinuationToken)
	}
}

// outage counts failed reads of a pinned dataset while the origin is down.
func (b *bench) outage() error {
	return with(outage.Options(), func(c *cluster.Cluster) error {
		failures, err := outage.Run(c, bucket)
		if err != nil {
			return err
		}
		total, counts := 0, make(map[string]int)
		for name, errs := range failures {
			counts[name] = len(errs)
			total += len(errs)
		}
		b.emit("outage_read_errors", []float64{float64(total)}, counts, "failed reads after warm --pin --replicas 2; target 0")
		return nil
	})
}

// pageNames is the number of keys per LIST page.
const pageNames = 1000

// manyNames returns a store with n tiny objects under prefix.
func manyNames(prefix string, n int) *origin.Memory {
	m := origin.NewMemory()
	for i := range n {
		m.PutReader(fmt.Sprintf("%s/shard-%08d.tar", prefix, i),
			dataset.Tiled{Tile: tile(), Shift: int64(i), Size: 100_000}, 100_000, fmt.Sprintf("%032x", i))
	}
	return m
}
