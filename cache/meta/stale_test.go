package meta

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// The cluster refetches a stale version once and keeps unrelated responses.
func TestMarkStaleRefetchesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		owner, origin := newCache(t, nil)
		defer owner.Close()
		old := origin.Put("d/k", []byte("old"))
		origin.Put("e/other", []byte("other"))
		var all []*Cache
		for range 3 {
			c, _ := newCache(t, func(cfg *Config) { cfg.Peers = owner })
			defer c.Close()
			all = append(all, c)
		}
		check := func(c *Cache, want objstore.Info) {
			t.Helper()
			got, _, err := c.Head(t.Context(), asNode, maxAge(time.Hour), "d/k")
			page, _, errList := c.List(t.Context(), asNode, maxAge(time.Hour), objstore.ListRequest{Prefix: "d/"})
			_, _, errOther := c.List(t.Context(), asNode, maxAge(time.Hour), objstore.ListRequest{Prefix: "e/"})
			if err != nil || errList != nil || errOther != nil || got != want || len(page.Objects) != 1 || page.Objects[0] != want {
				t.Errorf("%v, %v; %v, %v; %v: want %v", got, err, page, errList, errOther, want)
			}
			time.Sleep(time.Second)
		}
		for _, c := range all {
			check(c, old)
		}
		fresh := origin.Put("d/k", []byte("fresh"))
		for _, c := range all {
			for range 3 {
				c.MarkStale(bucket, "d/k", old.ETag)
				check(c, fresh)
			}
		}
		wantRequests(t, origin, objstore.OpHead, 2)
		wantRequests(t, origin, objstore.OpList, 3)
	})
}

// A version that HEAD keeps reporting but GET rejects is refetched once a minute.
func TestMarkStaleIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, nil)
		defer c.Close()
		info := origin.Put("k", []byte("x"))
		for range 120 {
			if got, _, err := c.Head(t.Context(), asNode, maxAge(time.Hour), "k"); err != nil || got != info {
				t.Error(got, err)
			}
			c.MarkStale(bucket, "k", info.ETag)
			time.Sleep(time.Second)
		}
		wantRequests(t, origin, objstore.OpHead, 3)
	})
}
