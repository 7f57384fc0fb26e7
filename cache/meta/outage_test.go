package meta

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// A failingStore fails all requests with err unless that is nil.
type failingStore struct {
	objstore.Store
	err *error
}

func (s failingStore) Head(ctx context.Context, key string) (objstore.Info, error) {
	if *s.err != nil {
		return objstore.Info{}, *s.err
	}
	return s.Store.Head(ctx, key)
}

func TestOnlyAPinLiftsTheAgeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, pinned(t, "pinned/", 1))
		defer c.Close()
		origin.Put("d/a", nil)
		wantList(t, c, "d/", "/", 1)
		time.Sleep(c.cfg.MaxStale - time.Hour)
		defer stopOrigin(origin)()
		wantList(t, c, "d/", "/", 1)
		wantHead(t, c, allowStale, "d/a", nil)
		time.Sleep(time.Hour)
		wantList(t, c, "d/", "/", -1)
		wantHead(t, c, allowStale, "d/a", objstore.ErrUnavailable)
		wantList(t, c, "pinned/", "/", 1)
		wantHead(t, c, allowStale, "pinned/0000", nil)
	})
}

func TestListingCannotTellALinkFromAFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, func(*Config) {})
		defer c.Close()
		origin.Put("d/file", make([]byte, objstore.LinkBytes-1))
		origin.Put("d/seen", make([]byte, objstore.LinkBytes))
		origin.Put("d/unseen", make([]byte, objstore.LinkBytes))
		wantHead(t, c, allowStale, "d/seen", nil)
		time.Sleep(c.cfg.MaxStale)
		wantList(t, c, "d/", "/", 3)
		time.Sleep(time.Hour)
		defer stopOrigin(origin)()
		wantHead(t, c, allowStale, "d/file", nil)
		wantHead(t, c, allowStale, "d/seen", nil)
		wantHead(t, c, allowStale, "d/unseen", objstore.ErrUnavailable)
	})
}

func TestFailedRequestIsNotAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var err error
		c, origin := newCache(t, func(c *Config) { c.Origins = oneStore{failingStore{c.Origins.(oneStore).Store, &err}} })
		defer c.Close()
		origin.Put("k", nil)
		wantHead(t, c, allowStale, "k", nil)
		time.Sleep(time.Hour)
		err = objstore.ErrThrottled
		wantHead(t, c, allowStale, "k", objstore.ErrThrottled)
	})
}

func TestPinSurvivesFailureOfCredentialSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := objstore.NoVerdict(objstore.ErrCredentials)
		c, origin := newCache(t, func(c *Config) {
			pinned(t, "d/", 1)(c)
			c.Origins = oneStore{failingStore{nil, &err}}
		})
		defer c.Close()
		defer stopOrigin(origin)()
		wantHead(t, c, allowStale, "other", objstore.ErrCredentials)
		wantHead(t, c, allowStale, "d/0000", nil)
	})
}

func TestPinnedCommitResolvesInOutage(t *testing.T) {
	const commit = "0123456789012345678901234567890123456789"
	synctest.Test(t, func(t *testing.T) {
		atCommit := objstore.Bucket{Origin: chunk.HubOrigin, Name: "org/model@" + commit}
		header := manifest.Header{Origin: atCommit.Origin, Bucket: atCommit.Name, Revisions: []string{"main"}}
		c, origin := newCache(t, pinnedAs(t, header, "", 1))
		defer c.Close()
		defer stopOrigin(origin)()
		q := allowStale
		metadata := objstore.MetadataAs(c, func() chunk.Identity { return chunk.NodeIdentity })
		for revision, known := range map[string]bool{"@" + commit: true, "": true, "@main": true, "@v1": false} {
			q.Bucket = objstore.Bucket{Origin: chunk.HubOrigin, Name: "org/model" + revision}
			got, err := objstore.ResolveCommit(t.Context(), metadata, q)
			if known != (err == nil) || (known && got != atCommit) {
				t.Errorf("Resolve(%q) = %v, %v", revision, got, err)
			}
		}
		q.Bucket = atCommit
		wantHead(t, c, q, "optional.json", objstore.ErrNotExist) // a commit never gains files
	})
}

// SEMANTICS T6: A mount with its own credentials needs the origin's permission to open a file, so its opens can fail
// during an outage. With `--outage-auth-ttl DURATION` (off by default), it can then open an object that the same
// credentials were allowed to read within DURATION, unless the origin has refused them since.
func TestAuthorizationInOutage(t *testing.T) {
	for _, ttl := range []time.Duration{0, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			var refusal error
			state := &objstoretest.OriginState{Delay: detectionTime}
			c, origin := newCache(t, func(c *Config) {
				c.Origins = oneStore{failingStore{c.Origins.(oneStore).Store, &refusal}}
				c.OutageAuthTTL = ttl
				c.OriginState = func(objstore.Bucket) objstore.OriginState { return state }
			})
			defer c.Close()
			state.Failing = func() bool { return isStopped(origin) }
			q := allowStale
			q.Bucket = bucket.Shared()
			allowed := func(id chunk.Identity, key string) bool {
				_, _, err := c.Head(t.Context(), chunk.Access{Identity: id}, q, key)
				return err == nil
			}
			for _, key := range []string{"opened", "denied", "rejected"} {
				origin.Put(key, nil)
				allowed("alice", key)
			}
			origin.Put("listed", nil)
			_, _, err := c.List(t.Context(), chunk.Access{Identity: "alice"}, q, objstore.ListRequest{})
			time.Sleep(2 * time.Minute)
			refusal = objstore.ErrPermission
			allowed("alice", "denied")
			refusal = objstore.ErrCredentials
			allowed("alice", "rejected")
			refusal = nil
			defer stopOrigin(origin)()
			if got := allowed("alice", "opened"); err != nil || got != (ttl > 0) || state.StaleAnswers.Load() != int64(ttl/time.Hour) {
				t.Errorf("TTL %v: allowed = %v, %d stale answers, %v", ttl, got, state.StaleAnswers.Load(), err)
			}
			if allowed("bob", "opened") || allowed("alice", "listed") || allowed("alice", "denied") || allowed("alice", "rejected") {
				t.Errorf("TTL %v: a read was allowed without an authorization", ttl)
			}
			time.Sleep(ttl)
			if allowed("alice", "opened") {
				t.Errorf("TTL %v: an older authorization was accepted", ttl)
			}
		})
	}
}

// Invalidations are forgotten once no fetch can predate them, so a response that was in flight must
// not have been cached.
func TestResponseInvalidatedInFlightIsNotCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, nil)
		defer c.Close()
		origin.Put("k", nil)
		gate := origin.Hold(objstore.OpHead)
		go wantHead(t, c, maxAge(time.Hour), "k", nil)
		time.Sleep(time.Second)
		c.Invalidate(objstore.Refresh{Bucket: bucket, Prefix: "k"})
		gate.Open()
		time.Sleep(3 * DefaultTimeout)
		origin.Delete("k")
		c.Invalidate(objstore.Refresh{Bucket: bucket, Prefix: "other"})
		_, _, err := c.Head(t.Context(), asNode, maxAge(time.Hour), "k")
		if !errors.Is(err, objstore.ErrNotExist) {
			t.Errorf("Head: %v, want ErrNotExist", err)
		}
	})
}

// An interrupted listing renews only its first pages, so the cached pages can differ in age.
func TestCachedListingIsAsOldAsItsOldestPage(t *testing.T) {
	const pages = 3
	for renewed := 1; renewed < pages; renewed++ {
		synctest.Test(t, func(t *testing.T) {
			c, origin := newCache(t, nil)
			defer c.Close()
			const objects = pages * 1000
			for i := range objects {
				origin.Put(fmt.Sprintf("d/%04d", i), nil)
			}
			lastKey := fmt.Sprintf("d/%04d", objects-1)
			wantList(t, c, "d/", "/", objects)
			oldAge := c.cfg.MaxStale - time.Hour
			time.Sleep(oldAge)
			req := objstore.ListRequest{Prefix: "d/", Delimiter: "/"}
			for range renewed {
				page, _, err := c.List(t.Context(), asNode, allowStale, req)
				if err != nil || page.Next == "" {
					t.Fatalf("List: next token %q, error %v", page.Next, err)
				}
				req.Token = page.Next
			}

			resume := stopOrigin(origin)
			_, age, err := c.Head(t.Context(), asNode, allowStale, lastKey)
			if err != nil || age < oldAge {
				t.Errorf("Head: age %v, error %v; want an age of at least %v", age, err, oldAge)
			}
			time.Sleep(time.Hour)
			wantList(t, c, "d/", "/", -1)
			wantHead(t, c, allowStale, lastKey, objstore.ErrUnavailable)
			resume()
			synctest.Wait()

			// Renewing only the remaining pages makes the listing usable again.
			for req.Token != "" {
				page, _, err := c.List(t.Context(), asNode, allowStale, req)
				if err != nil {
					t.Fatal(err)
				}
				req.Token = page.Next
			}
			defer stopOrigin(origin)()
			wantHead(t, c, allowStale, "d/1500", nil)
		})
	}
}

// A saved response has no mark of a denial, and a tenant's would authorize reads after a restart.
func TestOnlyTheNodesAllowedResponsesAreSaved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var refusal error
		state := memState{}
		c, origin := newCache(t, func(c *Config) {
			c.Origins = oneStore{failingStore{c.Origins.(oneStore).Store, &refusal}}
			c.State = state
			c.StateBytes = 1 << 20
		})
		defer c.Close()
		for _, key := range []string{"allowed", "denied"} {
			origin.Put(key, nil)
			wantHead(t, c, maxAge(0), key, nil)
		}
		_, _, err := c.Head(t.Context(), chunk.Access{Identity: "tenant"}, maxAge(0), "allowed")
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		refusal = objstore.ErrPermission
		wantHead(t, c, maxAge(0), "denied", objstore.ErrPermission)
		c.save()
		saved, err := decodeState(state[stateName])
		want := request{bucket: bucket, identity: chunk.NodeIdentity, name: "allowed"}
		if err != nil || len(saved) != 1 || saved[0].request != want {
			t.Errorf("saved %d responses, error %v; want only %+v", len(saved), err, want)
		}
	})
}

func TestOutageDoesNotReviveAReplacedVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, nil)
		defer c.Close()
		info := origin.Put("k", nil)
		wantHead(t, c, allowStale, "k", nil)
		time.Sleep(time.Hour)
		c.MarkStale(bucket, "k", info.ETag)
		defer stopOrigin(origin)()
		wantHead(t, c, allowStale, "k", objstore.ErrUnavailable)
	})
}

func TestInvalidationInFlightOutlastsManyOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, nil)
		defer c.Close()
		origin.Put("k", nil)
		gate := origin.Hold(objstore.OpHead)
		go wantHead(t, c, maxAge(time.Hour), "k", nil)
		time.Sleep(time.Second)
		c.Invalidate(objstore.Refresh{Bucket: bucket, Prefix: "k"})
		for range maxInvalidations {
			c.Invalidate(objstore.Refresh{Bucket: bucket, Prefix: "other"})
		}
		gate.Open()
		time.Sleep(time.Second)
		origin.Delete("k")
		wantHead(t, c, maxAge(time.Hour), "k", objstore.ErrNotExist)
	})
}
