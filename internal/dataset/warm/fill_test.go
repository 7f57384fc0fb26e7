package warm

import (
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/peer/replicated"
)

var fillDataset = evict.Dataset{Origin: "https://o", Bucket: "b", Prefix: "d/"}

func TestFillListsOnceForAllNodes(t *testing.T) {
	files := numbered("d/%d/f", 60)
	files["d/striped"], files["other"] = 5*mib, mib
	withCluster(t, 9, files, func(t *testing.T, c *testCluster) {
		for _, s := range c.services {
			defer s.Fill(fillDataset)()
		}
		time.Sleep(fillDelay - time.Second)
		expect(t, "origin bytes before the delay", c.OriginBytes.Load(), 0)
		time.Sleep(fillRetryInterval + time.Minute)
		expect(t, "origin MiB and LISTs", []int64{c.OriginBytes.Load() / mib, c.lists.Load()}, "[65 1]")
		c.SetMembers(c.Members()[:8])
		time.Sleep(fillRetryInterval + time.Minute)
		expect(t, "missing after a ring change", c.apply(Check, Spec{Sources: []string{"s3://b/d/"}}).Missing, 0)
	})
}

func TestFillUsesOnlyFreeSpace(t *testing.T) {
	withCluster(t, 1, numbered("d/%d", 20), func(t *testing.T, c *testCluster) {
		c.Nodes[0].Capacity.Store(8 * mib)
		defer c.services[0].Fill(fillDataset)()
		time.Sleep(fillInterval + 2*fillRetryInterval)
		if fetched := c.OriginBytes.Load(); fetched < 4*mib || fetched != c.Nodes[0].Used() || c.lists.Load() != 2 {
			t.Errorf("%d passes fetched %d bytes and kept %d", c.lists.Load(), fetched, c.Nodes[0].Used())
		}
	})
}

func TestFillStopsWithItsLastMount(t *testing.T) {
	withCluster(t, 1, map[string]int64{"d/large": 5000 * mib}, func(t *testing.T, c *testCluster) {
		stop := c.services[0].Fill(fillDataset)
		time.Sleep(fillDelay)
		stop()
		time.Sleep(replicated.ReleaseGrace + 2*time.Second)
		fetched := c.OriginBytes.Load()
		time.Sleep(time.Minute)
		if fetched == 0 || c.OriginBytes.Load() != fetched {
			t.Errorf("fetched %d bytes before stopping and %d in all", fetched, c.OriginBytes.Load())
		}
	})
}

// SEMANTICS W5: With `--background-fill auto`, the cluster fills only a numbered series of files in
// one directory, after a mount has read three of them sequentially.
func TestFillCoversOnlyTheSeriesBeingRead(t *testing.T) {
	files := numbered("train-%d.tar", 30)
	for _, format := range []string{"train-%d.idx", "val-%d.tar", "ckpt-%d.pt", "step-%d/model", "s100/m-%d-of-5", "s200/m-%d-of-5", "s100-r%d", "s200-r%d"} {
		maps.Copy(files, numbered(format, 5))
	}
	for reads, want := range map[string]int{
		"train-12.tar val-1.tar train-1.tar train-17.tar": 30,
		"ckpt-1.pt ckpt-1.pt ckpt-2.pt":                   0,
		"step-1/model step-2/model step-3/model":          0,
		"s100/m-0-of-5 s100/m-1-of-5 s100/m-2-of-5":       5,
		"s100-r0 s100-r1 s100-r2":                         5,
	} {
		withCluster(t, 2, files, func(t *testing.T, c *testCluster) {
			f := c.services[0].NewSeriesFiller(testBucket)
			defer f.Close()
			for key := range strings.FieldsSeq(reads) {
				f.Observe(key)
			}
			time.Sleep(time.Minute)
			expect(t, "files filled after "+reads, c.OriginBytes.Load()/mib, want)
		})
	}
}
