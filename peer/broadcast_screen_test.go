package peer

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// newCrowd returns a cluster of 300 members, of which only the owner n0 runs, and a function that starts
// a member unless it is running.
func newCrowd(t *testing.T) (*cluster, func(id string) *node) {
	c := newCluster(t, 1, 1000)
	var all []Member
	for i := range 300 {
		all = append(all, Member{ID: fmt.Sprint("n", i), Addr: fmt.Sprint("n", i, ":1")})
	}
	c.members.Set(all)
	return c, func(id string) *node {
		if c.nodes[id] == nil {
			c.rings[id] = &fakeRing{owners: []string{"n0"}}
			c.start(id)
		}
		return c.nodes[id]
	}
}

// A relay passes on the identity, the presigned URL, the age and errors, and its failure is harmless.
func TestMetadataThroughARelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, running := newCrowd(t)
		defer c.stop()
		q := objstore.Query{Bucket: objstore.BucketOf(c.object), MaxAge: time.Minute}
		reader := running("n7")
		key := reader.peers.cfg.Ring.KeyOfName(metadataKey(q.Bucket, "k"))
		id := reader.peers.metadataRelay(q, "k", key, []string{"n0"})
		if id == "" {
			t.Fatal("no relay")
		}
		relay := running(id)
		tenant := chunk.Access{Identity: chunk.Anonymous, Presigned: chunk.NewPresignedURL("https://signed")}
		info, age, err := reader.Head(t.Context(), tenant, q, "k")
		if err != nil || info.ETag != "n0" || age != time.Second || relay.peers.Stats().CallsServed.Load() != 1 {
			t.Errorf("Head = %+v, %v, %v; want the owner's response through the relay", info, age, err)
		}
		if !slices.Equal(c.origin.accesses, []chunk.Access{tenant}) {
			t.Errorf("the origin was asked as %v, want once as the tenant", c.origin.accesses)
		}
		c.origin.err = objstore.ErrPermission
		_, age, err = reader.Head(t.Context(), tenant, q, "k")
		if !errors.Is(err, objstore.ErrPermission) || age != time.Second || c.origin.heads != 2 {
			t.Errorf("denied Head = %v, %v after %d origin requests", age, err, c.origin.heads)
		}
		c.origin.err = nil
		relay.stop()
		info, _, err = reader.Head(t.Context(), tenant, q, "k")
		if err != nil || info.ETag != "n0" {
			t.Errorf("Head without the relay = %+v, %v", info, err)
		}
	})
}

// Of the readers in a group, only the first and the relay contact the owner, even for a tiny object.
func TestScreenerKeepsReadersFromTheOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, running := newCrowd(t)
		defer c.stop()
		bucket := objstore.BucketOf(c.object)
		groups := make(map[string][]string) // by screener
		var group []string
		for _, id := range c.ids() {
			screener := c.members.Topology(id, bucket, "").Screener(c.object.ID(), id, func(string) bool { return false })
			groups[screener] = append(groups[screener], id)
			if screener != "n0" && screener != "" && len(groups[screener]) == 10 && group == nil {
				group = slices.DeleteFunc(slices.Clone(groups[screener]), func(id string) bool { return id == "n0" })
				running(screener)
			}
		}
		req := chunk.Request{Object: c.object, ID: c.object.ID(), Span: chunk.Span{Count: 1}}
		for _, id := range group {
			for _, relay := range running(id).peers.relayPath(req, "n0", nil) {
				running(relay)
			}
		}
		c.readObject(group[0])
		sent := c.nodes["n0"].server.cfg.Transfer.SentBytes.Load()
		if followed := c.nodes[group[0]].peers.Stats().RedirectsFollowed.Load(); followed != 0 || sent == 0 {
			t.Errorf("a single reader used %d relays, and the owner sent %d bytes", followed, sent)
		}
		c.readAll(group[1:]...)
		if total := c.nodes["n0"].server.cfg.Transfer.SentBytes.Load(); total > 2*sent {
			t.Errorf("the owner sent %d copies to %d readers", total/sent, len(group))
		}
		c.wantCopies(1, 1)
	})
}

func TestOnlyARunOfColdFilesSkipsTheScreener(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var run coldRun
		screened := func(files int, pause time.Duration) (n int) {
			for range files {
				time.Sleep(pause)
				if !run.add() {
					n++
				}
			}
			return n
		}
		if got := screened(1000, time.Millisecond); got != minColdFiles {
			t.Errorf("%d samples were screened, want %d", got, minColdFiles)
		}
		run.reset()
		if screened(1, 0) != 1 || screened(100, 2*maxColdGap) != 100 {
			t.Error("a file after a hot one, or after a pause, was not screened")
		}
	})
}
