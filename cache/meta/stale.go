package meta

import (
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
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
	at map[version]time.Time // when each was found stale
}

// MarkStale tells the cache that the origin no longer has an object version. Cached responses that contain the version
// are fetched again on their next use. Further calls for the same version are ignored for a minute.
func (c *Cache) MarkStale(b objstore.Bucket, key, etag string) {
	c.stale.mark(version{b, key, etag}, time.Now())
}

// DropHead discards the cached HEAD response for the given identity and key. The response is then not served even
// during an outage.
func (c *Cache) DropHead(b objstore.Bucket, identity chunk.Identity, key string) {
	c.store.drop(request{bucket: b, identity: identity, name: key})
}

func (g *staleVersions) mark(v version, now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if now.Sub(g.at[v]) < staleInterval {
		return
	}
	if g.at == nil || len(g.at) >= maxStale {
		g.at = make(map[version]time.Time) // affected responses still expire normally
	}
	g.at[v] = now
}

// since returns when a version in resp was last marked stale. It returns the zero time if no version was marked after
// resp was fetched.
func (g *staleVersions) since(resp *response) (last time.Time) {
	if resp == nil || resp.denied != nil || resp.missing {
		return last
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !resp.request.list {
		if at := g.at[version{resp.request.bucket, resp.request.name, resp.info.ETag}]; !at.Before(resp.fetched) {
			last = at
		}
		return last
	}
	var tags map[string]string // decoded lazily
	for v, at := range g.at {
		if v.bucket != resp.request.bucket || !strings.HasPrefix(v.key, resp.request.name) ||
			at.Before(resp.fetched) || !at.After(last) {
			continue
		}
		if tags == nil {
			tags = etags(resp.page)
		}
		if tags[v.key] == v.etag {
			last = at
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
