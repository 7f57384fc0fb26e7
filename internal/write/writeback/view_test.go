package writeback

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore"
)

// Listings of any page size must match a model while random changes are pending.
func TestListingsMatchModel(t *testing.T) {
	for seed := range shorttest.Seeds(uint64(6)) {
		withCluster(t, 2, seed, func(c *cluster) {
			files := make(map[string]bool)
			change := func(n int) {
				for range n {
					name := fmt.Sprint([]string{"d/", "d/", "d/1/", "d0"}[c.intN(4)], "f", c.intN(16))
					files[name] = !files[name]
					c.ok(c.mount(0).save(name, map[bool]string{false: absent}[files[name]]))
				}
			}
			c.ok(c.mount(0).save("d/1/kept", ""))
			change(30)
			c.want()
			c.block()
			change(10 * int(seed))
			c.bucket.locked(func() { // MinIO lists a file as a directory while it deletes it
				for name, exists := range files {
					if !exists && c.bucket.version(prefix+name) != "" {
						c.bucket.mem.Put(prefix+name+"/", nil)
					}
				}
			})
			want := map[string]bool{prefix + "d/1/": true}
			for name, exists := range files {
				if exists && strings.HasPrefix(name, "d/f") {
					want[prefix+name] = true
				}
			}
			for limit := range 2 {
				got := c.mount(1).listAll(c, objstore.ListRequest{Prefix: prefix + "d/", Delimiter: "/", Limit: limit})
				if !maps.Equal(got, want) {
					c.Errorf("seed %d, limit %d: listed %q, want %q",
						seed, limit, slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(want)))
				}
			}
		})
	}
}

func (m mount) listAll(c *cluster, req objstore.ListRequest) map[string]bool {
	keys := make(map[string]bool)
	for {
		page, _, err := m.List(m.ctx, objstore.Query{}, req)
		c.ok(err)
		for _, info := range page.Objects {
			keys[info.Key] = true
		}
		for _, dir := range page.Prefixes {
			keys[dir] = true
		}
		if page.Next == "" {
			return keys
		}
		req.Token = page.Next
	}
}
