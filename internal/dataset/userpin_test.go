package dataset_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
)

// A user can pin a small directory and then fill it. No node may keep the user's whole limit.
func TestNodeKeepsOnlyItsShareOfAUsersLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := datasettest.New(10)
		defer c.Close()
		const limit = 1 << 40
		policy := c.Nodes[0].Policy
		pin := dataset.NewUserPin("user/1", "", prefix("d/"), time.Now().Add(time.Hour))
		pin.LimitBytes = limit
		if err := policy.Registry.Reserve(t.Context(), pin, time.Hour); err != nil {
			t.Fatal(err)
		}
		obj := object("d/f")
		for used, want := range map[int64]evict.Class{limit / 10: evict.Pinned, limit / 2: evict.Recent} {
			policy.SetPinnedBytes(pin.Tenant, used, 0)
			if class, _ := policy.Classify(obj, obj.ID()); class != want {
				t.Errorf("with %d bytes, the class is %v, want %v", used, class, want)
			}
		}
	})
}
