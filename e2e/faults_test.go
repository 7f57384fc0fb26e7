package e2e_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// When a third of the requests are throttled, all reads and lookups succeed and the origin sends
// each byte once.
func TestOriginThrottlesAThirdOfRequests(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3})
	objects := put(t, c, "d/", 24, 9<<20)
	status := func(code, retryAfter int) func(*rand.Rand) *origin.Fault {
		return func(*rand.Rand) *origin.Fault { return &origin.Fault{Status: code, RetryAfter: retryAfter} }
	}
	c.Origin.SetFault(origin.Sometimes(seed, 0.33, nil,
		status(http.StatusServiceUnavailable, 0), status(http.StatusServiceUnavailable, 1), status(http.StatusTooManyRequests, 0),
		status(http.StatusTooManyRequests, 1), status(http.StatusInternalServerError, 0)))
	dirs := mount(t, c, "s3://"+bucket+"/d")
	for n, dir := range dirs {
		if entries, err := os.ReadDir(dir); err != nil || len(entries) != len(objects) {
			t.Errorf("node %s lists %d names, %v; want %d", n.Name, len(entries), err, len(objects))
		}
	}
	if err := readAll(dirs, "d/", objects); err != nil {
		t.Error(err)
	}
	wantOrigin(t, c.Origin, sizeOf(objects), "a third of requests refused")
	c.Origin.SetFault(nil)
	begin := time.Now()
	more := put(t, c, "e/", 4, 9<<20)
	must(t, readAll(mount(t, c, "s3://"+bucket+"/e"), "e/", more))
	if d := time.Since(begin); d > 30*time.Second {
		t.Errorf("after the faults ended, 36 MiB took %v: the rate has not recovered", d)
	}
}

// Truncated and reset responses are resumed, not restarted.
func TestTruncatedOriginResponses(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3})
	objects := put(t, c, "d/", 16, 9<<20)
	var mu sync.Mutex
	broken := 0
	note := func(f *origin.Fault) *origin.Fault {
		mu.Lock()
		defer mu.Unlock()
		broken++
		return f
	}
	place := func(r *rand.Rand) int64 { return 1 + r.Int64N(8<<20) }
	c.Origin.SetFault(origin.Sometimes(seed, 0.33, []origin.Op{origin.OpGet},
		func(r *rand.Rand) *origin.Fault { return note(&origin.Fault{CutAfter: place(r)}) },
		func(r *rand.Rand) *origin.Fault { return note(&origin.Fault{CutAfter: place(r), Reset: true}) }))
	if err := readAll(mount(t, c, "s3://"+bucket+"/d"), "d/", objects); err != nil {
		t.Error(err)
	}
	mu.Lock()
	defer mu.Unlock()
	// Each broken response loses a partial block and the contents of the socket buffers.
	wantOriginAtMost(t, c.Origin, sizeOf(objects)+int64(broken)*(1<<20), fmt.Sprintf("%d truncated bodies", broken))
}

// A stalled response is canceled and retried within the origin timeout.
func TestOriginBodyStalls(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-timeout", "60s"}})
	objects := put(t, c, "d/", 1, 9<<20)
	release := make(chan struct{})
	defer close(release)
	var once sync.Once
	c.Origin.SetFault(func(r origin.Request) (f *origin.Fault) {
		if r.Op == origin.OpGet {
			once.Do(func() { f = &origin.Fault{StallAfter: 100_000, Release: release} })
		}
		return f
	})
	begin := time.Now()
	if err := readAll(mount(t, c, "s3://"+bucket+"/d"), "d/", objects); err != nil {
		t.Error(err)
	}
	t.Logf("recovered from a stalled body after %v", time.Since(begin))
	wantOriginAtMost(t, c.Origin, sizeOf(objects)+2<<20, "one stalled body")
}

// SEMANTICS B3: A node never returns, forwards or stores a block that has the wrong checksum, length, range or
// version, or that a killed daemon left half written. If the bad block came from a peer or a disk, the node fetches
// the block from another source.
func TestInvalidOriginResponses(t *testing.T) {
	for _, violation := range []origin.Violation{origin.ViolationShort, origin.ViolationLong, origin.ViolationRange, origin.ViolationWhole, origin.ViolationBadRange} {
		t.Run(string(violation), func(t *testing.T) {
			m := origin.NewMemory()
			objects := make(map[string]dataset.Random)
			for i := range 4 {
				r := dataset.Random{Seed: seed + uint64(i), Size: 9<<20 + int64(i)}
				m.PutReader(fmt.Sprintf("d/%04d", i), r, r.Size, fmt.Sprintf("%032x", i))
				objects[fmt.Sprintf("d/%04d", i)] = r
			}
			c := start(t, cluster.Options{Nodes: 2, Origin: origin.Options{Store: m}})
			c.Origin.SetFault(origin.Sometimes(seed, 0.33, []origin.Op{origin.OpGet},
				func(*rand.Rand) *origin.Fault { return &origin.Fault{Violation: violation} }))
			dirs := mount(t, c, "s3://"+bucket+"/d")
			for _, round := range []string{"cold", "warm"} {
				if err := readAll(dirs, "d/", objects); err != nil {
					t.Errorf("%s: %v", round, err)
				}
			}
		})
	}
}

// During an outage cached reads succeed and uncached reads time out with EIO. Reads recover when
// the origin does.
func TestOriginOutageAndRecovery(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Flags: []string{"--origin-timeout", "5s"}})
	objects := put(t, c, "d/", 8, 9<<20)
	cold := map[string]dataset.Random{"d/0007": objects["d/0007"]}
	delete(objects, "d/0007")
	dirs := mount(t, c, "s3://"+bucket+"/d", "--consistency", "immutable", "--prefetch-shards", "0") // keep the next file uncached
	for _, dir := range dirs {
		_, err := os.ReadDir(dir)
		must(t, err)
	}
	must(t, readAll(dirs, "d/", objects))

	must(t, c.Origin.Stop())
	if err := readAll(dirs, "d/", objects); err != nil {
		t.Errorf("cached read during an origin outage: %v", err)
	}
	begin := time.Now()
	_, err := os.ReadFile(filepath.Join(dirs[c.Nodes[0]], "0007"))
	waited := time.Since(begin)
	t.Logf("uncached read during an origin outage: %v after %v", err, waited)
	if !errors.Is(err, syscall.EIO) || waited < 2*time.Second || waited > 8*time.Second {
		t.Errorf("uncached read during an origin outage: %v after %v; want EIO after about 5 s", err, waited)
	}
	must(t, c.Origin.Resume())
	eventually(t, 30*time.Second, "the cold file can be read after the origin came back", func() (bool, string) {
		err := readAll(dirs, "d/", cold)
		return err == nil, errText(err)
	})
}

// Reads that are blocked on the origin do not block stat or cached reads.
func TestBlockedReadsDoNotBlockCachedReads(t *testing.T) {
	const stuck = 256
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--origin-timeout", "5m"}})
	objects := put(t, c, "d/stuck-", stuck, 300<<10)
	local := put(t, c, "d/local-", 20, 1<<20)
	dir := mountOn(t, c.Nodes[0], "s3://"+bucket+"/d")
	_, err := os.ReadDir(dir)
	must(t, err)
	must(t, readAll(map[int]string{0: dir}, "d/", local))

	release := make(chan struct{})
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpGet && strings.HasPrefix(r.Key, "d/stuck-") {
			return &origin.Fault{Hang: release}
		}
		return nil
	})
	results := make(chan error, stuck)
	for key, want := range objects {
		go func() { results <- dataset.CompareFile(filepath.Join(dir, strings.TrimPrefix(key, "d/")), want) }()
	}
	// The node limits origin concurrency, so only some of the reads reach the origin.
	eventually(t, 30*time.Second, "reads are stuck at the origin", func() (bool, string) {
		n := c.Origin.Open()
		return n >= 16, fmt.Sprintf("%d requests are open", n)
	})
	// The origin answers only after these calls, so one that waited for a stuck read would not return
	// before that had failed.
	for key, want := range local {
		path := filepath.Join(dir, strings.TrimPrefix(key, "d/"))
		_, err := os.Stat(path)
		must(t, err)
		must(t, dataset.CompareFile(path, want))
	}
	select {
	case err := <-results:
		t.Errorf("a stuck read ended early: %v", err)
		results <- err
	default:
	}
	close(release)
	for range stuck {
		if err := <-results; err != nil {
			t.Errorf("after the origin answered: %v", err)
		}
	}
}

// Buckets whose responses break within a block do not take all receive buffers.
func TestFailingBucketsDoNotBlockOthers(t *testing.T) {
	const failingBuckets, files = 3, 40
	m := origin.NewMemory()
	data := dataset.Random{Seed: seed, Size: 16 << 20} // fills the memory tier
	contents := data.Bytes()
	for i := range files {
		m.PutReader(fmt.Sprint(i), bytes.NewReader(contents), data.Size, "01")
	}
	c := start(t, cluster.Options{Nodes: 1, Origin: origin.Options{Store: m},
		Flags: []string{"--memory", "64Mi", "--origin-timeout", "10m"}})
	var refused atomic.Int64
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		switch {
		case r.Bucket == bucket || r.Op != origin.OpGet:
			return nil
		case r.Offset%(256<<10) == 0:
			return &origin.Fault{CutAfter: 5000}
		}
		refused.Add(1)
		return &origin.Fault{Status: http.StatusServiceUnavailable}
	})
	n := c.Nodes[0]
	healthy := mountOn(t, n, "s3://"+bucket)
	must(t, dataset.CompareFile(filepath.Join(healthy, "0"), data))

	var readers sync.WaitGroup
	defer readers.Wait()
	defer func() { must(t, n.Kill()) }() // ends the blocked reads
	var dirs []string
	for i := range failingBuckets {
		dirs = append(dirs, mountOn(t, n, fmt.Sprint("s3://failing", i)))
	}
	for i := range files {
		for _, dir := range dirs {
			readers.Go(func() { _ = readByte(filepath.Join(dir, fmt.Sprint(i)), 0) })
		}
	}
	eventually(t, time.Minute, "retries of the broken responses", func() (bool, string) {
		return refused.Load() >= 60, fmt.Sprint(refused.Load(), " retries")
	})
	done := make(chan error, 1)
	readers.Go(func() { done <- dataset.CompareFile(filepath.Join(healthy, "1"), data) })
	select {
	case err := <-done:
		must(t, err)
	case <-time.After(time.Minute):
		t.Error("a read of the healthy bucket is blocked")
	}
}
