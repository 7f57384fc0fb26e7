package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/shardwell/shardwell/objstore/s3/s3server"
)

// options configures run.
type options struct {
	Nodes      int
	Keep       bool      // keep the cluster running until ctx is done
	Progress   io.Writer // receives progress messages
	Result     io.Writer // receives the result tables
	Executable string    // path of the shardwell binary
}

const (
	// maxNodes is the largest valid options.Nodes.
	maxNodes = 9

	bucketName     = "datasets" // the documentation's examples use this name
	shardName      = "imagenet/train-%06d.tar"
	shardCount     = 12
	samplesInShard = 40
	checkpointSize = 256 << 20 // in bytes
	seed           = 1         // makes the data reproducible
)

// errDiffers indicates that a mount returned incorrect data.
var errDiffers = errors.New("bytes differ from the source")

// run runs the demo. It returns an error if a step fails or data differs, and a warning for each
// step that read more from the origin than necessary.
func run(ctx context.Context, o options) (warnings []string, err error) {
	if err := checkMounts(); err != nil {
		return nil, err
	}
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
	steps, err := d.runSteps(ctx)
	if err != nil {
		return nil, err
	}
	printResults(o.Result, steps, o.Nodes)
	warnings = violations(steps)
	if o.Nodes > 1 {
		if err := d.saveAndRestore(ctx); err != nil {
			return warnings, fmt.Errorf("save and restore: %w", err)
		}
	}
	if o.Keep {
		d.printHints()
		<-ctx.Done()
	}
	return warnings, nil
}

// checkMounts returns an error if this user cannot mount FUSE file systems.
func checkMounts() error {
	f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("cannot mount: %w: run `shardwell doctor` for a remedy", err)
	}
	return f.Close()
}

func nodes(n int) string {
	if n == 1 {
		return "1 node"
	}
	return fmt.Sprintf("%d nodes", n)
}

// A demo holds the state of one run.
type demo struct {
	options
	dir     string // temporary directory for all files
	source  *dataset
	origin  *s3server.Server
	stop    context.CancelFunc // stops the origin
	stopped chan struct{}      // closed when the origin has stopped
	nodes   *cluster
}

func (d *demo) logf(format string, args ...any) { fmt.Fprintf(d.Progress, format+"\n", args...) }

// prepare generates the dataset and starts the origin and the nodes.
func (d *demo) prepare(ctx context.Context) (err error) {
	started := time.Now()
	d.logf("generating %d shards of JPEG images and a checkpoint of %d MiB in %s", shardCount, checkpointSize>>20, d.dir)
	d.source, err = makeDataset(ctx, filepath.Join(d.dir, "source"))
	if err != nil {
		return fmt.Errorf("generate the dataset: %w", err)
	}
	if err := d.startOrigin(); err != nil {
		return fmt.Errorf("start the S3 server: %w", err)
	}
	d.logf("serving %s at %s; starting %s", megabytes(d.source.bytes()), d.origin.URL(), nodes(d.options.Nodes))
	d.nodes = newCluster(d.Executable, d.dir, d.origin.URL())
	if err := d.nodes.start(ctx, d.options.Nodes); err != nil {
		return err
	}
	d.logf("mounted on %s; ready after %.1f s", d.nodes.all[0].mount, time.Since(started).Seconds())
	return nil
}

// startOrigin starts the S3 server and uploads the dataset.
func (d *demo) startOrigin() error {
	dir := filepath.Join(d.dir, "origin")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	s, err := s3server.New(s3server.Config{Dir: dir, Buckets: []string{bucketName}, Wrap: simulateLink})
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
		d.logf("%s: mount %s, metrics http://%s/metrics", n.name, n.mount, n.metrics)
	}
	d.logf("origin: %s", d.origin.URL())
	d.logf("\nWeb console: http://%s/", d.nodes.console)
}
