package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// defaultLoaderCases lists nodes:milliseconds:MiB.
const defaultLoaderCases = "1:30:512,1:100:512,3:30:512,3:100:512,1:30:128,1:100:128,3:30:128,3:100:128"

// loaderOptions holds the flags of the loaders groups.
type loaderOptions struct {
	readers string // regular expression
	cases   string // see defaultLoaderCases
	mbps    float64
	trace   bool
}

func (o *loaderOptions) register() {
	flag.StringVar(&o.readers, "loaders", ".", "run the files in e2e/loaders/readers that match this `regexp`")
	flag.StringVar(&o.cases, "loader-cases", defaultLoaderCases, "comma-separated `NODES:MILLISECONDS:MIB`")
	flag.Float64Var(&o.mbps, "loader-mbps", 80, "MB/s per origin response for the readers")
	flag.BoolVar(&o.trace, "loader-trace", false, "print the origin requests of each reader's mounts")
}

// selected returns the names of the readers to run.
func (o *loaderOptions) selected() (names []string, err error) {
	want, err := regexp.Compile(o.readers)
	if err != nil {
		return nil, fmt.Errorf("-loaders: %w", err)
	}
	tools, err := cluster.Prepare()
	if err != nil {
		return nil, err
	}
	paths, err := filepath.Glob(filepath.Join(tools.Root, "e2e/loaders/readers/*.py"))
	for _, path := range paths {
		name := strings.TrimSuffix(filepath.Base(path), ".py")
		if want.MatchString(name) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil, errors.Join(fmt.Errorf("-loaders %q matches no file in e2e/loaders/readers", o.readers), err)
	}
	return names, nil
}

// A loaderCase is one configuration of a reader.
type loaderCase struct {
	Reader                   string
	Nodes, Milliseconds, MiB int
}

func (o *loaderOptions) parseCases() (cases []loaderCase, err error) {
	for spec := range strings.SplitSeq(o.cases, ",") {
		var c loaderCase
		_, err := fmt.Sscanf(spec, "%d:%d:%d", &c.Nodes, &c.Milliseconds, &c.MiB)
		if err != nil || c.Nodes < 1 || c.Milliseconds < 0 || c.MiB < 64 {
			return nil, fmt.Errorf("-loader-cases %q: want NODES:MILLISECONDS:MIB, at least 1:0:64", spec)
		}
		cases = append(cases, c)
	}
	return cases, nil
}

// loaderTimes holds the results of one round. Each time is that of the slowest rank, in seconds.
type loaderTimes struct {
	loaderCase
	Mount      float64
	Downloaded float64 // s5cmd, then the reader on the local copy
	Local      float64 // the reader's part of Downloaded
	OwnClient  float64 // 0 if the library has no S3 client, or if that is slower than Downloaded
	NodeCPU    float64 // of all nodes, from their start

	Files          int
	Bytes          int64  // of the dataset
	OriginBytes    int64  // sent to the mounts
	OriginRequests string // by the mounts
}

func (t loaderTimes) overAlternative() float64 {
	return t.Mount / min(t.Downloaded, cmp.Or(t.OwnClient, t.Downloaded))
}

// loadersEpoch compares the first epoch of each reader on cold mounts with the better of downloading the
// dataset to each node and the library's own S3 client.
func (b *bench) loadersEpoch() error {
	readers, errReaders := b.loaders.selected()
	cases, errCases := b.loaders.parseCases()
	if err := errors.Join(errReaders, errCases); err != nil {
		return err
	}
	var medians []loaderTimes
	err := withLoaderServer(readers, func(s *loaderServer) (errs error) {
		for _, c := range cases {
			for _, c.Reader = range readers {
				t, err := b.loaderRounds(s, c)
				if err != nil {
					errs = errors.Join(errs, fmt.Errorf("%+v: %w", c, err))
					continue
				}
				medians = append(medians, t)
			}
		}
		return errs
	})
	if err != nil {
		return err // a summary without the failed cases would be too good
	}
	b.emitLoaderSummary(medians)
	return nil
}

func byOverAlternative(a, b loaderTimes) int {
	return cmp.Compare(a.overAlternative(), b.overAlternative())
}

// loaderRounds measures and prints one case, and returns its median round.
func (b *bench) loaderRounds(s *loaderServer, c loaderCase) (loaderTimes, error) {
	data, err := s.dataset(c.Reader, c.MiB)
	if err != nil {
		return loaderTimes{}, err
	}
	var rounds []loaderTimes
	var samples []float64
	for range b.rounds {
		err := with(loaderCluster(c.Nodes, data.store), func(cl *cluster.Cluster) error {
			cl.Origin.SetProfile(b.loaders.profile(c.Milliseconds))
			t, err := loaderRun{cl, s, c, data, b.loaders.trace}.measure()
			rounds = append(rounds, t)
			samples = append(samples, t.overAlternative())
			return err
		})
		if err != nil {
			return loaderTimes{}, err
		}
	}
	slices.SortFunc(rounds, byOverAlternative)
	middle := rounds[len(rounds)/2]
	b.emit("loader_over_alternative", samples, middle, "%s, case %d:%d:%d", c.Reader, c.Nodes, c.Milliseconds, c.MiB)
	return middle, nil
}

func (b *bench) emitLoaderSummary(all []loaderTimes) {
	var values []float64
	for _, t := range all {
		values = append(values, t.overAlternative())
	}
	worst := slices.MaxFunc(all, byOverAlternative)
	b.emit("loader_worst_over_alternative", []float64{worst.overAlternative()}, worst,
		"time through cold mounts / time of the better alternative; target at most 2")
	b.emit("loader_median_over_alternative", values, nil, "the same; target at most 1.2")
	for _, reader := range []string{"from_pretrained", "from_pretrained_sharded"} {
		own := slices.DeleteFunc(slices.Clone(all), func(t loaderTimes) bool { return t.Reader != reader })
		if len(own) > 0 {
			t := slices.MaxFunc(own, byOverAlternative)
			b.emit("from_pretrained_vs_download", []float64{t.Downloaded / t.Mount}, t,
				"%s at %g MB/s per response, worst case; target at least 0.85", reader, b.loaders.mbps)
		}
	}
}

func (o *loaderOptions) profile(milliseconds int) origin.Profile {
	return origin.Profile{Rate: int64(o.mbps * 1e6), FirstByte: time.Duration(milliseconds) * time.Millisecond}
}

// loaderCluster describes nodes with default flags. Package cluster turns background fill off.
func loaderCluster(nodes int, store http.Handler) cluster.Options {
	flags := []string{"--background-fill", "auto"}
	return cluster.Options{Nodes: nodes, Origin: origin.Options{Store: store}, Flags: flags}
}

// A loaderRun is one round of a case, on a new cluster.
type loaderRun struct {
	*cluster.Cluster
	server *loaderServer
	config loaderCase
	data   loaderData
	trace  bool
}

const loaderURL = "s3://" + bucket + "/" + loaderPrefix

// measure runs the alternatives before the mounts, whose prefetching can outlast the reader.
func (r loaderRun) measure() (loaderTimes, error) {
	t := loaderTimes{loaderCase: r.config, Files: r.data.files, Bytes: r.data.bytes}
	want := make([]loaderResult, len(r.Nodes))
	totals := make([]float64, len(r.Nodes))
	_, err := atOnce(len(r.Nodes), func(rank int) error {
		seconds, err := r.download(rank)
		if err != nil {
			return err
		}
		want[rank], err = r.read("read", rank, r.downloadDir(rank), loaderTimeout)
		totals[rank] = seconds + want[rank].Seconds
		return err
	})
	for rank := range r.Nodes {
		err = errors.Join(err, os.RemoveAll(r.downloadDir(rank)))
	}
	if err != nil {
		return t, err
	}
	t.Downloaded = slices.Max(totals)
	t.Local = want[slices.Index(totals, t.Downloaded)].Seconds
	if r.data.HasS3 {
		limit := time.Duration(t.Downloaded * float64(time.Second))
		t.OwnClient, err = r.readAll("read_s3", make([]string, len(r.Nodes)), limit, want)
		if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
			return t, err
		}
	}
	err = r.readMounts(&t, want)
	return t, err
}

// readMounts runs the reader on new mounts, and sets the fields of t that describe them.
func (r loaderRun) readMounts(t *loaderTimes, want []loaderResult) error {
	mounts, err := mountOnAll(r.Cluster)
	if err != nil {
		return err
	}
	for i := range mounts {
		mounts[i] = filepath.Join(mounts[i], loaderPrefix)
	}
	start := time.Now()
	t.Mount, err = r.readAll("read", mounts, loaderTimeout, want)
	requests := r.Origin.Requests().Where(func(q origin.Request) bool { return q.At.After(start) })
	cpu, errCPU := cpuOf(r.Nodes...)
	t.NodeCPU = cpu.Seconds()
	t.OriginBytes = requests.Bytes()
	t.OriginRequests = requests.String()
	if r.trace {
		say("%+v imported while it was timed: %q", r.config, want[0].Imports)
		traceRequests(start, requests)
	}
	return errors.Join(err, errCPU)
}

func traceRequests(start time.Time, requests origin.Requests) {
	slices.SortFunc(requests, func(a, b origin.Request) int { return a.At.Compare(b.At) })
	for _, q := range requests {
		say("%7.3f %s %-4s %s at %d: %d bytes", q.At.Sub(start).Seconds(), q.Client, q.Op, q.Key, q.Offset, q.Bytes)
	}
}

func (r loaderRun) downloadDir(rank int) string {
	return filepath.Join(r.Cage.Dir, r.Nodes[rank].Name, "download")
}

// download copies the dataset to a node's disk and returns the seconds taken. s5cmd copies 256 files
// at a time by default, but needs flags to split each of them well.
func (r loaderRun) download(rank int) (float64, error) {
	start := time.Now()
	p, err := r.Nodes[rank].Host.Start(cage.Command{Name: "s5cmd", Env: anonymousAWS, Args: []string{
		filepath.Join(r.Tools.Root, ".cache/baselines/bin/s5cmd"), "--endpoint-url", r.Origin.Endpoint(),
		"--log", "error", "cp", "--concurrency", fmt.Sprint(directStreams), "--part-size", "8",
		loaderURL + "/*", r.downloadDir(rank) + "/",
	}})
	if err != nil {
		return 0, err
	}
	code, err := p.Wait(loaderTimeout)
	if err == nil && code != 0 {
		err = fmt.Errorf("s5cmd: exit status %d: %s", code, p.Output())
	}
	return time.Since(start).Seconds(), err
}

// read runs one rank on its node.
func (r loaderRun) read(action string, rank int, root string, limit time.Duration) (result loaderResult, err error) {
	err = r.server.call(loaderJob{
		Action: action, Reader: r.config.Reader, MiB: r.config.MiB, Root: root, URL: loaderURL,
		Endpoint: r.Origin.Endpoint(), NetNS: r.Nodes[rank].Host.NS, Rank: rank, Ranks: r.config.Nodes,
	}, limit, &result)
	if err == nil && result.Bytes == 0 {
		err = fmt.Errorf("rank %d read nothing", rank)
	}
	return result, err
}

// readAll runs all ranks at once, checks what they read, and returns the seconds of the slowest.
func (r loaderRun) readAll(action string, roots []string, limit time.Duration, want []loaderResult) (float64, error) {
	seconds := make([]float64, len(roots))
	_, err := atOnce(len(roots), func(rank int) error {
		got, err := r.read(action, rank, roots[rank], limit)
		if err != nil {
			return err
		}
		seconds[rank] = got.Seconds
		return got.check(want[rank])
	})
	if err != nil {
		return 0, err
	}
	return slices.Max(seconds), nil
}

func (r loaderResult) check(want loaderResult) error {
	if r.Digest != want.Digest || r.Bytes != want.Bytes {
		return fmt.Errorf("read %d bytes with digest %x, want %d with %x", r.Bytes, r.Digest, want.Bytes, want.Digest)
	}
	return nil
}
