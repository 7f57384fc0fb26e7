package meta

import (
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// Bounds of what is known of versions that are gone.
const (
	maxGone   = 4096
	goneAgain = time.Minute // an origin that goes on telling of a version that it does not give is asked no more often for it
)

// version is one of an object.
type version struct {
	bucket    objstore.Bucket
	key, etag string
}

// goneVersions are those that the origin did not give any more, though it, or somebody who had asked it, told
// of them. The zero value is ready.
type goneVersions struct {
	mu sync.Mutex
	at map[version]*finding
}

// finding is when it was found out, and what was done about it.
type finding struct {
	at   time.Time
	once sync.Once
}

// Gone hears that the origin does not have a version any more. An answer that tells of it and was asked
// for before is given to nobody from now on: one of another member, or else of the origin, takes its place. Of the calls that
// tell of it within a minute one calls then, and the others wait for that.
func (c *Cache) MarkStale(b objstore.Bucket, key, etag string, then func()) {
	c.gone.find(version{b, key, etag}, time.Now()).once.Do(then)
}

func (g *goneVersions) find(v version, now time.Time) *finding {
	g.mu.Lock()
	defer g.mu.Unlock()
	if f := g.at[v]; f != nil && now.Sub(f.at) < goneAgain {
		return f
	}
	if g.at == nil || len(g.at) >= maxGone {
		g.at = make(map[version]*finding) // answers age as well
	}
	f := &finding{at: now}
	g.at[v] = f
	return f
}

// since returns when the last version that an answer tells of was found to be gone, the zero time if all
// that it tells was asked for later.
func (g *goneVersions) since(a *answer) (last time.Time) {
	if a == nil || a.refused != nil || a.missing {
		return last
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !a.question.list {
		if f := g.at[version{a.question.bucket, a.question.name, a.info.ETag}]; f != nil && !f.at.Before(a.asked) {
			last = f.at
		}
		return last
	}
	var told map[string]string // ETags by key, once they are needed
	for v, f := range g.at {
		if v.bucket != a.question.bucket || !strings.HasPrefix(v.key, a.question.name) || f.at.Before(a.asked) || !f.at.After(last) {
			continue
		}
		if told == nil {
			told = etags(a.page)
		}
		if told[v.key] == v.etag {
			last = f.at
		}
	}
	return last
}

// etags returns the versions on a page.
func etags(encoded []byte) map[string]string {
	told := make(map[string]string)
	page, _ := decodePage(encoded) // whoever gets the answer hears of an error
	for _, o := range page.Objects {
		told[o.Key] = o.ETag
	}
	return told
}
