package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// The job is small enough for all nodes to share one core. The shards divide evenly among the workers, before
// and after the loss of a node.
const (
	nodeCount       = 4
	workersPerNode  = 2
	queuedBatches   = 2 // per worker, as in PyTorch's DataLoader
	batchesPerShard = 8
	stepTime        = 80 * time.Millisecond // for which an accelerator computes on a batch
)

// A phase is one part of the job.
type phase struct {
	name    string
	nodes   int
	restore bool // every node reads the checkpoint; otherwise the nodes divide the shards
	// maxCopies bounds how often the origin may send the phase's data to Shardwell. It includes a margin
	// for the requests that nodes repeat when a response is late.
	maxCopies float64
}

var phases = []phase{
	{name: "epoch 1, empty cache", nodes: nodeCount, maxCopies: 1.1},
	{name: "epoch 2", nodes: nodeCount, maxCopies: 0.5},
	{name: "node lost, restore", nodes: nodeCount - 1, restore: true, maxCopies: 1.5},
	{name: "epoch 3", nodes: nodeCount - 1, maxCopies: 1.5},
}

// A result holds the measurements of one phase.
type result struct {
	phase
	computed    time.Duration
	waited      time.Duration // for data; all accelerators wait together
	dataBytes   int64
	originBytes int64 // counted at the origin
}

// An opener opens a file on the node with the given index.
type opener func(ctx context.Context, node int, f sourceFile) (io.ReadCloser, error)

// A job is the training job with one kind of storage.
type job struct {
	name     string
	open     opener
	origin   *s3test.Counter
	arrange  func(nodes int, shards []sourceFile) ([]sourceFile, error) // may give the shards to other nodes
	loseNode func() error                                               // ends the last node
	results  []result
}

// directJob returns a job that reads each file from the origin in parallel ranges.
func directJob(url string, origin *s3test.Counter) *job {
	return &job{
		name: "no cache",
		open: func(ctx context.Context, _ int, f sourceFile) (io.ReadCloser, error) {
			return openRanges(ctx, url+"/"+bucketName+"/"+f.key, len(f.data)), nil
		},
		origin:   origin,
		arrange:  func(_ int, shards []sourceFile) ([]sourceFile, error) { return shards, nil },
		loseNode: func() error { return nil },
	}
}

// cachedJob returns a job that reads through the nodes.
func (d *demo) cachedJob() *job {
	return &job{
		name: "Shardwell",
		open: func(ctx context.Context, node int, f sourceFile) (file io.ReadCloser, err error) {
			err = d.nodes.withFile(ctx, d.nodes.all[node], f.key, func(path string) (err error) {
				if d.nodes.mounts {
					file, err = openUncached(path)
				} else {
					file, err = os.Open(path) // dropping the pages of a new copy would write it to disk
				}
				return err
			})
			return file, err
		},
		origin:   d.origin.Counter,
		arrange:  d.nodes.trade,
		loseNode: d.nodes.killLast,
	}
}

// runJob runs all phases and records their results in j. Every job starts from the same order of shards.
func (d *demo) runJob(ctx context.Context, j *job) error {
	random := rand.New(rand.NewPCG(seed, 0))
	shards := slices.Clone(d.source.shards)
	start := time.Now()
	for _, p := range phases {
		d.logf("%4.0f s  %-9s  %s", time.Since(start).Seconds(), j.name, p.name)
		sent := j.origin.Bytes.Load()
		var r result
		var err error
		if p.restore {
			if err := j.loseNode(); err != nil {
				return err
			}
			r, err = restore(ctx, j.open, p.nodes, d.source.checkpoint)
		} else {
			random.Shuffle(len(shards), func(a, b int) { shards[a], shards[b] = shards[b], shards[a] })
			var arranged []sourceFile
			arranged, err = j.arrange(p.nodes, shards)
			if err == nil {
				r, err = epoch(ctx, j.open, p.nodes, arranged)
			}
		}
		if err != nil {
			return fmt.Errorf("%s, %s: %w", j.name, p.name, err)
		}
		r.phase = p
		r.originBytes = j.origin.Bytes.Load() - sent
		j.results = append(j.results, r)
	}
	d.logf("%4.0f s  %-9s  finished", time.Since(start).Seconds(), j.name)
	return nil
}

// epoch divides shards among the workers of all nodes. A step starts once every node has a batch, which it
// takes from its workers in turn.
func epoch(ctx context.Context, open opener, nodes int, shards []sourceFile) (result, error) {
	group, ctx := errgroup.WithContext(ctx)
	var queues []chan struct{}
	for share := range slices.Chunk(shards, len(shards)/nodes/workersPerNode) {
		node := len(queues) / workersPerNode
		queue := make(chan struct{}, queuedBatches)
		queues = append(queues, queue)
		group.Go(func() error {
			for _, f := range share {
				if err := loadShard(ctx, open, node, f, queue); err != nil {
					return fmt.Errorf("node-%d: %s: %w", node+1, f.key, err)
				}
			}
			return nil
		})
	}
	r := result{dataBytes: totalBytes(shards)}
	group.Go(func() error {
		for step := range len(shards) * batchesPerShard / nodes {
			start := time.Now()
			for node := range nodes {
				select {
				case <-queues[node*workersPerNode+step%workersPerNode]:
				case <-ctx.Done():
					return context.Cause(ctx)
				}
			}
			r.waited += time.Since(start)
			time.Sleep(stepTime)
			r.computed += stepTime
		}
		return nil
	})
	err := group.Wait()
	return r, err
}

// loadShard reads and verifies f, and adds an entry to queue for each batch.
func loadShard(ctx context.Context, open opener, node int, f sourceFile, queue chan<- struct{}) error {
	stream, err := open(ctx, node, f)
	if err != nil {
		return err
	}
	defer stream.Close()
	v := newVerifier(stream, f.data)
	for batch := range batchesPerShard {
		if err := v.readTo(ctx, len(f.data)*(batch+1)/batchesPerShard); err != nil {
			return err
		}
		select {
		case queue <- struct{}{}:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return v.finish(ctx)
}

// restore reads and verifies the checkpoint on all nodes at once.
func restore(ctx context.Context, open opener, nodes int, checkpoint sourceFile) (result, error) {
	start := time.Now()
	group, ctx := errgroup.WithContext(ctx)
	for node := range nodes {
		group.Go(func() error {
			stream, err := open(ctx, node, checkpoint)
			if err != nil {
				return err
			}
			defer stream.Close()
			return newVerifier(stream, checkpoint.data).finish(ctx)
		})
	}
	err := group.Wait()
	return result{waited: time.Since(start), dataBytes: int64(len(checkpoint.data))}, err
}
