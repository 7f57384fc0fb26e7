package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/observe/doctor"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

func pinOf(source string) *warm.Target {
	return &warm.Target{Sources: []string{source}, PinFor: durationpb.New(time.Hour)}
}

// The listing has two pages, so the metadata cache cannot tell a deleted file from one that has moved to the next.
func TestPinOfChangingPrefix(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	o := newOrigin(t, shards(1001, 10))
	n := startCluster(t, o.URL(), 1, func(_ int, cfg *config.Config) { cfg.CacheDirs[0].Budget = 32 << 20 })[0]
	const dayBytes = 8 << 20
	for day := range 6 {
		key := fmt.Sprint("d/0-day", day)
		put(t, o, key, randomBytes(dayBytes, uint64(day)))
		n.warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
		if day == 0 {
			n.warmUp(t, pinOf("s3://data/"), warm.PhaseCached)
		}
		if err := o.Delete("data", key); err != nil {
			t.Fatal(err)
		}
	}
	n.apply(t, warm.Evict, &warm.Target{Sources: []string{"s3://data/d/"}})
	first := n.bytesOnDisk(t, func(e disk.Entry) bool { return strings.HasSuffix(e.Object.Key, "day0") })
	if all := n.bytesOnDisk(t, anyObject); first != dayBytes || all != first {
		t.Errorf("%d bytes remain, %d of them of the first day; want just that day, which another pin lists", all, first)
	}
}

// As above, the listing has two pages.
func TestRenewedPinReplacesItsDeletedFilesFirst(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	const fileBytes = 16 << 20
	o := newOrigin(t, shards(1001, 10))
	put(t, o, "d/0-old", randomBytes(fileBytes, 1))
	put(t, o, "idle/file", randomBytes(fileBytes, 2))
	n := startCluster(t, o.URL(), 1, func(_ int, cfg *config.Config) { cfg.CacheDirs[0].Budget = 48 << 20 })[0]
	n.warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
	n.warmUp(t, &warm.Target{Sources: []string{"s3://data/idle/"}}, warm.PhaseCached)
	until(t, "the data is unused", func() bool { return n.classOf("idle/") == evict.Idle })
	if err := o.Delete("data", "d/0-old"); err != nil {
		t.Fatal(err)
	}
	put(t, o, "d/0-new", randomBytes(fileBytes, 3))
	n.warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
	if left := n.bytesOnDisk(t, below("idle/")); left != fileBytes {
		t.Errorf("%d of %d bytes of the other dataset remain", left, fileBytes)
	}
}

// SEMANTICS K2: Until its pin expires, a pinned dataset is the last data to be evicted. A new pin that does not fit
// alongside the existing pins is rejected, and the error gives the sizes involved. Pinned data that is evicted, or lost
// with a disk or a node, is reported as missing, and is loaded again when there is room.
func TestLostPinnedDataIsLoadedAgain(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	files := shards(40, 100<<10)
	nodes := startCluster(t, newOrigin(t, files).URL(), 2, func(_ int, cfg *config.Config) {
		cfg.RestartGrace = config.Duration(3 * time.Second)
	})
	nodes[0].warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
	share := nodes[1].bytesOnDisk(t, anyObject)
	if err := errors.Join(nodes[1].stop(), os.RemoveAll(filepath.Join(nodes[1].cfg.CacheDirs[0].Path, "objects"))); err != nil {
		t.Fatal(err)
	}
	n := start(t, nodes[1].cfg)
	until(t, "the node has its share again", func() bool { return n.restorer.RestoredBytes.Load() >= share })

	if err := nodes[0].stop(); err != nil {
		t.Fatal(err)
	}
	until(t, "the node has both shares", func() bool { return n.bytesOnDisk(t, anyObject) == sizeOf(files) })
}

func below(prefix string) func(disk.Entry) bool {
	return func(e disk.Entry) bool { return strings.HasPrefix(e.Object.Key, prefix) }
}

// claim protects a prefix as a mount does, until the test ends.
func (r *running) claim(t *testing.T, rule dataset.Rule, prefix string) {
	rule.Dataset = evict.Dataset{Origin: r.cfg.Endpoint, Bucket: "data", Prefix: prefix}
	t.Cleanup(r.policy.Registry.Claim(t.Context(), rule))
}

// readMounted adds files of 512 KiB below m/, protects them, reads them and returns them.
func (r *running) readMounted(t *testing.T, o *s3test.Server, count int) map[string][]byte {
	files := make(map[string][]byte)
	for key, data := range shards(count, 512<<10) {
		files["m/"+key] = data
		put(t, o, "m/"+key, data)
	}
	r.claim(t, dataset.Rule{}, "m/")
	r.getAll(t, files)
	until(t, "the files are written", func() bool { return r.cache.Stats().OpenObjects.Load() == 0 })
	return files
}

// reloadTimeout allows for the pause after a reload, which lasts ten times as long as the reload itself.
const reloadTimeout = 3 * time.Minute

func (r *running) awaitGap(t *testing.T, want pull.Reason) {
	t.Helper()
	untilWithin(t, reloadTimeout, "a reload ends with "+string(want), func() bool {
		gap := r.restorer.Gap()
		return gap != nil && gap.Reason == want
	})
}

func (r *running) awaitPin(t *testing.T, source string) {
	t.Helper()
	untilWithin(t, reloadTimeout, "the reload has ended", func() bool { return r.restorer.Gap() == nil })
	untilWithin(t, reloadTimeout, "the pin is complete", func() bool {
		return len(r.apply(t, warm.Check, &warm.Target{Sources: []string{source}}).MissingCounts) == 0
	})
}

func TestPinsThatNoLongerFitSpareDataInUse(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	o := newOrigin(t, shards(200, 128<<10))
	for key, data := range shards(32, 128<<10) {
		put(t, o, "idle/"+key, data)
	}
	nodes := startCluster(t, o.URL(), 2, func(i int, cfg *config.Config) {
		withSmallCache(i, cfg)
		cfg.RestartGrace = config.Duration(time.Second)
	})
	n := nodes[0]
	n.warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
	n.warmUp(t, &warm.Target{Sources: []string{"s3://data/idle/"}}, warm.PhaseCached)
	until(t, "the data is unused", func() bool { return n.classOf("idle/") == evict.Idle })
	job := n.readMounted(t, o, 10)
	isMounted := func(e disk.Entry) bool { return below("m/")(e) && n.policy.Owns(e.Object, e.ID, 0) && e.Owned }
	mounted := n.bytesOnDisk(t, isMounted)
	if err := nodes[1].stop(); err != nil {
		t.Fatal(err)
	}
	n.awaitGap(t, pull.NoSpace)
	if now := n.bytesOnDisk(t, isMounted); now < mounted {
		t.Errorf("%d of %d mounted bytes remain", now, mounted)
	}
	untilWithin(t, reloadTimeout, "the pin has about two thirds of the cache", func() bool {
		return n.bytesOnDisk(t, below("d/")) > n.disks.Dirs()[0].Warmable().Bytes*62/100
	})
	until(t, "an epoch of the job downloads nothing", func() bool {
		before := o.Counter.Bytes.Load()
		n.getAll(t, job)
		return o.Counter.Bytes.Load() == before
	})
	// A block that arrives during an eviction can stay in memory, so the job need not be on the disk whole.
	if room := n.disks.Dirs()[0].Warmable().Bytes - n.bytesOnDisk(t, below("d/")); room < sizeOf(job) {
		t.Errorf("the pin leaves %d bytes for a job of %d", room, sizeOf(job))
	}
	diagnosis, err := doctor.Diagnose(t.Context(), n.forDoctor(), doctor.Request{})
	if !strings.Contains(diagnosis.String(), "the pins no longer fit") {
		t.Errorf("doctor says %v, %v", diagnosis, err)
	}

	cfg := testConfig(t, o.URL())
	withSmallCache(2, &cfg)
	cfg.RestartGrace = n.cfg.RestartGrace
	cfg.Join = []string{n.cluster.Group.Addr().String()}
	awaitMembers(t, n, start(t, cfg))
	n.awaitPin(t, "s3://data/d/")
}

func TestDrainOfPinsThatNoLongerFitLeavesRoomForJobs(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	for _, owner := range []string{"administrator", "user"} {
		t.Run(owner, func(t *testing.T) {
			t.Parallel()
			o := newOrigin(t, shards(200, 128<<10))
			nodes := startCluster(t, o.URL(), 2, withSmallCache)
			n := nodes[0]
			n.warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
			if registry := n.policy.Registry; owner == "user" {
				first := registry.Pins()[0]
				pin := dataset.NewUserPin(owner, "", first.Dataset, first.Until)
				pin.Bytes = first.Bytes
				pin.LimitBytes = 2 * first.Bytes
				if err := registry.Reserve(t.Context(), pin, time.Hour); err != nil {
					t.Fatal(err)
				}
				registry.Unpin(t.Context(), []evict.Dataset{first.Dataset}, "", first.Zones)
			}
			ctx, cancel := context.WithCancel(t.Context())
			var drain sync.WaitGroup
			defer drain.Wait()
			defer cancel()
			drain.Go(func() { _ = nodes[1].Drain(ctx, func(*controlpb.DrainReply) error { return nil }) })
			percent := func() int64 { return 100 * n.bytesOnDisk(t, below("d/")) / n.disks.Dirs()[0].Warmable().Bytes }
			until(t, "the pin has about two thirds of the cache", func() bool { return percent() > 62 })
			time.Sleep(time.Second) // the drain keeps offering the rest
			if got := percent(); got > 80 {
				t.Errorf("the pin takes %d%% of the cache", got)
			}
		})
	}
}

func TestFailedReloadEvictsNothing(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	for code, status := range map[string]int{"NoSuchKey": 404, "ExpiredToken": 400, "AccessDenied": 403} {
		t.Run(code, func(t *testing.T) {
			t.Parallel()
			o := newOrigin(t, shards(16, 512<<10))
			var fails atomic.Bool
			proxy := proxyTo(t, o)
			front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if fails.Load() && strings.HasPrefix(r.URL.Path, "/data/d/") {
					http.Error(w, "<Error><Code>"+code+"</Code></Error>", status)
					return
				}
				proxy.ServeHTTP(w, r)
			}))
			t.Cleanup(front.Close)
			n := startCluster(t, front.URL, 1, withSmallCache)[0]
			n.warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
			fails.Store(true)
			var lost []chunk.Object
			n.bytesOnDisk(t, func(e disk.Entry) bool {
				lost = append(lost, e.Object)
				return false
			})
			for _, obj := range lost {
				until(t, "the file is lost", func() bool {
					left, _ := n.store.Evict(obj)
					return left == 0
				})
			}
			n.readMounted(t, o, 50)
			if err := n.stop(); err != nil {
				t.Fatal(err)
			}
			n.cfg.RestartGrace = config.Duration(time.Second)
			n = start(t, n.cfg)
			owned, _ := n.disks.Dirs()[0].Capacity()
			until(t, "a reload has failed", func() bool { return n.restorer.Gap() != nil })
			if now, _ := n.disks.Dirs()[0].Capacity(); now < owned || n.restorer.Gap().Reason == pull.NoSpace {
				t.Errorf("%d of %d bytes remain after %+v", now, owned, n.restorer.Gap())
			}
			if code == "ExpiredToken" {
				n.claim(t, dataset.Rule{}, "m/") // pins that fit replace even mounted data
				fails.Store(false)
				n.awaitPin(t, "s3://data/d/")
			}
		})
	}
}

func TestCachedDataNeedsNoRoom(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	o := newOrigin(t, shards(8, 512<<10))
	n := startCluster(t, o.URL(), 1, withSmallCache)[0]
	n.warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
	n.readMounted(t, o, 50)
	n.warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
	n.warmUp(t, &warm.Target{Sources: []string{"s3://data/d/"}}, warm.PhaseCached)

	put(t, o, "d/new", randomBytes(1<<20, 1))
	short := n.apply(t, warm.DryRun, pinOf("s3://data/d/")).Shortfalls
	if len(short) != 1 || short[0].NeedBytes>>20 != 1 || !short[0].FitsWithForce {
		t.Errorf("the shortfalls are %v, want one of 1 MiB", short)
	}
}
