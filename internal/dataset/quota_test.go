package dataset_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A quotaCache applies a policy to one-byte objects as the disk cache does.
type quotaCache struct {
	policy  *dataset.Policy
	objects []chunk.Object // oldest first
}

// objectBytes is what an object of one byte counts against a quota.
const objectBytes = 4096

func (c *quotaCache) read(dir string, count int) {
	for i := range count {
		obj := object(fmt.Sprint(dir, i))
		obj.Size = 1
		admitted := c.policy.Admits(obj, obj.ID(), objectBytes)
		for !admitted && c.evictFor(obj) {
			admitted = c.policy.Admits(obj, obj.ID(), objectBytes)
		}
		if admitted {
			c.objects = append(c.objects, obj)
		}
	}
}

func (c *quotaCache) evictFor(obj chunk.Object) bool {
	ds, ok := c.policy.Rotates(obj)
	i := slices.IndexFunc(c.objects, func(victim chunk.Object) bool {
		class, _ := c.policy.Classify(victim, victim.ID())
		return ok && class <= evict.Recent && c.policy.MayEvict(ds, victim)
	})
	if i >= 0 {
		c.policy.Freed(c.objects[i], objectBytes)
		c.objects = slices.Delete(c.objects, i, i+1)
	}
	return i >= 0
}

func (c *quotaCache) count(dir string) (n int) {
	for _, obj := range c.objects {
		if prefix(dir).Covers(obj) {
			n++
		}
	}
	return n
}

func TestOverlappingQuotasAreIndependent(t *testing.T) {
	const quota = 20
	test := func(own, other dataset.Rule) {
		withCluster(t, 1, func(t *testing.T, c *cluster) {
			cache := quotaCache{policy: c.Nodes[0].Policy}
			cache.policy.Registry.Claim(t.Context(), own, other)
			cache.read(other.Dataset.Prefix+"before", 3*quota)
			cache.read("a/old", 3*quota)
			cache.read("a/b/new", quota/2)
			if n := cache.count("a/b/new"); own.Policy == evict.LRU && n != quota/2 {
				t.Errorf("%+v with %+v: %d of the newest %d objects are cached", own, other, n, quota/2)
			}
			cache.read(other.Dataset.Prefix+"after", 3*quota)
			if n := cache.count("a/"); n < quota-1 || len(cache.objects) > quota+int(other.QuotaBytes/objectBytes) {
				t.Errorf("%+v with %+v: %d objects are cached, %d in total", own, other, n, len(cache.objects))
			}
		})
	}
	policies := []evict.Policy{evict.Epoch, evict.LRU}
	for _, own := range policies {
		for _, other := range policies {
			for _, dir := range []string{"", "a/", "a/b/"} {
				for _, objects := range []int64{1, quota, quota + 1, 2 * quota} {
					test(dataset.Rule{Tenant: "x", Dataset: prefix("a/"), Policy: own, QuotaBytes: quota * objectBytes},
						dataset.Rule{Tenant: "y", Dataset: prefix(dir), Policy: other, QuotaBytes: objects * objectBytes})
				}
			}
		}
	}
}

func TestQuotaDoesNotEvictUnlimitedData(t *testing.T) {
	for _, tenant := range []string{"", "x"} {
		withCluster(t, 1, func(t *testing.T, c *cluster) {
			cache := quotaCache{policy: c.Nodes[0].Policy}
			cache.policy.Registry.Claim(t.Context(),
				dataset.Rule{Tenant: tenant, Dataset: prefix("a/"), Policy: evict.LRU},
				dataset.Rule{Tenant: "y", Dataset: prefix(""), Policy: evict.LRU, QuotaBytes: 2 * objectBytes})
			cache.read("a/", 10)
			cache.read("b/", 10)
			if cache.count("a/") != 10 || cache.count("b/") != 2 {
				t.Errorf("tenant %q: %d and %d objects are cached, want 10 and 2", tenant, cache.count("a/"), cache.count("b/"))
			}
		})
	}
}
