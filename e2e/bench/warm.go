package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
)

// randomReads is the number of 4 KiB reads per thread and round.
const randomReads = 4000

// An accessPath is one way to read the benchmark's file.
type accessPath struct {
	name, path string
	seq        []float64 // MiB/s
	rand       []float64 // reads/s
}

// warm compares reads of a fully cached file through the mount, through a minimal passthrough file
// system, and directly. The page cache is warm.
func (b *bench) warm() error {
	size := b.mib << 20
	return with(cluster.Options{Nodes: 1}, func(c *cluster.Cluster) error {
		n := c.Nodes[0]
		if err := put(c, "warm/large", dataset.Random{Seed: seed, Size: size}.Reader(), size); err != nil {
			return err
		}
		uri := "s3://" + bucket + "/warm"
		mnt, err := n.Mount(uri)
		if err != nil {
			return err
		}
		through := filepath.Join(mnt, "large")
		if err := dataset.CompareFile(through, dataset.Random{Seed: seed, Size: size}); err != nil {
			return err
		}
		native, err := n.CacheFile(size)
		if err != nil {
			return err
		}
		bare := filepath.Join(c.Cage.Dir, "bare")
		p, err := startBare(n.Host, filepath.Dir(native), bare)
		if err != nil {
			return err
		}
		checked, err := n.Mount(uri, "--verify-reads", "always") // no passthrough
		if err != nil {
			return err
		}
		paths := []*accessPath{
			{name: "mount", path: through}, {name: "native", path: native},
			{name: "bare", path: filepath.Join(bare, filepath.Base(native))},
			{name: "buffered", path: filepath.Join(checked, "large")},
		}
		before, err := n.Status()
		if err != nil {
			return err
		}
		if err := b.warmRounds(paths, size); err != nil {
			return err
		}
		after, err := n.Status()
		if err != nil {
			return err
		}
		opens := after.Bytes.PassthroughOpens - before.Bytes.PassthroughOpens
		b.warmEmit(paths, opens)
		_, err = p.Stop(untilWait)
		return err
	})
}

// To filter out scheduling noise, a round times segments of a few milliseconds. It reads each
// segment several times through every access path and keeps the minimum.
const (
	segmentBytes = 64 << 20
	segmentTurns = 4
	randomTurns  = 12 // repetitions of the random reads
)

// warmRounds alternates between the access paths. Round 0 is a warm-up.
func (b *bench) warmRounds(paths []*accessPath, size int64) error {
	for round := range b.rounds + 1 {
		took, err := readSegments(paths, size, round)
		if err != nil {
			return err
		}
		ops := make([]float64, len(paths))
		for turn := range randomTurns {
			for i := range paths {
				at := inTurn(i, round+turn, len(paths))
				n, err := randomRead(paths[at].path, size, randomReads, uint64(round))
				if err != nil {
					return err
				}
				ops[at] = max(ops[at], n)
			}
		}
		for i, p := range paths {
			if round > 0 {
				p.seq, p.rand = append(p.seq, rate(size, took[i])), append(p.rand, ops[i])
			}
		}
	}
	return nil
}

// inTurn returns the index of the i-th of n access paths in a repetition. It reverses the order in
// alternate repetitions, because later paths benefit from the CPU cache.
func inTurn(i, turn, n int) int {
	if turn%2 == 1 {
		i = n - 1 - i
	}
	return (i + turn/2) % n
}

// readSegments reads the file sequentially through each access path and returns the sum of each
// path's minimum segment times.
func readSegments(paths []*accessPath, size int64, round int) ([]time.Duration, error) {
	fds := make([]int, len(paths))
	for i, p := range paths {
		fd, err := open(p.path)
		if err != nil {
			return nil, err
		}
		defer syscall.Close(fd)
		fds[i] = fd
	}
	took := make([]time.Duration, len(paths))
	buf := make([]byte, readBytes)
	for off := int64(0); off < size; off += segmentBytes {
		least := make([]time.Duration, len(paths))
		for turn := range segmentTurns {
			for i := range paths {
				at := inTurn(i, round+turn, len(paths))
				d, err := readRange(fds[at], buf, off, min(size, off+segmentBytes))
				if err != nil {
					return nil, fmt.Errorf("%s: %w", paths[at].path, err)
				}
				if turn == 0 || d < least[at] {
					least[at] = d
				}
			}
		}
		for i, d := range least {
			took[i] += d
		}
	}
	return took, nil
}

// readRange reads [off, end) by reads of len(buf).
func readRange(fd int, buf []byte, off, end int64) (time.Duration, error) {
	begin := time.Now()
	for off < end {
		n, err := syscall.Pread(fd, buf[:min(int64(len(buf)), end-off)], off)
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if err != nil || n == 0 {
			return 0, fmt.Errorf("read at %d: %d bytes, %w", off, n, err)
		}
		off += int64(n)
	}
	return time.Since(begin), nil
}

func (b *bench) warmEmit(paths []*accessPath, opens int64) {
	mount, native, bare, buffered := paths[0], paths[1], paths[2], paths[3]
	seq := map[string]any{"passthroughOpens": opens}
	rnd := map[string]any{}
	for _, p := range paths {
		seq[p.name+"MiBps"] = p.seq
		rnd[p.name+"ReadsPerSecond"] = p.rand
	}
	what := fmt.Sprintf("%d MiB, page cache warm, best of several repetitions", b.mib)
	b.emit("warm_seq_vs_native", ratios(mount.seq, native.seq), seq, "1 MiB sequential reads, mount / cache file itself, %s; target 0.90", what)
	b.emit("warm_vs_bare_passthrough", ratios(mount.seq, bare.seq), seq, "the same / bare go-fuse passthrough over the cache file; target 0.97")
	b.emit("warm_seq_buffered_vs_native", ratios(buffered.seq, native.seq), seq, "the same without passthrough (verify-reads always); no target")
	b.emit("warm_rand4k_vs_native", ratios(mount.rand, native.rand), rnd, "4 KiB random reads, 8 threads, %s; target 0.88", what)
	b.emit("warm_rand4k_vs_bare_passthrough", ratios(mount.rand, bare.rand), rnd, "the same / bare passthrough; no target")
	b.emit("passthrough_opens", []float64{float64(opens)}, seq, "counter increase; must be at least the number of opens")
}
