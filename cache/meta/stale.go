package meta

import (
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// Limits of staleVersions.
const (
	maxStale      = 4096
	staleInterval = time.Minute // minimum interval between refetches for one version
)

// A version identifies an object version.
type version struct {
	bucket    objstore.Bucket
	key, etag string
}

// staleVersions records versions that a GET found to be overwritten or deleted. The zero value is
// ready to use.
type staleVersions struct {
	mu sync.Mutex
	at map[version]*staleMark
}

// A staleMark records when a version was found stale.
type staleMark struct {
	at   time.Time
	once sync.Once
}

// MarkStale reports that the origin no longer has a version. Earlier responses that contain it are
// fetched again on their next use. MarkStale calls then at most once per version and minute;
// concurrent calls wait for it.
func (c *Cache) MarkStale(b objstore.Bucket, key, etag string, then func()) {
	c.stale.find(version{b, key, etag}, time.Now()).once.Do(then)
}

func (g *staleVersions) find(v version, now time.Time) *staleMark {
	g.mu.Lock()
	defer g.mu.Unlock()
	if f := g.at[v]; f != nil && now.Sub(f.at) < staleInterval {
		return f
	}
	if g.at == nil || len(g.at) >= maxStale {
		g.at = make(map[version]*staleMark) // affected responses still expire normally
	}
	f := &staleMark{at: now}
	g.at[v] = f
	return f
}

// since returns the latest time after a response was fetched at which one of its versions was
// marked stale, or the zero time.
func (g *staleVersions) since(resp *response) (last time.Time) {
	if resp == nil || resp.denied != nil || resp.missing {
		return last
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !resp.request.list {
		if f := g.at[version{resp.request.bucket, resp.request.name, resp.info.ETag}]; f != nil &&
			!f.at.Before(resp.fetched) {
			last = f.at
		}
		return last
	}
	var tags map[string]string // decoded lazily
	for v, f := range g.at {
		if v.bucket != resp.request.bucket || !strings.HasPrefix(v.key, resp.request.name) ||
			f.at.Before(resp.fetched) ||
			!f.at.After(last) {
			continue
		}
		if tags == nil {
			tags = etags(resp.page)
		}
		if tags[v.key] == v.etag {
			last = f.at
		}
	}
	return last
}

// etags returns the ETags on a page by key.
func etags(encoded []byte) map[string]string {
	tags := make(map[string]string)
	page, _ := decodePage(encoded) // List reports the error
	for _, o := range page.Objects {
		tags[o.Key] = o.ETag
	}
	return tags
}
