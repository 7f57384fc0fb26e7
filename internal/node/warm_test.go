package node

import (
	"bytes"
	"fmt"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// These tests use real caches. Package warm tests the coordinator and its failure cases.

var wholeBucket = []string{"s3://data/"}

func (r *running) warmUp(t *testing.T, target *warm.Target, wantPhase string) *warm.Status {
	t.Helper()
	result := r.apply(t, warm.Load, target)
	if result.Phase != wantPhase {
		t.Fatalf("warm-up = %v; want phase %s", result, wantPhase)
	}
	return result
}

func (r *running) apply(t *testing.T, action warm.Action, target *warm.Target) (last *warm.Status) {
	t.Helper()
	if err := r.Warm(t.Context(), action, target, nil, func(s *warm.Status) error { last = s; return nil }); err != nil {
		t.Fatal(err)
	}
	return last
}

// getAll reads files as `shardwell get` does and compares their contents.
func (r *running) getAll(t *testing.T, files map[string][]byte) {
	t.Helper()
	for key, want := range files {
		var got []byte
		err := r.Read(t.Context(), objects.ReadRequest{URI: "s3://data/" + key}, func(objects.Entry) error { return nil },
			func(p []byte) error { got = append(got, p...); return nil })
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s on %s: got %d bytes, %v; want the %d source bytes", key, r.name, len(got), err, len(want))
		}
	}
}

// SEMANTICS W1: `shardwell warm` exits with status 0 only after verifying that every requested byte is cached on the
// intended nodes. Otherwise the command reports what is missing, on which nodes and why.
func TestWarmFetchesEachByteOnce(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	files := testFiles()
	o := newOrigin(t, files)
	nodes := startCluster(t, o.URL(), 3, nil)
	var allocated int64
	for key, data := range files {
		obj := chunk.Object{Origin: o.URL(), Bucket: "data", Key: key, Size: int64(len(data))}
		allocated += disk.QuotaBytes(nodes[0].geometry, obj, obj.Size)
	}
	for i, spec := range []*warm.Target{{}, {Replicas: 2}, {EveryNode: true}} {
		spec.Sources = wholeBucket
		spec.PinFor = durationpb.New(time.Hour)
		want, before := int64(i+1)*sizeOf(files), o.Counter.Bytes.Load()
		if sum := nodes[1].apply(t, warm.Check, spec); sum.CachedBytes != 0 || sum.MissingCounts[string(pull.NotCached)] == 0 {
			t.Errorf("%+v: check of empty caches = %+v", spec, sum)
		}
		if p := nodes[0].warmUp(t, spec, warm.PhaseCached); p.CachedBytes != want || p.Objects != int64(len(files)) {
			t.Errorf("%+v: progress = %+v", spec, p)
		}
		if p := nodes[1].warmUp(t, spec, warm.PhaseCached); p.FetchedBytes != 0 {
			t.Errorf("%+v: the second run fetched %d bytes", spec, p.FetchedBytes)
		}
		var owned int64
		for _, n := range nodes {
			bytes, _ := n.disks.Dirs()[0].Capacity()
			owned += bytes
		}
		nodes[2].getAll(t, files)
		if got := o.Counter.Bytes.Load() - before; got != sizeOf(files) || owned < want {
			t.Errorf("%+v: origin sent %d bytes, want %d; nodes own %d, want %d", spec, got, sizeOf(files), owned, want)
		}
		if st, err := nodes[2].Status(t.Context()); err != nil || len(st.Pins) != 1 || st.Pins[0].Bytes != int64(i+1)*allocated {
			t.Errorf("%+v: pins = %+v, %v", spec, st.Pins, err)
		}
		nodes[2].apply(t, warm.Evict, spec)
	}
}

// SEMANTICS W2: A warm-up that does not fit alongside the protected (K1) and pinned data is rejected before anything is
// downloaded. With `--force`, it evicts the least recently read mounted data if it then fits. Otherwise it caches as
// much as fits and reports the rest.
func TestWarmThatDoesNotFit(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	o := newOrigin(t, shards(80, 1<<20))
	nodes := startCluster(t, o.URL(), 2, func(_ int, cfg *config.Config) { cfg.CacheDirs[0].Budget = 16 << 20 })
	pinned := &warm.Target{Sources: []string{"s3://data/d/{000..009}"}, EveryNode: true, PinFor: durationpb.New(time.Hour)}
	nodes[0].warmUp(t, pinned, warm.PhaseCached)
	if sum := nodes[0].apply(t, warm.DryRun, pinned); len(sum.Shortfalls) != 0 {
		t.Errorf("data that is already cached does not fit: %+v", sum.Shortfalls)
	}
	more := &warm.Target{Sources: []string{"s3://data/d/{010..019}"}, EveryNode: true}
	nodes[1].warmUp(t, more, warm.PhaseNoSpace)
	if sum := nodes[1].apply(t, warm.DryRun, more); len(sum.Shortfalls) != 2 || o.Counter.Bytes.Load() != 10<<20 {
		t.Errorf("shortfalls = %+v; origin sent %d bytes", sum.Shortfalls, o.Counter.Bytes.Load())
	}
	job := nodes[0].warmUp(t, &warm.Target{Sources: wholeBucket, Force: true}, warm.PhasePartial)
	if kept := job.CachedBytes; 2*job.MissingCounts[string(pull.NoSpace)] <= job.FailedParts || kept < 14<<20 || o.Counter.Bytes.Load() > kept+20<<20 {
		t.Errorf("forced job kept %d of %d fetched bytes; missing: %v", kept, o.Counter.Bytes.Load(), job.MissingCounts)
	}
	if sum := nodes[1].apply(t, warm.Check, pinned); len(sum.MissingCounts) != 0 {
		t.Errorf("the forced job evicted pinned data: %+v", sum)
	}
}

func TestWarmRefusesOtherOriginOptions(t *testing.T) {
	t.Parallel()
	n := start(t, testConfig(t, newOrigin(t, nil).URL()))
	for key, value := range map[string]string{"endpoint": "http://other", "profile": "p", "requesterPays": "true"} {
		err := n.Warm(t.Context(), warm.Load, &warm.Target{Sources: wholeBucket}, map[string]string{key: value}, nil)
		wantErrorLine(t, err, key)
	}
}

func TestOriginRateAppliesToWarm(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newOrigin(t, shards(16, 256<<10)).URL(), 2, func(_ int, cfg *config.Config) { cfg.MaxOriginRate = 2 << 20 })
	if job := nodes[0].warmUp(t, &warm.Target{Sources: wholeBucket}, warm.PhaseCached); time.Since(job.Started.AsTime()) < 1500*time.Millisecond {
		t.Errorf("4 MiB at 2 MiB/s took %v", time.Since(job.Started.AsTime()))
	}
}

// SEMANTICS C2: Cached data survives a rolling restart of all nodes. Data that is pinned, or is mounted and was read
// within `--protect-for`, also survives a successful `shardwell drain`. The next epoch then reads no data from the
// origin.
func TestDrain(t *testing.T) {
	t.Parallel()
	for name, disks := range map[string]int{"disk": 1, "memory": 0} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			files := shards(48, 128<<10)
			files["striped"] = randomBytes(4<<20+1, 99)
			o := newOrigin(t, files)
			nodes := startCluster(t, o.URL(), 3, func(_ int, cfg *config.Config) { cfg.CacheDirs = cfg.CacheDirs[:disks] })
			nodes[0].warmUp(t, &warm.Target{Sources: wholeBucket, PinFor: durationpb.New(time.Hour)}, warm.PhaseCached)
			usage, _, err := nodes[1].usage.Usage(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			_, owned := usage.Under(nodes[1].policy.Registry.Pins()[0].Dataset)
			var last *controlpb.DrainReply
			if err := nodes[1].Drain(t.Context(), func(p *controlpb.DrainReply) error { last = p; return nil }); err != nil {
				t.Fatal(err)
			}
			if owned == 0 || !proto.Equal(last, &controlpb.DrainReply{DoneBytes: owned, TotalBytes: owned}) {
				t.Errorf("progress = %+v, want %d bytes moved", last, owned)
			}
			awaitMembers(t, nodes[0], nodes[2])
			nodes[0].getAll(t, files)
			if got := o.Counter.Bytes.Load(); got != sizeOf(files) {
				t.Errorf("origin sent %d bytes, want %d", got, sizeOf(files))
			}
		})
	}
}

func TestLeavingIsReversibleAndKeepsServing(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	files := shards(24, 128<<10)
	o := newOrigin(t, files)
	nodes := startCluster(t, o.URL(), 2, func(int, *config.Config) {})
	spec := &warm.Target{Sources: wholeBucket, PinFor: durationpb.New(time.Hour)}
	nodes[0].warmUp(t, spec, warm.PhaseCached)
	for _, leaving := range []bool{true, false, true} {
		if err := nodes[1].SetLeaving(t.Context(), leaving); err != nil {
			t.Fatal(err)
		}
		until(t, "the ring and the data have followed", func() bool {
			share := nodes[0].policy.Layout.Ring.Current().OwnedShare(nodes[1].id)
			return (share == 0) == leaving && len(nodes[0].apply(t, warm.Check, spec).MissingCounts) == 0
		})
	}
	nodes[1].getAll(t, files)
	if err := nodes[1].stop(); err != nil {
		t.Fatal(err)
	}
	until(t, "the member is gone without a grace period", func() bool { return len(nodes[0].cluster.Group.Members()) == 1 })
	if got := o.Counter.Bytes.Load(); got != sizeOf(files) {
		t.Errorf("origin sent %d bytes, want %d", got, sizeOf(files))
	}
}

func TestReplicasServeAnOutageWithOneNodeLost(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	files := testFiles()
	front := httptest.NewServer(proxyTo(t, newOrigin(t, files)))
	defer front.Close()
	nodes := startCluster(t, front.URL, 4, func(i int, cfg *config.Config) { cfg.Rack = fmt.Sprint(i % 2) })
	nodes[0].warmUp(t, &warm.Target{Sources: wholeBucket, Replicas: 2, PinFor: durationpb.New(time.Hour)}, warm.PhaseCached)
	front.Close()
	if err := nodes[0].stop(); err != nil {
		t.Fatal(err)
	}
	nodes[2].getAll(t, files)
	if st, err := nodes[2].Status(t.Context()); err != nil || !slices.Contains(st.Unresponsive, "n0") {
		t.Errorf("unresponsive members = %q, %v; want n0", st.Unresponsive, err)
	}
}
