package warm

import (
	"fmt"
	"testing"

	"github.com/shardwell/shardwell/peer/member"
)

// A pin has the size of its latest listing. Only what fits counts against the limit.
func TestPinFollowsItsListing(t *testing.T) {
	files := map[string]int64{"d/pinned/0": mib, "d/other": mib}
	withCluster(t, 2, files, func(t *testing.T, c *testCluster) {
		for _, n := range c.Nodes {
			c.Update(n.ID, func(m *member.Member) { m.CapacityBytes = 10 * mib })
		}
		c.onDir("user/1", Load, "d/pinned/")
		for _, step := range []struct{ files, admitted int64 }{{3, 3}, {6, 3}, {2, 2}} {
			for i := range int64(6) {
				files[fmt.Sprint("d/pinned/", i)] = mib
				if i >= step.files {
					delete(files, fmt.Sprint("d/pinned/", i))
				}
			}
			c.onDir("user/2", Check, "d/pinned/")
			status := c.onDir("user/1", Check, "d/")
			pin := c.Nodes[1].Policy.Registry.UserPins()[0]
			expect(t, "listed, admitted and used",
				[]int64{pin.ListedBytes() / mib, pin.Bytes / mib, status.PinUsedBytes / mib},
				[]int64{step.files, step.admitted, step.admitted})
		}
	})
}
