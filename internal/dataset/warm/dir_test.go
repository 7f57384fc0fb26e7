package warm

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/member"
)

// tryDir performs a user's action on a directory. A Load pins it for an hour.
func (c *testCluster) tryDir(owner string, action Action, prefix string) (last *Status, err error) {
	dir := Dir{
		Dataset: datasetIn(testBucket, prefix), Tenant: owner, PinFor: time.Hour,
		Access: func() ([]byte, error) { return []byte(prefix), nil },
	}
	err = c.services[0].ApplyToDir(c.t.Context(), action, dir, func(s *Status) error { last = s; return nil })
	time.Sleep(time.Second) // for the rules to reach all nodes
	return last, err
}

func (c *testCluster) onDir(owner string, action Action, prefix string) *Status {
	c.t.Helper()
	s, err := c.tryDir(owner, action, prefix)
	if err != nil {
		c.t.Fatalf("%s of %s for %s: %v", action, prefix, owner, err)
	}
	return s
}

func (c *testCluster) refuseDir(owner string, action Action, prefix, want string) {
	c.t.Helper()
	if _, err := c.tryDir(owner, action, prefix); !strings.Contains(fmt.Sprint(err), want) {
		c.t.Errorf("%s of %s for %s: got %v, want %q", action, prefix, owner, err, want)
	}
}

// userPins returns the pins that the last node knows, in the form OWNER:PREFIX.
func (c *testCluster) userPins() (all []string) {
	for _, p := range c.Nodes[len(c.Nodes)-1].Policy.Registry.UserPins() {
		all = append(all, p.Owner()+":"+p.Dataset.Prefix)
	}
	return all
}

func TestUsersPinsKeepToTheirLimits(t *testing.T) {
	files := make(map[string]int64)
	withCluster(t, 2, files, func(t *testing.T, c *testCluster) {
		const capacity = 100 * mib
		for _, n := range c.Nodes {
			c.Update(n.ID, func(m *member.Member) { m.CapacityBytes = capacity / 2 })
		}
		for i := range capacity * 18 / 100 / mib {
			files[fmt.Sprint("d/", i)] = mib
			files[fmt.Sprint("e/", i)] = mib
		}
		first := c.onDir("user/1", Load, "d/")
		expect(t, "result", []any{first.Phase, first.CachedBytes, first.PinLimitBytes}, []any{PhaseCached, first.Bytes, capacity / 5})
		obj := objectIn(testBucket, "d/0")
		class, _ := c.Nodes[1].Policy.Classify(obj, obj.ID())
		expect(t, "class", class, evict.Pinned)

		c.refuseDir("user/1", Load, "e/", "user/1 has ")
		expect(t, "files that a refused pin has loaded", c.cachedIn(testBucket, "e/0"), "[]")
		c.onDir("user/1", Load, "d/") // a renewal does not count twice
		for _, owner := range []string{"user/2", "user/3", "user/4"} {
			c.onDir(owner, Load, "d/")
		}
		c.refuseDir("user/5", Load, "d/", "the pins of all users")
		c.onDir(dataset.RootTenant, Load, "d/")
		time.Sleep(time.Hour)
		expect(t, "pins after their end", c.userPins(), "[]")
	})
}

func TestUserEvictsOnlyWhatNobodyElseUses(t *testing.T) {
	keys := []string{"d/deleted", "d/mounted/f", "d/own/f", "d/pinned/f", "d/plain"}
	files := make(map[string]int64)
	for _, key := range keys {
		files[key] = mib
	}
	withCluster(t, 3, files, func(t *testing.T, c *testCluster) {
		c.read(testBucket, keys...)
		delete(files, "d/deleted")
		c.onDir("user/1", Load, "d/own/")
		c.onDir("user/2", Load, "d/pinned/")
		c.mount(testBucket, "d/mounted/", "")
		c.Nodes[0].Policy.Registry.Claim(t.Context(), dataset.Rule{Dataset: datasetIn(testBucket, "d/"), Tenant: "user/1"})
		const want = "[4 [s3://b/d/own/] [the files that others have mounted or pinned]]" // d/own/f is on its reader and on its owner
		for _, action := range []Action{PlanEviction, Evict} {
			expect(t, "files before "+string(action), c.cachedIn(testBucket, keys...), keys)
			s := c.onDir("user/1", action, "d/")
			expect(t, string(action), []any{s.CachedBytes / mib, s.RemovedPins, s.Kept}, want)
		}
		expect(t, "what is left", []any{c.cachedIn(testBucket, keys...), c.userPins()}, "[[d/mounted/f d/pinned/f] [user/2:d/pinned/]]")
	})
}

func TestUserWithoutAccessReleasesAPinButCannotRenewIt(t *testing.T) {
	withCluster(t, 2, map[string]int64{"d/f": mib, "e/f": mib}, func(t *testing.T, c *testCluster) {
		c.onDir("user/1", Load, "d/")
		c.onDir("user/1", Load, "e/")
		for _, denied := range []string{"head", "list"} {
			c.failMetadata(func(op, _ string) error {
				if op == denied {
					return objstore.ErrPermission
				}
				return nil
			})
			c.refuseDir("user/1", Load, "d/", objstore.ErrPermission.Error())
		}
		expect(t, "pins that another has released", c.onDir("user/2", Unpin, "").Unpinned, 0)
		expect(t, "by directory", c.onDir("user/1", Unpin, "d/").RemovedPins, "[s3://b/d/]")
		expect(t, "by name", c.releaseByName("user/1", "s3://b/e").RemovedPins, "[s3://b/e/]")
		time.Sleep(time.Second)
		expect(t, "pins", c.userPins(), "[]")
	})
}

func TestRenewedPinReleasesDeletedFiles(t *testing.T) {
	files := numbered("d/%d", 2)
	withCluster(t, 2, files, func(t *testing.T, c *testCluster) {
		c.onDir("user/1", Load, "d/")
		delete(files, "d/0")
		c.onDir("user/1", Load, "d/")
		expect(t, "cached files", c.cachedIn(testBucket, "d/0", "d/1"), "[d/1]")
	})
}
