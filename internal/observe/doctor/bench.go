package doctor

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/observe/report"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// benchDuration is the length of one measurement: many round trips to a remote origin.
	benchDuration = 2 * time.Second
	// benchStreams is the concurrency for disks and peers.
	benchStreams = 8
	// benchObjects limits the HEAD requests that precede the origin measurement.
	benchObjects = 16
	diskIOBytes  = 4 << 20
	// maxScratchBytes limits the temporary file of the disk measurement.
	maxScratchBytes = 1 << 30
)

// A counter counts transferred bytes. It is an io.Writer that discards its input.
type counter struct{ atomic.Int64 }

func (c *counter) Write(p []byte) (int, error) {
	c.Add(int64(len(p)))
	return len(p), nil
}

// measure calls op from several goroutines, with consecutive values of i, until benchDuration has
// passed or op returns io.EOF. It returns the bytes per second that op added to the counter.
func measure(
	ctx context.Context, streams int, op func(ctx context.Context, i int64, c *counter) error,
) (float64, error) {
	start := time.Now()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(benchDuration, cancel).Stop()
	var (
		group errgroup.Group
		next  atomic.Int64
		bytes counter
	)
	for range streams {
		group.Go(func() (err error) {
			for err == nil && ctx.Err() == nil {
				err = op(ctx, next.Add(1)-1, &bytes)
			}
			if err == io.EOF || ctx.Err() != nil {
				return nil
			}
			return err
		})
	}
	err := group.Wait()
	if err == nil && bytes.Load() == 0 {
		err = fmt.Errorf("no data within %v", benchDuration)
	}
	return float64(bytes.Load()) / time.Since(start).Seconds(), err
}

// measured adds the result of a measurement.
func (r *checklist) measured(name string, bytesPerSecond float64, err error, detail string) {
	if err != nil {
		r.warn(name, "cannot measure: %v", err).fix("resolve the other findings and run again")
		return
	}
	r.ok(name, "%s %s", formatRate(bytesPerSecond), detail)
	(*r)[len(*r)-1].BytesPerSecond = bytesPerSecond
}

func formatRate(bytesPerSecond float64) string { return fmt.Sprintf("%.1f MB/s", bytesPerSecond/1e6) }

func (n Node) benchmarks(t target) []check {
	checks := []check{{"origin benchmark", t.bench}, {"peer benchmark", n.benchPeers}}
	var devices sync.Map // device number to the directory measured on it
	for _, dir := range n.Config.CacheDirs {
		checks = append(checks, check{"benchmark of " + dir.Path, func(ctx context.Context, r *checklist) {
			var st unix.Stat_t
			if unix.Stat(dirOrParent(dir.Path), &st) == nil {
				if other, ok := devices.LoadOrStore(st.Dev, dir.Path); ok {
					r.skip("disk-speed", "%s is on the same file system as %s", dir.Path, other)
					return
				}
			}
			read, write, err := benchDisk(ctx, dirOrParent(dir.Path), n.Config.MinFree)
			r.measured("disk-speed", read, err, fmt.Sprintf("reading %s, %s writing", dir.Path, formatRate(write)))
		}})
	}
	return checks
}

// bench reads chunk-sized ranges with one stream, and then with as many as the node may use.
func (t target) bench(ctx context.Context, r *checklist) {
	if t.uri == nil {
		r.skip("origin-speed", "pass a URI to measure the origin")
		return
	}
	var single, parallel float64
	var err error
	streams, chunkBytes := t.options.MaxOriginRequests, int64(t.options.ChunkSize)
	listErr := t.withObjects(ctx, func(store objstore.Store, objects []objstore.Info) {
		count := int64(min(len(objects), benchObjects))
		for i := range count { // listings may lack the version that Get needs
			objects[i], err = store.Head(ctx, objects[i].Key)
			if err != nil {
				return
			}
		}
		read := func(ctx context.Context, i int64, c *counter) error {
			info := objects[i%count]
			chunks := max(1, info.Size/chunkBytes)
			return readRange(ctx, store, info, i/count%chunks*chunkBytes, chunkBytes, c)
		}
		single, err = measure(ctx, 1, read)
		if err == nil {
			parallel, err = measure(ctx, streams, read)
		}
	})
	r.measured("origin-speed", parallel, cmp.Or(listErr, err),
		fmt.Sprintf("with up to %d streams, %s with one", streams, formatRate(single)))
}

// benchPeers fetches whole chunks from several peers at once with the block protocol. The peers generate
// the data, so their disks are not involved.
func (n Node) benchPeers(ctx context.Context, r *checklist) {
	peers := n.samplePeers(benchStreams)
	if len(peers) == 0 {
		r.skip("peer-speed", "requires a running node with peers")
		return
	}
	streams := max(benchStreams, runtime.GOMAXPROCS(0)) // TLS limits a stream to what one core decrypts
	rate, err := measure(ctx, streams, func(ctx context.Context, i int64, c *counter) error {
		peer := blockTarget(peers[int(i)%len(peers)])
		return n.Blocks.FetchGenerated(ctx, peer, int64(n.Config.ChunkSize), func(b chunk.Block) error {
			c.Add(int64(len(b.Data)))
			return nil
		})
	})
	r.measured("peer-speed", rate, err, fmt.Sprintf("from %d of the peers, with %d block streams", len(peers), streams))
}

// benchDisk writes and reads an unnamed file in dir with direct I/O, leaving at least minFree/2
// bytes free. It returns bytes per second.
func benchDisk(ctx context.Context, dir string, minFree config.Floor) (read, write float64, err error) {
	f, err := os.OpenFile(dir, os.O_RDWR|unix.O_TMPFILE|unix.O_DIRECT, 0o600)
	if err != nil {
		return 0, 0, fmt.Errorf("create a temporary file for direct I/O: %w", err)
	}
	defer f.Close()
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, err
	}
	floor := minFree.BytesOf(int64(st.Blocks) * st.Frsize)
	blocks := min(maxScratchBytes, (int64(st.Bavail)*st.Frsize-floor/2)/2) / diskIOBytes
	if blocks < 1 {
		return 0, 0, errors.New("not enough free space in " + dir)
	}
	// Direct I/O needs an aligned buffer. Random contents defeat compression.
	buf, err := unix.Mmap(-1, 0, diskIOBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, unix.Munmap(buf)) }()
	_, _ = rand.Read(buf)
	var written atomic.Int64
	write, err = measure(ctx, benchStreams, func(_ context.Context, i int64, c *counter) error {
		if i >= blocks {
			return io.EOF
		}
		n, err := f.WriteAt(buf, i*diskIOBytes)
		c.Add(int64(n))
		written.Add(1)
		return err
	})
	if err != nil {
		return 0, 0, err
	}
	read, err = measure(ctx, benchStreams, func(_ context.Context, i int64, c *counter) error {
		n, err := f.ReadAt(buf, i%written.Load()*diskIOBytes) // the streams share buf; its contents are unused
		c.Add(int64(n))
		return err
	})
	return read, write, err
}

// addBottleneck names the slowest tier among the measurements in r. The rates of file systems
// add up, because objects are spread across them.
func (r *checklist) addBottleneck() {
	type tier struct {
		check, name, remedy string
		rate                float64
	}
	tiers := []tier{
		{
			check:  "origin-speed",
			name:   "origin",
			remedy: "run shardwell warm before the job, or raise --max-origin-requests and --max-origin-rate",
		},
		{
			check:  "peer-speed",
			name:   "peer network",
			remedy: "advertise the fastest interface, check --max-upload, or use shardwell warm --every-node",
		},
		{check: "disk-speed", name: "cache disk", remedy: "use a faster disk, or add a --cache-dir for each disk"},
	}
	for _, f := range *r {
		if i := slices.IndexFunc(tiers, func(t tier) bool { return t.check == f.Check }); i >= 0 {
			tiers[i].rate += f.BytesPerSecond
		}
	}
	tiers = slices.DeleteFunc(tiers, func(t tier) bool { return t.rate == 0 })
	if len(tiers) < 2 {
		r.skip("bottleneck", "requires at least two measurements")
		return
	}
	slices.SortFunc(tiers, func(a, b tier) int { return cmp.Compare(a.rate, b.rate) })
	r.add(report.OK, "bottleneck", "%s at %s, followed by %s at %s",
		tiers[0].name, formatRate(tiers[0].rate), tiers[1].name, formatRate(tiers[1].rate)).fix(tiers[0].remedy)
}
