package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A fullCache is a node whose cache is full of small files. Each step displaces a fifth of them.
type fullCache struct {
	*cluster.Cluster
	node      *cluster.Node
	set       fileSet
	usedBytes int64 // by the whole set
	results   *worstCases
}

// filesFullCache measures how quickly small files give way to saves and to another dataset.
func (b *bench) filesFullCache() error {
	var results worstCases
	for text := range strings.SplitSeq(b.files.cached, ",") {
		files, err := strconv.Atoi(text)
		if err != nil || files < 10_000 {
			return fmt.Errorf("-files-cached: %q is not a number of at least 10000", text)
		}
		err = b.files.withCluster(1, func(c *cluster.Cluster) error {
			f := fullCache{Cluster: c, node: c.Nodes[0], set: fileSet{files, 1000, b.files.bytes}, results: &results}
			return f.measure(b.files.secondMBps)
		})
		if err != nil {
			return fmt.Errorf("%d files: %w", files, err)
		}
	}
	results.emit(b, b.files.cached+" cached files")
	return nil
}

func (f *fullCache) measure(secondMBps int) error {
	for _, state := range []string{"idle", "mounted", "killed"} {
		if err := f.fill(); err != nil {
			return err
		}
		if err := f.save(state); err != nil {
			return fmt.Errorf("save, %s: %w", state, err)
		}
	}
	if err := f.fill(); err != nil {
		return err
	}
	return f.readSecondDataset(secondMBps)
}

// restart gives the cache a size, or no limit if that is empty.
func (f *fullCache) restart(size string) error {
	f.node.CacheSize = size
	return errors.Join(f.node.Stop(), f.node.Start())
}

// fill loads the set, and gives the cache a size that has just room for it and for the reserves.
func (f *fullCache) fill() error {
	if err := f.restart(""); err != nil {
		return err
	}
	if err := f.set.warm(f.node); err != nil {
		return err
	}
	metrics, err := f.node.Metrics()
	if err != nil {
		return err
	}
	f.Origin.Reset()
	f.usedBytes = int64(metrics.Sum("shardwell_disk_used_bytes"))
	return f.restart(fmt.Sprint(f.usedBytes * 109 / 100))
}

// save writes a file in pieces of 1 MiB, and records the longest call. Mounting and creating count as calls.
func (f *fullCache) save(state string) (err error) {
	switch state {
	case "mounted":
		_, err = f.node.Mount(f.set.uri())
	case "killed":
		err = errors.Join(f.node.Kill(), f.node.Start())
	}
	if err != nil {
		return err
	}
	var longest, mostCPU time.Duration
	timed := func(call func()) {
		if err != nil {
			return
		}
		before, errBefore := cpuOf(f.node)
		start := time.Now()
		call()
		longest = max(longest, time.Since(start))
		after, errAfter := cpuOf(f.node)
		mostCPU = max(mostCPU, after-before)
		err = errors.Join(err, errBefore, errAfter)
	}
	var mount string
	var file *os.File
	start := time.Now()
	timed(func() { mount, err = f.node.Mount("s3://"+bucket+"/saves", "--writable") })
	timed(func() { file, err = os.Create(filepath.Join(mount, state+".pt")) })
	mib := f.usedBytes / 5 >> 20
	for range mib {
		timed(func() { _, err = file.Write(tile()[:1<<20]) })
	}
	metrics, errMetrics := f.node.Metrics()
	if err == nil {
		err = file.Truncate(0) // a large cached file would be an easy victim in the next step
	}
	if err := errors.Join(err, errMetrics, file.Close()); err != nil {
		return err
	}
	evidence := fmt.Sprintf("%d MiB in %.1f s evicted %.0f MiB; at most %v of CPU time during a call",
		mib, time.Since(start).Seconds(), metrics.Sum("shardwell_cache_evicted_bytes_total")/(1<<20), mostCPU)
	name := fmt.Sprint(f.set.files, "/", state)
	f.results.record("files_longest_write_s", caseResult{name, longest.Seconds(), evidence})
	return nil
}

// readSecondDataset reads two epochs of files of 1 MB, and records the misses of the second epoch.
func (f *fullCache) readSecondDataset(mbps int) error {
	const readers = 4
	second := fileSet{int(f.usedBytes / 5 / 1e6), 1000, 1e6}
	for epoch, rate := range []int{mbps, 0} {
		mount, err := f.node.Mount(second.uri())
		if err != nil {
			return err
		}
		f.Origin.Reset()
		_, err = second.read([]string{mount}, second.shuffled(uint64(epoch), second.files), readers, rate)
		if err := errors.Join(err, f.restart(f.node.CacheSize)); err != nil { // empties the memory tier
			return err
		}
	}
	missed := len(f.Origin.Requests().Of(origin.OpGet).PerKey())
	f.results.record("files_second_dataset_misses", caseResult{
		fmt.Sprint(f.set.files), float64(missed) / float64(second.files), fmt.Sprintf("%d of %d", missed, second.files),
	})
	return nil
}
