package main

import (
	"errors"
	"flag"
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// defaultLoaderCases lists nodes:milliseconds:MiB.
const defaultLoaderCases = "1:30:512,1:100:512,3:30:512,3:100:512,1:30:128,1:100:128,3:30:128,3:100:128"

// loaderOptions holds the flags of compareLoaders.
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

// readMounts runs the reader on new mounts. It returns the seconds of the slowest rank, and the origin's requests.
func (r loaderRun) readMounts(want []loaderResult) (float64, origin.Requests, error) {
	mounts, err := mountOnAll(r.Cluster)
	if err != nil {
		return 0, nil, err
	}
	for i := range mounts {
		mounts[i] = filepath.Join(mounts[i], loaderPrefix)
	}
	start := time.Now()
	seconds, err := r.readAll(mounts, want)
	requests := r.Origin.Requests().Where(func(q origin.Request) bool { return q.At.After(start) })
	if r.trace {
		say("%+v imported while it was timed: %q", r.config, want[0].Imports)
		traceRequests(start, requests)
	}
	return seconds, requests, err
}

func traceRequests(start time.Time, requests origin.Requests) {
	slices.SortFunc(requests, func(a, b origin.Request) int { return a.At.Compare(b.At) })
	for _, q := range requests {
		say("%7.3f %s %-4s %s at %d: %d bytes", q.At.Sub(start).Seconds(), q.Client, q.Op, q.Key, q.Offset, q.Bytes)
	}
}

// read runs one rank on its node.
func (r loaderRun) read(rank int, root string) (result loaderResult, err error) {
	err = r.server.call(loaderJob{
		Action: "read", Reader: r.config.Reader, MiB: r.config.MiB, Root: root,
		Endpoint: r.Origin.Endpoint(), NetNS: r.Nodes[rank].Host.NS, Rank: rank, Ranks: r.config.Nodes,
	}, loaderTimeout, &result)
	if err == nil && result.Bytes == 0 {
		err = fmt.Errorf("rank %d read nothing", rank)
	}
	return result, err
}

// readAll runs all ranks at once, checks what they read, and returns the seconds of the slowest.
func (r loaderRun) readAll(roots []string, want []loaderResult) (float64, error) {
	seconds := make([]float64, len(roots))
	_, err := atOnce(len(roots), func(rank int) error {
		got, err := r.read(rank, roots[rank])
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
