package warm

import (
	"maps"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
)

// cachedOf returns those of the keys that some node has cached.
func (c *testCluster) cachedOf(keys []string) []string {
	return slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return c.Copies(object("b", key, mib), 0) == nil })
}

func TestDeletedFilesAreEvicted(t *testing.T) {
	files := map[string]int64{"d/snapshot": mib}
	withCluster(t, 3, files, func(t *testing.T, c *testCluster) {
		dir := []string{"s3://b/d/"}
		hour := durationpb.New(time.Hour)
		c.createSnapshot("v1")
		c.run(&Target{Sources: wholeBucket, Snapshot: "v1", PinFor: hour}, PhaseCached)
		files["d/pinned"] = mib
		c.run(&Target{Sources: dir, PinFor: hour}, PhaseCached)
		for _, key := range []string{"d/between", "d/mounted", "d/stays", "outside"} {
			files[key] = mib
		}
		c.run(&Target{Sources: wholeBucket}, PhaseCached)
		mounted := evict.Dataset{Origin: testBucket.Origin, Bucket: "b", Prefix: "d/mounted"}
		defer c.Nodes[1].Policy.Registry.Claim(t.Context(), dataset.Rule{Dataset: mounted, Snapshot: "v2"})()
		time.Sleep(time.Minute) // the claims of the warm-ups end
		keys := slices.Sorted(maps.Keys(files))

		maps.DeleteFunc(files, func(key string, _ int64) bool { return key != "d/stays" })
		c.run(&Target{Sources: dir, PinFor: hour}, PhaseCached)
		expect(t, "after the renewal", c.cachedOf(keys), "[d/mounted d/snapshot d/stays outside]")

		clear(files)
		expect(t, "released bytes", c.apply(Evict, &Target{Sources: []string{"s3://b/d"}}).CachedBytes, mib)
		expect(t, "after the eviction", c.cachedOf(keys), "[d/mounted d/snapshot outside]")
	})
}

func TestPinOfPatternSparesFilesThatExist(t *testing.T) {
	files := map[string]int64{"d/a": mib, "d/a.deleted": mib, "d/a.index": mib}
	withCluster(t, 2, files, func(t *testing.T, c *testCluster) {
		c.run(&Target{Sources: wholeBucket}, PhaseCached)
		keys := slices.Sorted(maps.Keys(files))
		delete(files, "d/a.deleted")
		c.run(&Target{Sources: []string{"s3://b/d/?"}, PinFor: durationpb.New(time.Hour)}, PhaseCached)
		expect(t, "cached files", c.cachedOf(keys), "[d/a d/a.index]")
	})
}

func TestPinnedTargetEvictsDeletedFiles(t *testing.T) {
	withCluster(t, 3, numbered("d/%d", 3), func(t *testing.T, c *testCluster) {
		target := newTarget("a", "x")
		target.Pin = true
		target.Replicas = 2
		target.RefreshInterval = durationpb.New(10 * time.Second)
		c.syncUntil(target, PhaseCached)
		c.mu.Lock()
		delete(c.files, "d/1")
		c.mu.Unlock()
		for range 30 {
			c.syncUntil(target, PhaseCached)
		}
		expect(t, "cached files", c.cachedOf([]string{"d/0", "d/1", "d/2"}), "[d/0 d/2]")
	})
}

func TestLoadingWaitsForTheSweepOnlyWithoutRoom(t *testing.T) {
	for capacity, wantFetched := range map[int64]int64{10 * mib: mib, 5 * mib / 2: 0} {
		files := numbered("d/%d", 2)
		withCluster(t, 1, files, func(t *testing.T, c *testCluster) {
			c.Nodes[0].Capacity.Store(capacity)
			pin := func() { c.run(&Target{Sources: []string{"s3://b/d/"}, PinFor: durationpb.New(time.Hour)}, PhaseCached) }
			pin()
			delete(files, "d/0")
			files["d/2"] = mib
			c.OriginBytes.Store(0)
			var fetched int64
			c.failMetadata(func(string, string) error { // the last listing is that of the sweep
				fetched = c.OriginBytes.Load()
				return nil
			})
			pin()
			expect(t, "bytes fetched before the sweep", fetched, wantFetched)
			expect(t, "cached files", c.cachedOf([]string{"d/0", "d/1", "d/2"}), "[d/1 d/2]")
		})
	}
}
