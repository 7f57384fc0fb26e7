package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// options configures run.
type options struct {
	Keep       bool      // keep the cluster running until ctx is done
	Progress   io.Writer // receives progress messages
	Result     io.Writer // receives the result tables
	Executable string    // path of the shardwell binary
}

const (
	bucketName     = "datasets" // the documentation's examples use this name
	bucketURI      = "s3://" + bucketName + "/"
	shardDir       = "imagenet/"
	shardName      = shardDir + "train-%06d.tar"
	shardCount     = 24
	samplesInShard = 64
	sampleBytes    = 128_000
	checkpointSize = 72 << 20 // in bytes; above the nodes' stripe threshold
	seed           = 1        // makes the data reproducible
)

const withoutMounts = `
The demo ran without mounts (%v).
It ran "shardwell warm" during epoch 1, and copied each file with "shardwell get", which adds to the waits.
For mounts, install the fuse3 package, or be root in a container that was started with
--device /dev/fuse --cap-add SYS_ADMIN --security-opt apparmor=unconfined.
`

// run runs the demo. It returns an error if a phase fails or data differs, and a warning for each
// phase that read more from the origin than necessary.
func run(ctx context.Context, o options) (warnings []string, err error) {
	dir, err := os.MkdirTemp("", "shardwell-demo-")
	if err != nil {
		return nil, err
	}
	d := &demo{options: o, dir: dir}
	defer func() {
		cleanErr := d.clean()
		if err == nil {
			err = cleanErr
		}
		if cleanErr == nil && (o.Keep || err != nil) {
			d.logf("stopped the nodes and removed %s", d.dir)
		}
	}()
	if err := d.prepare(ctx); err != nil {
		return nil, err
	}
	printSetup(o.Result, d.source)
	warnings, err = d.compareJobs(ctx)
	if err != nil {
		return nil, err
	}
	if err := machinetest.UserFUSE.Try(); err != nil {
		fmt.Fprintf(o.Result, withoutMounts, err)
	}
	if o.Keep {
		d.printHints()
		<-ctx.Done()
	} else {
		fmt.Fprintln(o.Result, "\nNext, follow docs/quickstart.md, or explore this cluster with "+
			"`make demo DEMO_FLAGS=--keep`.")
	}
	return warnings, nil
}

// compareJobs runs the job with and without Shardwell at once, so that both see the same load on the machine.
func (d *demo) compareJobs(ctx context.Context) (warnings []string, err error) {
	counter := s3test.NewCounter(d.origin.Store)
	secondLink := httptest.NewServer(simulateLink(counter, linkBytesPerSecond))
	defer secondLink.Close()
	direct := directJob(secondLink.URL, counter)
	cached := d.cachedJob()
	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() error { return d.runJob(groupCtx, direct) })
	group.Go(func() error { return d.runJob(groupCtx, cached) })
	if !d.nodes.mounts { // a warm-up stands in for the prefetching of a mount
		group.Go(func() error {
			_, err := d.nodes.command(groupCtx, d.nodes.all[0], "warm", bucketURI+shardDir)
			return err
		})
	}
	if err := d.awaitReaders(groupCtx, group); err != nil {
		return nil, err
	}
	printResults(d.Result, direct.results, cached.results)
	excluded, err := d.exclusions(ctx)
	return append(violations(cached.results), excluded...), err
}

// awaitReaders waits for group, whose context is ctx. After an error or cancellation, it stops the nodes if a
// reader remains blocked.
func (d *demo) awaitReaders(ctx context.Context, group *errgroup.Group) error {
	done := make(chan error, 1)
	go func() { done <- group.Wait() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return err
	case <-time.After(readerTimeout):
		_ = d.nodes.stop()
		return errors.Join(context.Cause(ctx), <-done)
	}
}

// exclusions returns a warning for each member that the first node avoids as slow. All nodes of the demo are healthy.
func (d *demo) exclusions(ctx context.Context) (warnings []string, _ error) {
	m := d.nodes.all[0]
	var page strings.Builder
	if err := download(ctx, "http://"+m.metrics+"/metrics", &page); err != nil {
		return nil, m.wrapError(ctx, "metrics", err)
	}
	for line := range strings.Lines(page.String()) {
		if strings.HasPrefix(line, "shardwell_peer_slow_factor{") {
			warnings = append(warnings, "a healthy node was excluded as slow: "+strings.TrimSpace(line))
		}
	}
	return warnings, nil
}

// A demo holds the state of one run.
type demo struct {
	options
	dir     string // temporary directory for all files
	source  *dataset
	origin  *s3test.Server
	stop    context.CancelFunc // stops the origin
	stopped chan struct{}      // closed when the origin has stopped
	nodes   *cluster
}

func (d *demo) logf(format string, args ...any) { fmt.Fprintf(d.Progress, format+"\n", args...) }

// prepare generates the dataset and starts the origin and the nodes.
func (d *demo) prepare(ctx context.Context) (err error) {
	d.logf("Generating data and starting %d nodes in %s\n", nodeCount, d.dir)
	d.source, err = makeDataset(ctx, filepath.Join(d.dir, "source"))
	if err != nil {
		return fmt.Errorf("generate the dataset: %w", err)
	}
	if err := d.startOrigin(linkBytesPerSecond); err != nil {
		return fmt.Errorf("start the S3 server: %w", err)
	}
	d.nodes = newCluster(d.Executable, d.dir, d.origin.URL())
	return d.nodes.start(ctx, nodeCount)
}

// startOrigin starts the S3 server and uploads the dataset.
func (d *demo) startOrigin(bytesPerSecond int) error {
	dir := filepath.Join(d.dir, "origin")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	link := func(next http.Handler) http.Handler { return simulateLink(next, bytesPerSecond) }
	s, err := s3test.New(s3test.Config{Dir: dir, Buckets: []string{bucketName}, Wrap: link})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background()) // must outlive the nodes
	d.origin = s
	d.stop = cancel
	d.stopped = make(chan struct{})
	go func() {
		defer close(d.stopped)
		if err := s.Run(ctx); err != nil {
			d.logf("%v", err)
		}
	}()
	for _, f := range d.source.files() {
		if _, err := s.Put(bucketName, f.key, f.path); err != nil {
			return err
		}
	}
	return nil
}

// clean stops everything in reverse order and removes the files.
func (d *demo) clean() error {
	var errs []error
	if d.nodes != nil {
		errs = append(errs, d.nodes.stop())
	}
	if d.stop != nil {
		d.stop()
		<-d.stopped
	}
	if d.source != nil {
		d.source.close()
	}
	if left := unmountAll(d.dir); len(left) > 0 {
		errs = append(errs, fmt.Errorf("cannot unmount: %v", left))
		return errors.Join(errs...) // do not recurse into a mount
	}
	return errors.Join(append(errs, os.RemoveAll(d.dir))...)
}

// printHints explains how to use the running cluster.
func (d *demo) printHints() {
	d.logf("\nThe cluster is running. Press Ctrl-C to remove it. In another terminal, try:\n")
	d.logf("  export SHARDWELL_CONTROL_SOCKET=%s SHARDWELL_NODE_SETTINGS=true PATH=%s:$PATH",
		d.nodes.all[0].socket, filepath.Dir(d.Executable))
	d.logf("  shardwell status\n")
	for _, n := range d.nodes.all {
		if d.nodes.mounts {
			d.logf("%s: mount %s", n.name, n.mount)
		}
		d.logf("%s: metrics http://%s/metrics", n.name, n.metrics)
	}
	d.logf("origin: %s", d.origin.URL())
	d.logf("\nWeb console: http://%s/", d.nodes.console)
}
