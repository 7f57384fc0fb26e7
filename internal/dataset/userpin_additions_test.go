package dataset_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
)

// Users fill their pinned directories, and no scan runs. The total holds after each file, and admitted files stay.
func TestAdditionsKeepToTheTotalWithoutAScan(t *testing.T) {
	const capacity, limit, users, admittedAt = 1000 << 20, 200 << 20, 6, 1000
	for seed := range uint64(5) {
		synctest.Test(t, func(t *testing.T) {
			c := datasettest.New(1)
			defer c.Close()
			c.Update(c.Nodes[0].ID, func(m *member.Member) { m.CapacityBytes = capacity })
			policy := c.Nodes[0].Policy
			file := func(user, number int, modified, size int64) chunk.Object {
				obj := object(fmt.Sprint(user, "/", number))
				obj.ETag = chunk.Version{ETag: "e", ModTime: modified}.String()
				obj.Size = size
				return obj
			}
			isPinned := func(obj chunk.Object) bool {
				class, _ := policy.Classify(obj, obj.ID())
				return class == evict.Pinned
			}
			for user := range users {
				pin := dataset.NewUserPin(fmt.Sprint("user/", user+1), "", prefix(fmt.Sprint(user, "/")), time.Now().Add(time.Hour))
				pin.Bytes, pin.LimitBytes, pin.Newest = 1, limit, admittedAt
				if err := policy.Registry.Reserve(t.Context(), pin, time.Hour); err != nil {
					t.Fatal(err)
				}
			}
			random := rand.New(rand.NewPCG(seed, 0))
			var added []chunk.Object
			var most int64
			for i := range 120 {
				user := random.IntN(users)
				obj := file(user, i+1, admittedAt+1, 1+random.Int64N(20<<20))
				policy.Admits(obj, obj.ID(), obj.Size)
				added = append(added, obj)
				var total int64
				for _, obj := range added {
					if isPinned(obj) {
						total += obj.Size
					}
				}
				most = max(most, total)
				if total > capacity*75/100 || !isPinned(file(user, 0, admittedAt, 1)) {
					t.Fatalf("seed %d: %d MiB are pinned after %d files, or an admitted one is not", seed, total>>20, i+1)
				}
			}
			if most < capacity/2 {
				t.Errorf("seed %d: at most %d MiB of the additions were pinned", seed, most>>20)
			}
		})
	}
}

// Most cloud providers have versions without times. Only a scan can then unpin, so growth must start one.
func TestUndatedAdditionsStartAScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const capacity, limit, size = 1000 << 20, 200 << 20, 10 << 20
		c := datasettest.New(1)
		defer c.Close()
		c.Update(c.Nodes[0].ID, func(m *member.Member) { m.CapacityBytes = capacity })
		policy := c.Nodes[0].Policy
		isRequested := false
		policy.OnOutgrownPin(func() { isRequested = true })
		var total int64
		for user := range 5 {
			dir := fmt.Sprint(user, "/")
			pin := dataset.NewUserPin(fmt.Sprint("user/", user+1), "", prefix(dir), time.Now().Add(time.Hour))
			pin.Bytes, pin.LimitBytes = 1, limit
			if err := policy.Registry.Reserve(t.Context(), pin, time.Hour); err != nil {
				t.Fatal(err)
			}
			for i := range 18 {
				obj := object(fmt.Sprint(dir, i))
				policy.Admits(obj, obj.ID(), size)
				total += size
				if isRequested != (total > capacity*75/100) {
					t.Fatalf("at %d MiB, a scan is requested: %t", total>>20, isRequested)
				}
			}
		}
	})
}
