package meta

import (
	"fmt"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// An invalidated response is still used to detect replaced versions.
func TestReplacedAfterInvalidate(t *testing.T) {
	var stale []string
	c, origin := newCache(t, func(cfg *Config) {
		cfg.Replaced = func(_ objstore.Bucket, old []objstore.Info) {
			for _, i := range old {
				stale = append(stale, fmt.Sprint(i.Key, " ", i.Size))
			}
		}
	})
	defer c.Close()
	origin.Put("a/k", []byte("1"))
	check := func(want int64) {
		t.Helper()
		info, _, err := c.Head(t.Context(), asNode, maxAge(time.Hour), "a/k")
		page, _, errList := c.List(t.Context(), asNode, maxAge(time.Hour), objstore.ListRequest{Prefix: "a/"})
		if err != nil || errList != nil || info.Size != want || page.Objects[0].Size != want {
			t.Fatalf("%+v %v, %+v %v: want %d bytes", info, err, page, errList, want)
		}
	}
	check(1)
	for range 2 { // the second call has no effect
		c.Invalidate(objstore.Refresh{Bucket: bucket, Prefix: "a/"})
	}
	origin.Put("a/k", []byte("22"))
	check(2)
	check(2)
	if got := fmt.Sprint(stale); got != "[a/k 1 a/k 1]" {
		t.Errorf("replaced %s", got)
	}
}

func TestReplaced(t *testing.T) {
	v := func(key, etag string) objstore.Info { return objstore.Info{Key: key, ETag: etag, Size: 3} }
	head := func(i objstore.Info) *response { return &response{info: i} }
	page := func(next string, list ...objstore.Info) *response {
		return &response{request: request{list: true}, page: encodePage(objstore.Page{Objects: list, Next: next})}
	}
	for _, tt := range []struct {
		name     string
		old, now *response
		want     string
	}{
		{"same", head(v("k", "1")), head(v("k", "1")), "[]"},
		{"overwritten", head(v("k", "1")), head(v("k", "2")), "[k 1]"},
		{"deleted", head(v("k", "1")), &response{missing: true}, "[k 1]"},
		{"made", &response{missing: true}, head(v("k", "1")), "[]"},
		{"same page", page("", v("a", "1")), page("", v("a", "1")), "[]"},
		{"one of a page", page("", v("a", "1"), v("b", "1")), page("", v("a", "1"), v("b", "2"), v("c", "1")), "[b 1]"},
		{"gone from the last page", page("", v("a", "1"), v("b", "1")), page("", v("a", "1")), "[b 1]"},
		{"moved to the next page", page("t", v("a", "1"), v("c", "1")), page("t", v("a", "1"), v("b", "1")), "[]"},
	} {
		got := []string{}
		for _, i := range replaced(tt.old, tt.now) {
			got = append(got, i.Key+" "+i.ETag)
		}
		if fmt.Sprint(got) != tt.want {
			t.Errorf("%s: %v, want %s", tt.name, got, tt.want)
		}
	}
}
