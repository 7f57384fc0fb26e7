package flow

import (
	"context"
	"io"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// The tests in this file run the real cache and prefetcher in virtual time.

const mib = 1 << 20

// A distantBucket sends each response in bursts, one for each round trip. Its link is never full, but it loses packets,
// so its connections have very unequal speeds.
type distantBucket struct {
	objstore.Store // has only Get
	roundTrip      time.Duration
	loss           float64 // probability for each packet
	seed           uint64

	mu     sync.Mutex
	idle   []*connection
	opened uint64
	sent   atomic.Int64
}

const packetBytes = 1448

// A connection has a congestion window, which doubles until the first loss and then grows slowly (RFC 5681).
type connection struct {
	random  *rand.Rand
	packets float64
	hasLost bool
}

// burst returns the bytes of one round trip.
func (c *connection) burst(loss float64) float64 {
	const maxPackets, decrease = 2000, 0.7 // Linux's receive buffer, and the factor of CUBIC
	bytes := c.packets * packetBytes
	switch {
	case c.random.Float64() > math.Pow(1-loss, c.packets):
		c.packets = max(2, c.packets*decrease)
		c.hasLost = true
	case c.hasLost:
		c.packets = min(maxPackets, c.packets+1)
	default:
		c.packets = min(maxPackets, 2*c.packets)
	}
	return bytes
}

// connect takes an idle connection, or spends the round trips of TCP and TLS on a new one.
func (b *distantBucket) connect(reuse bool) *connection {
	b.mu.Lock()
	if last := len(b.idle) - 1; reuse && last >= 0 {
		defer b.mu.Unlock()
		c := b.idle[last]
		b.idle = b.idle[:last]
		return c
	}
	b.opened++
	c := &connection{random: rand.New(rand.NewPCG(b.seed, b.opened)), packets: 10}
	b.mu.Unlock()
	time.Sleep(2 * b.roundTrip)
	return c
}

func (b *distantBucket) Get(ctx context.Context, _, _ string, _, n int64) (io.ReadCloser, error) {
	r := &response{bucket: b, ctx: ctx, conn: b.connect(!objstore.IsHedge(ctx)), left: n}
	err := r.awaitBurst()
	objstore.ObservePath(ctx, objstore.PathSample{Shortest: b.roundTrip, Smoothed: b.roundTrip, Response: b.roundTrip})
	return r, err
}

// A response has no particular content: it leaves the reader's buffer as it is.
type response struct {
	bucket        *distantBucket
	ctx           context.Context
	conn          *connection
	left, arrived int64 // unread bytes
}

func (r *response) awaitBurst() error {
	r.arrived = min(r.left, int64(r.conn.burst(r.bucket.loss)))
	r.bucket.sent.Add(r.arrived)
	return backoff.Sleep(r.ctx, r.bucket.roundTrip)
}

func (r *response) Read(p []byte) (int, error) {
	if r.left == 0 {
		return 0, io.EOF
	}
	if r.arrived == 0 {
		if err := r.awaitBurst(); err != nil {
			return 0, err
		}
	}
	n := min(r.arrived, int64(len(p)))
	r.arrived -= n
	r.left -= n
	return int(n), nil
}

func (r *response) Close() error {
	b := r.bucket
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.left == 0 && !objstore.IsHedge(r.ctx) {
		b.idle = append(b.idle, r.conn)
	}
	return nil
}

// oneStore serves every bucket.
type oneStore struct{ objstore.Store }

func (s oneStore) Open(context.Context, objstore.Bucket, chunk.Access) (objstore.Store, error) {
	return s.Store, nil
}

// download returns how long boto3's download_file takes, whose ten threads request 8 MiB at a time.
func (b *distantBucket) download(size int64) time.Duration {
	start := time.Now()
	var requested atomic.Int64
	var threads sync.WaitGroup
	for range 10 {
		threads.Go(func() {
			for requested.Add(geometry.ChunkBytes) <= size {
				body, _ := b.Get(context.Background(), "", "", 0, geometry.ChunkBytes) // cannot fail
				_, _ = io.Copy(io.Discard, body)
				_ = body.Close()
			}
		})
	}
	threads.Wait()
	return time.Since(start)
}

// read returns how long a mount takes to read the first n bytes of obj, at up to rate bytes per second.
func (b *distantBucket) read(t *testing.T, obj chunk.Object, n int64, rate float64) time.Duration {
	arena, err := mem.New(blockBytes, 1<<30)
	if err != nil {
		t.Fatal(err)
	}
	defer arena.Close()
	hedger := objstore.NewHedger(time.Minute)
	origins := oneStore{hedger.Wrap(b, objstore.BucketOf(obj))}
	c, err := cache.New(cache.Config{
		Geometry: geometry, Arena: arena, OriginPath: hedger.Path,
		Origin: &cache.OriginFetcher{Geometry: geometry, Origins: origins, Arena: arena},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	f, err := c.OpenAs(obj, func() chunk.Identity { return chunk.NodeIdentity })
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	group := prefetch.Group{Bytes: 1 << 30}
	defer group.Close()
	reader := group.Open(obj.Key, obj.Size, f)
	defer reader.Close()
	start := time.Now()
	buf := make([]byte, mib)
	for off := int64(0); off < n; off += mib {
		reader.Read(off, mib)
		if _, err := f.ReadAt(t.Context(), buf, off); err != nil {
			t.Fatal(err)
		}
		time.Sleep(seconds(mib / rate))
	}
	return time.Since(start)
}

func objectOf(key string, size int64) chunk.Object {
	return chunk.Object{Origin: "https://far.example", Bucket: "b", Key: key, ETag: "e", Size: size}
}

// Which request gets which connection depends on the order of goroutines, so the results vary by about a fifth.
func TestDistantRestoreKeepsUpWithBoto3(t *testing.T) {
	for _, c := range []struct {
		key       string
		roundTrip time.Duration
		loss      float64
		mib       int64
	}{
		{"model.pt", 70 * time.Millisecond, 0.001, 320},
		{"model.safetensors", 30 * time.Millisecond, 0.003, 320},
	} {
		var speeds []float64
		for seed := range uint64(3) {
			synctest.Test(t, func(t *testing.T) {
				size := c.mib * mib
				direct := &distantBucket{roundTrip: c.roundTrip, loss: c.loss, seed: seed}
				bucket := &distantBucket{roundTrip: c.roundTrip, loss: c.loss, seed: seed}
				took := bucket.read(t, objectOf(c.key, size), size, 2e9)
				speeds = append(speeds, direct.download(size).Seconds()/took.Seconds())
				if sent := bucket.sent.Load(); sent > size*11/10 {
					t.Errorf("%+v, seed %d: downloaded %d MiB", c, seed, sent/mib)
				}
			})
		}
		slices.Sort(speeds)
		t.Logf("%+v: %.2f of boto3's speed", c, speeds)
		if speeds[len(speeds)/2] < 0.9 {
			t.Error("want a median of at least 0.9")
		}
	}
}

// The long lookahead is only for a reader of weights that waits. Others that stop early must not pay for it.
func TestPartialReaderOfDistantFileWastesLittle(t *testing.T) {
	for key, rate := range map[string]float64{"model.pt": 2e6, "samples.jsonl": 2e9} {
		synctest.Test(t, func(t *testing.T) {
			const n = 128 * mib
			bucket := &distantBucket{roundTrip: 70 * time.Millisecond, loss: 0.0001}
			bucket.read(t, objectOf(key, 100*n), n, rate)
			t.Logf("%s: downloaded %d MiB for %d", key, bucket.sent.Load()/mib, n/mib)
			if bucket.sent.Load() > n*7/4 {
				t.Error("want at most 1.75 times")
			}
		})
	}
}
