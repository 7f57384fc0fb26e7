package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/observe/report"
)

// A step holds the measurements of one workload. Sizes are in bytes.
type step struct {
	name     string
	direct   time.Duration // without the cache
	duration time.Duration
	unique   int64 // size of the data
	read     int64 // total read by all nodes
	origin   int64 // sent by the origin
	sources  *report.Bytes
	sent     []int64 // sent to peers, per node
	slowPeer bool    // a node has bypassed a slow peer, in this step or earlier
}

// runSteps runs all workloads. On error it also returns the completed steps.
func (d *demo) runSteps(ctx context.Context) ([]step, error) {
	var steps []step
	for _, s := range []struct {
		name string
		// files returns the files that a node reads, in order.
		files func(node int) []sourceFile
	}{
		{"epoch 1", d.rotated},
		{"epoch 2", d.rotated},
		{"checkpoint", func(int) []sourceFile { return []sourceFile{d.source.checkpoint} }},
	} {
		done, err := d.step(ctx, s.name, s.files)
		if err != nil {
			return steps, fmt.Errorf("%s: %w", s.name, err)
		}
		steps = append(steps, done)
	}
	return steps, nil
}

// rotated returns all shards, starting at a different one on each node.
func (d *demo) rotated(node int) []sourceFile {
	first := node * shardCount / d.options.Nodes
	return append(append([]sourceFile{}, d.source.shards[first:]...), d.source.shards[:first]...)
}

// step measures one workload, first without and then with the cache.
func (d *demo) step(ctx context.Context, name string, files func(node int) []sourceFile) (step, error) {
	s := step{name: name, sources: new(report.Bytes)}
	for _, f := range files(0) {
		s.unique += int64(len(f.data))
	}
	before, err := d.counters(ctx)
	if err != nil {
		return s, err
	}
	d.logf("%s: reading directly, then through Shardwell", name)
	s.direct, err = d.readDirect(ctx, files)
	if err != nil {
		return s, err
	}
	sent := d.origin.Counter.Bytes.Load()
	started := time.Now()
	if err := d.readAll(ctx, files); err != nil {
		return s, err
	}
	s.duration = time.Since(started)
	s.read = s.unique * int64(len(d.nodes.all))
	s.origin = d.origin.Counter.Bytes.Load() - sent
	after, err := d.counters(ctx)
	if err != nil {
		return s, err
	}
	for i := range after {
		delta := minus(after[i], before[i])
		s.sent = append(s.sent, delta.SentToPeers)
		s.sources = plus(s.sources, delta)
	}
	s.slowPeer, err = d.sawSlowPeer(ctx)
	return s, err
}

// sawSlowPeer reports whether any node has abandoned a request to a slow peer.
func (d *demo) sawSlowPeer(ctx context.Context) (bool, error) {
	const metric = "shardwell_peer_stragglers_total"
	for _, m := range d.nodes.all {
		var page strings.Builder
		if err := download(ctx, "http://"+m.metrics+"/metrics", &page); err != nil {
			return false, m.wrapError(ctx, "metrics", err)
		}
		switch _, value, found := strings.Cut(page.String(), "\n"+metric+" "); {
		case !found:
			return false, fmt.Errorf("%s does not export %s", m.name, metric)
		case !strings.HasPrefix(value, "0\n"):
			return true, nil
		}
	}
	return false, nil
}

// readersPerNode is the number of files that each node reads at once, with and without the cache. It
// is enough to saturate the link, so that the baseline is not limited by latency.
const readersPerNode = 4

// startReaders divides each node's files among its readers, as a data loader does among workers.
func (d *demo) startReaders(group *errgroup.Group, files func(node int) []sourceFile, read func(*member, sourceFile) error) {
	for node, m := range d.nodes.all {
		list := files(node)
		for reader := range readersPerNode {
			group.Go(func() error {
				for i := reader; i < len(list); i += readersPerNode {
					if err := read(m, list[i]); err != nil {
						return fmt.Errorf("%s: %w", m.name, err)
					}
				}
				return nil
			})
		}
	}
}

// readAll reads through all mounts concurrently. After an error or cancellation, it stops the nodes
// if a reader remains blocked.
func (d *demo) readAll(ctx context.Context, files func(node int) []sourceFile) error {
	group, ctx := errgroup.WithContext(ctx)
	d.startReaders(group, files, func(m *member, f sourceFile) error {
		return compare(ctx, filepath.Join(m.mount, f.key), f.data)
	})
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

const readBytes = 1 << 20

// compare reads path sequentially and compares it with want.
func compare(ctx context.Context, path string, want []byte) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	// Drop the page cache so that the reads reach the node.
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	st, err := f.Stat()
	if err != nil {
		return err
	}
	if st.Size() != int64(len(want)) {
		return fmt.Errorf("%s: %d bytes long instead of %d: %w", path, st.Size(), len(want), errDiffers)
	}
	buf := make([]byte, readBytes)
	for off := 0; ; {
		if err := ctx.Err(); err != nil {
			return context.Cause(ctx)
		}
		n, err := f.Read(buf)
		if off+n > len(want) || !bytes.Equal(buf[:n], want[off:off+n]) {
			return fmt.Errorf("%s: at byte %d: %w", path, off+firstDifference(buf[:n], want[off:]), errDiffers)
		}
		off += n
		if errors.Is(err, io.EOF) {
			if off != len(want) {
				return fmt.Errorf("%s: ends at byte %d of %d: %w", path, off, len(want), errDiffers)
			}
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func firstDifference(a, b []byte) int {
	for i := range a {
		if i >= len(b) || a[i] != b[i] {
			return i
		}
	}
	return len(a)
}

// counters returns the byte counters of each node.
func (d *demo) counters(ctx context.Context) ([]*report.Bytes, error) {
	var out []*report.Bytes
	for _, m := range d.nodes.all {
		st, err := m.client.Status(ctx)
		if err != nil {
			return nil, m.wrapError(ctx, "status", err)
		}
		out = append(out, st.Bytes)
	}
	return out, nil
}

func minus(a, b *report.Bytes) *report.Bytes {
	return &report.Bytes{
		Origin: a.Origin - b.Origin, Peer: a.Peer - b.Peer, Disk: a.Disk - b.Disk, Memory: a.Memory - b.Memory,
		PassthroughOpens: a.PassthroughOpens - b.PassthroughOpens, SentToPeers: a.SentToPeers - b.SentToPeers,
		FetchedFromOrigin: a.FetchedFromOrigin - b.FetchedFromOrigin, FetchedFromPeers: a.FetchedFromPeers - b.FetchedFromPeers,
	}
}

func plus(a, b *report.Bytes) *report.Bytes { return minus(a, minus(&report.Bytes{}, b)) }
