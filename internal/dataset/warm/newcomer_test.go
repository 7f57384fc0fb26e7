package warm

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/peer/member"
)

// whileAway calls change while node 0 is restarting, and returns at the moment at which that node is back.
func (c *testCluster) whileAway(change func()) {
	c.setState(member.Restarting, 0)
	time.Sleep(2 * time.Second)
	c.services[0], c.services[1] = c.services[1], c.services[0] // the other helpers act on the first
	change()
	c.services[0], c.services[1] = c.services[1], c.services[0]
	c.setState(member.Alive, 0)
}

func (c *testCluster) releaseByName(owner, uri string) *Status {
	c.t.Helper()
	status, err := c.services[0].ReleasePins(c.t.Context(), owner, []string{uri})
	if err != nil {
		c.t.Fatal(err)
	}
	return status
}

// A node removes pins and data according to all rules that were made before it returned.
func TestNodeThatHasJustReturnedKnowsAllPins(t *testing.T) {
	pinAsUser := func(c *testCluster) { c.onDir("user/1", Load, "d/") }
	pinAsAdmin := func(snapshot string) func(*testCluster) {
		return func(c *testCluster) {
			c.createSnapshot("v1")
			c.run(&Target{Sources: []string{"s3://b/d/"}, Snapshot: snapshot, PinFor: durationpb.New(time.Hour)}, PhaseCached)
		}
	}
	evictAsAdmin := func(c *testCluster) *Status { return c.apply(Evict, sources("s3://b/d/")) }
	evictAsUser := func(c *testCluster) *Status { return c.onDir("user/2", Evict, "d/") }
	for _, test := range []struct {
		name         string
		protect      func(*testCluster)
		remove       func(*testCluster) *Status
		wantUnpinned int
	}{
		{"a user's pin and another user", pinAsUser, evictAsUser, 0},
		{"a pin and a user", pinAsAdmin(""), evictAsUser, 0},
		{"a snapshot and a user", pinAsAdmin("v1"), evictAsUser, 0},
		{"a snapshot and the administrator", pinAsAdmin("v1"), evictAsAdmin, 0},
		{"a mount and a user", func(c *testCluster) {
			c.read(testBucket, "d/0", "d/1", "d/2")
			c.mount(testBucket, "d/", "")
		}, evictAsUser, 0},
		{"release of a pin", pinAsAdmin(""), func(c *testCluster) *Status {
			return c.apply(Unpin, sources("s3://b/d/"))
		}, 1},
		{"release of a user's pin", pinAsUser, func(c *testCluster) *Status {
			return c.onDir("user/1", Unpin, "d/")
		}, 1},
		{"release of a user's pin by name", pinAsUser, func(c *testCluster) *Status {
			return c.releaseByName("user/1", "s3://b/d")
		}, 1},
	} {
		t.Run(test.name, func(t *testing.T) {
			withCluster(t, 3, numbered("d/%d", 3), func(t *testing.T, c *testCluster) {
				c.whileAway(func() { test.protect(c) })
				expect(t, "removed pins", test.remove(c).Unpinned, test.wantUnpinned)
				expect(t, "cached files", c.cachedIn(testBucket, "d/0", "d/1", "d/2"), "[d/0 d/1 d/2]")
			})
		})
	}
}

// A pin puts its data on the owners of a ring that has every member which the node knows to be alive.
func TestPinWaitsForTheRingToIncludeANewMember(t *testing.T) {
	withCluster(t, 2, numbered("d/%d", 20), func(t *testing.T, c *testCluster) {
		gossiped := c.Members()
		c.setState(member.Restarting, 1)
		c.services[0].cfg.Members = func() []member.Member { return gossiped }
		time.AfterFunc(member.DefaultBatch, func() { c.SetMembers(gossiped) })
		c.onDir("user/1", Load, "d/")
		expect(t, "missing parts", c.onDir("user/1", Check, "d/").MissingCounts, "map[]")
	})
}
