package main

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// listPrice is the price of a LIST request to S3, in GET requests. A HEAD costs as much as a GET.
const listPrice = 12.5

// fileOptions holds the parameters of the files groups.
type fileOptions struct {
	count, perDir, bytes int
	rate                 int
	latency, warm        time.Duration
	cases                string
	cached               string
	secondMBps           int
}

func (o *fileOptions) register() {
	flag.IntVar(&o.count, "files", 12_800, "files in the dataset of filesEpochs")
	flag.IntVar(&o.perDir, "files-per-dir", 128, "files in each directory of a nested dataset")
	flag.IntVar(&o.bytes, "files-bytes", 3000, "size of a file in filesEpochs and filesFullCache")
	flag.IntVar(&o.rate, "files-rate", 600, "files that all nodes together read per second in filesEpochs")
	flag.DurationVar(&o.latency, "files-latency", 50*time.Millisecond, "the origin's latency in filesEpochs")
	flag.DurationVar(&o.warm, "files-warm", 4*time.Minute, "duration of the warm epochs; should span several TTLs")
	flag.StringVar(&o.cases, "files-cases",
		"node/1/nested/walk|node/3/flat/list|tenant/1/flat/walk|tenant/3/nested/list",
		"regular expression that selects among {node,tenant}/{1,3}/{nested,flat}/{walk,list}; . selects all 16")
	flag.StringVar(&o.cached, "files-cached", "100000,400000", "numbers of cached files in filesFullCache")
	flag.IntVar(&o.secondMBps, "files-second-mbps", 15, "MB/s at which filesFullCache reads the second dataset")
}

// withCluster calls f with nodes on a syntheticStore.
func (o *fileOptions) withCluster(nodes int, f func(*cluster.Cluster) error) error {
	if min(o.count, o.perDir, o.bytes, o.rate, o.secondMBps) < 1 || o.bytes > 1<<20 {
		return errors.New("the -files options must be positive, and a file must not exceed 1 MiB")
	}
	return withFileStore(func(s *fileStore) error {
		return with(loaderCluster(nodes, syntheticStore{s}), f)
	})
}

// shuffled returns the first n reads of consecutive epochs over the set.
func (s fileSet) shuffled(firstEpoch uint64, n int) (order []int) {
	for epoch := firstEpoch; len(order) < n; epoch++ {
		order = append(order, rand.New(rand.NewPCG(seed, epoch)).Perm(s.files)...)
	}
	return order[:n]
}

// read deals files to readers on all mounts, and returns the time that each file took. A rate of 0 is unlimited.
func (s fileSet) read(mounts []string, order []int, readers, rate int) ([]time.Duration, error) {
	times := make([]time.Duration, len(order))
	errs := make([]error, readers)
	start := time.Now()
	var group sync.WaitGroup
	for reader := range readers {
		group.Go(func() {
			buf := make([]byte, s.bytes+1)
			for i := reader; i < len(order) && errs[reader] == nil; i += readers {
				if rate > 0 {
					time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second / time.Duration(rate))))
				}
				opened := time.Now()
				errs[reader] = s.check(mounts[reader%len(mounts)], s.name(order[i]), buf)
				times[i] = time.Since(opened)
			}
		})
	}
	group.Wait()
	return times, errors.Join(errs...)
}

// check reads and verifies a file. It drops the file from the page cache, as a dataset larger than memory would.
func (s fileSet) check(mount, name string, buf []byte) error {
	f, err := os.Open(filepath.Join(mount, name))
	if err != nil {
		return err
	}
	defer f.Close()
	n, err := f.ReadAt(buf, 0)
	if !bytes.Equal(buf[:n], s.content(name)) {
		return errors.Join(fmt.Errorf("%s has wrong contents", f.Name()), err)
	}
	return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
}

// walk lists a mount of the set, as a loader does that has no file list.
func (s fileSet) walk(mount string) error {
	found := 0
	err := filepath.WalkDir(mount, func(_ string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			found++
		}
		return err
	})
	if err == nil && found != s.files {
		return fmt.Errorf("%s lists %d of %d files", mount, found, s.files)
	}
	return err
}

// warm loads the set into the cluster's cache.
func (s fileSet) warm(n *cluster.Node) error {
	result, err := n.RunWithin(time.Hour, "warm", s.uri())
	if err == nil && result.Code != 0 {
		return fmt.Errorf("warm %s: %s", s.uri(), result.Stderr)
	}
	return err
}

// A worstCases collects the cases of each measure. A target holds only if the worst case meets it.
type worstCases struct {
	measures []string
	cases    map[string][]caseResult
}

type caseResult struct {
	Case     string
	Value    float64
	Evidence string
}

func (w *worstCases) record(measure string, result caseResult) {
	say("%s, %s: %.4g (%s)", measure, result.Case, result.Value, result.Evidence)
	if w.cases == nil {
		w.cases = make(map[string][]caseResult)
	}
	if w.cases[measure] == nil {
		w.measures = append(w.measures, measure)
	}
	w.cases[measure] = append(w.cases[measure], result)
}

func (w *worstCases) emit(b *bench, setup string) {
	for _, measure := range w.measures {
		worst := 0.0
		for _, c := range w.cases[measure] {
			worst = max(worst, c.Value)
		}
		b.emit(measure, []float64{worst}, w.cases[measure], "the worst case; each ran once; %s", setup)
	}
}

// An epochCase is one way to read a dataset. Its values are those of -files-cases.
type epochCase struct {
	identity      string
	nodes         int
	layout, names string
}

func (e epochCase) String() string {
	return fmt.Sprintf("%s/%d/%s/%s", e.identity, e.nodes, e.layout, e.names)
}

// filesEpochs measures the origin's requests during a cold epoch and the warm ones that follow, with default flags.
func (b *bench) filesEpochs() error {
	want, err := regexp.Compile(b.files.cases)
	if err != nil {
		return fmt.Errorf("-files-cases: %w", err)
	}
	var cases []epochCase
	for _, identity := range []string{"node", "tenant"} {
		for _, nodes := range []int{1, 3} {
			for _, layout := range []string{"nested", "flat"} {
				cases = append(cases, epochCase{identity, nodes, layout, "walk"})
				cases = append(cases, epochCase{identity, nodes, layout, "list"})
			}
		}
	}
	cases = slices.DeleteFunc(cases, func(e epochCase) bool { return !want.MatchString(e.String()) })
	if len(cases) == 0 {
		return fmt.Errorf("-files-cases %q matches no case, such as tenant/3/flat/list", want)
	}
	var results worstCases
	for _, e := range cases {
		err := b.files.withCluster(e.nodes, func(c *cluster.Cluster) error {
			return e.measure(c, &b.files, &results)
		})
		if err != nil {
			return fmt.Errorf("%v: %w", e, err)
		}
	}
	results.emit(b, fmt.Sprintf("%d files, read at %d a second, with %.0f s of later epochs",
		b.files.count, b.files.rate, b.files.warm.Seconds()))
	return nil
}

// mount mounts the set on every node.
func (e epochCase) mount(c *cluster.Cluster, set fileSet) (mounts []string, _ error) {
	var flags []string
	if e.identity == "tenant" {
		keys := filepath.Join(filepath.Dir(c.SecretFile), "tenant-keys")
		text := "[default]\naws_access_key_id = tenant\naws_secret_access_key = test-only\n"
		if err := os.WriteFile(keys, []byte(text), 0o600); err != nil {
			return nil, err
		}
		flags = []string{"--anonymous=false", "--credentials-file", keys}
	}
	for _, n := range c.Nodes {
		mount, err := n.Mount(set.uri(), flags...)
		if err == nil && e.names == "walk" {
			err = set.walk(mount)
		}
		if err != nil {
			return nil, err
		}
		mounts = append(mounts, mount)
	}
	return mounts, nil
}

func (e epochCase) measure(c *cluster.Cluster, o *fileOptions, results *worstCases) error {
	const readers = 48
	set := fileSet{o.count, o.perDir, o.bytes}
	if e.layout == "flat" {
		set.perDir = set.files
	}
	c.Origin.SetProfile(origin.Profile{FirstByte: o.latency})
	mounts, err := e.mount(c, set)
	if err != nil {
		return err
	}
	if _, err := set.read(mounts, set.shuffled(0, set.files), readers, o.rate); err != nil {
		return err
	}
	results.record("files_cold_bill", e.bill(c.Origin.Requests(), set.files))

	c.Origin.Reset()
	times, err := set.read(mounts, set.shuffled(1, max(1, int(o.warm.Seconds())*o.rate)), readers, o.rate)
	if err != nil {
		return err
	}
	results.record("files_warm_bill", e.bill(c.Origin.Requests(), len(times)))
	// This is an upper bound, because a busy machine can also delay a file by that much.
	slices.Sort(times)
	fast, _ := slices.BinarySearch(times, o.latency)
	slow := len(times) - fast
	evidence := fmt.Sprintf("%d of %d files took %v or more; median %v",
		slow, len(times), o.latency, times[len(times)/2])
	results.record("files_warm_wait_share", caseResult{e.String(), float64(slow) / float64(len(times)), evidence})
	return nil
}

// bill returns the price of the requests, divided by that of one GET for each file that was read.
func (e epochCase) bill(requests origin.Requests, files int) caseResult {
	lists := len(requests.Of(origin.OpList))
	price := listPrice*float64(lists) + float64(len(requests)-lists)
	return caseResult{e.String(), price / float64(files), fmt.Sprintf("%d files; %v", files, requests)}
}
