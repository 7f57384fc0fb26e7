package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

func withSmallCache(_ int, cfg *config.Config) {
	cfg.CacheDirs[0].Budget = 24 << 20
	cfg.Memory = 64 << 20
}

// The names are interleaved, so the prefixes that the warm-up claims cover the old files too.
func TestWarmUpReplacesOtherFilesOfItsDirectory(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	files := make(map[string][]byte)
	for i := range 400 {
		files[fmt.Sprintf("d/%03d.old", i)] = randomBytes(64<<10, 1)
		files[fmt.Sprintf("d/%03d.new", i)] = randomBytes(24<<10, 2)
	}
	n := startCluster(t, newOrigin(t, files).URL(), 1, withSmallCache)[0]
	n.warmUp(t, &warm.Target{Sources: []string{"s3://data/d/*.old"}, Force: true}, warm.PhasePartial)
	n.warmUp(t, &warm.Target{Sources: []string{"s3://data/d/*.new"}}, warm.PhaseCached)
}

func TestWarmUpCountsTheDataOfLRUMountsAsFree(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	for _, policy := range []evict.Policy{evict.LRU, evict.Epoch} {
		mounted := shards(36, 512<<10)
		o := newOrigin(t, mounted)
		for key, data := range shards(24, 512<<10) {
			put(t, o, "new/"+key, data)
		}
		n := startCluster(t, o.URL(), 1, withSmallCache)[0]
		rule := dataset.Rule{Dataset: evict.Dataset{Origin: o.URL(), Bucket: "data", Prefix: "d/"}, Policy: policy}
		release := n.policy.Registry.Claim(t.Context(), rule)
		n.warmUp(t, &warm.Target{Sources: []string{"s3://data/d/"}}, warm.PhaseCached)

		var phase string
		err := n.Warm(t.Context(), warm.Load, &warm.Target{Sources: []string{"s3://data/new/"}}, nil,
			func(s *warm.Status) error {
				phase = s.Phase
				return nil
			})
		if cached := phase == warm.PhaseCached; cached != (policy == evict.LRU) {
			t.Errorf("beside a mount with the policy %v, the warm-up ended in phase %q: %v", policy, phase, err)
		}
		release()
	}
}

func TestStandInKeepsItsOwnMountedData(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	pinned := shards(192, 128<<10)
	o := newOrigin(t, pinned)
	for key, data := range shards(64, 128<<10) {
		put(t, o, "m/"+key, data)
	}
	nodes := startCluster(t, o.URL(), 2, withSmallCache)
	n := nodes[0]
	defer n.policy.Registry.Claim(t.Context(), dataset.Rule{Dataset: evict.Dataset{Origin: o.URL(), Bucket: "data", Prefix: "m/"}})()
	n.warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
	n.warmUp(t, &warm.Target{Sources: []string{"s3://data/m/"}, Force: true}, warm.PhaseCached)
	isMounted := func(e disk.Entry) bool { return strings.HasPrefix(e.Object.Key, "m/") }
	before := n.bytesOnDisk(t, isMounted)
	nodes[1].stop()
	until(t, "the node stands in", func() bool { return !dataset.Alive(n.policy.Layout.Table().Member(nodes[1].id)) })
	n.getAll(t, pinned)
	if after := n.bytesOnDisk(t, isMounted); after < before {
		t.Errorf("%d of %d mounted bytes remain", after, before)
	}
}

func TestReservationBeyondItsLimitCanExpire(t *testing.T) {
	t.Parallel()
	files := shards(8, 512<<10)
	o := newOrigin(t, files)
	n := startCluster(t, o.URL(), 1, withSmallCache)[0]
	rule := dataset.Rule{Dataset: evict.Dataset{Origin: o.URL(), Bucket: "data"}, Name: "x", Tenant: "a", Bytes: 1, LimitBytes: 1 << 20}
	if err := n.policy.Registry.Reserve(t.Context(), rule, time.Hour); err != nil || n.classOf("d/") != evict.Reserved {
		t.Fatalf("the class is %v: %v", n.classOf("d/"), err)
	}
	n.getAll(t, files)
	until(t, "a scan finds the excess", func() bool {
		n.usage.Usage(t.Context())
		return n.classOf("d/") == evict.Protected
	})
}
