package simulation

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// readBurstFromOneOwner has a node read shards from all owners, and then twelve at once from a single owner, behind an
// origin of 25 MB/s. It calls meanwhile when those twelve start, and returns the number of copies that the origin sent.
func readBurstFromOneOwner(c *cluster, meanwhile func()) (copies float64) {
	const shardBytes = 8 * mib
	c.origin.uplink.setRate(25e6)
	usual := c.put("usual", 12, shardBytes)
	c.read(c.nodes[:1], usual...)
	isOfAnother := func(o chunk.Object) bool { return c.ownedBlocks(c.nodes[1:2], o) == 0 }
	burst := slices.DeleteFunc(c.put("burst", 200, shardBytes), isOfAnother)[:12]
	var readers sync.WaitGroup
	for _, o := range burst {
		readers.Go(func() { c.get(o, c.nodes[0]) })
	}
	meanwhile()
	readers.Wait()
	return c.originCopies(slices.Concat(usual, burst)...)
}

// The downloads of a busy owner share a capped origin, so each is slow. The idle successor is then tested in vain.
func TestBusyOwnerCausesFewExtraDownloads(t *testing.T) {
	shorttest.Skip(t)
	const runs = 10 // the order of goroutines varies
	var copies float64
	for range runs {
		simulate(t, shardCluster(4, 10_000), func(c *cluster) { copies += readBurstFromOneOwner(c, func() {}) / runs })
	}
	t.Logf("the origin sent %.3f copies on average", copies)
	if copies > 1.04 { // the run lasts 8 s, of which one pair of tests takes 3%
		t.Error("want at most 1.04")
	}
}

// A test download that fails at once does not show that the successor is fast.
func TestFailedDownloadExcludesNoOwner(t *testing.T) {
	simulate(t, shardCluster(4, 10_000), func(c *cluster) {
		readBurstFromOneOwner(c, func() {
			for _, n := range c.nodes[2:] {
				n.lacksCredentials.Store(true)
			}
		})
		if ids := c.excluded(); len(ids) > 0 {
			t.Errorf("excluded %v", ids)
		}
	})
}

// The origin may become fast just when the successor is tested.
func TestRecoveringOriginExcludesNoOwner(t *testing.T) {
	for after := 700 * time.Millisecond; after < 1600*time.Millisecond; after += 150 * time.Millisecond {
		simulate(t, shardCluster(4, 10_000), func(c *cluster) {
			readBurstFromOneOwner(c, func() {
				time.Sleep(after)
				c.origin.uplink.setRate(250e6)
				time.Sleep(2 * time.Second)
			})
			if ids := c.excluded(); len(ids) > 0 {
				t.Errorf("recovery after %v: excluded %v", after, ids)
			}
		})
	}
}
