package meta

import (
	"bytes"

	"github.com/shardwell/shardwell/objstore"
)

// compare reports the versions that a new origin response supersedes.
func (c *Cache) compare(a *response) {
	if c.cfg.Replaced == nil {
		return
	}
	old := c.store.last(a.request)
	if old == nil || old.fetched.After(a.fetched) {
		return
	}
	if stale := replaced(old, a); len(stale) > 0 {
		c.cfg.Replaced(a.request.bucket, stale)
	}
}

// replaced compares the responses old and now, and returns the versions that were overwritten or deleted in between. It
// omits keys that may have moved to another page.
func replaced(old, now *response) (stale []objstore.Info) {
	if !old.request.list {
		if !old.missing && (now.missing || !sameVersion(old.info, now.info)) {
			stale = append(stale, old.info)
		}
		return stale
	}
	if bytes.Equal(old.page, now.page) {
		return nil
	}
	before, err := decodePage(old.page)
	if err != nil {
		return nil
	}
	after, err := decodePage(now.page)
	if err != nil {
		return nil
	}
	current := make(map[string]objstore.Info, len(after.Objects))
	for _, o := range after.Objects {
		current[o.Key] = o
	}
	whole := before.Next == "" && after.Next == ""
	for _, o := range before.Objects {
		if n, ok := current[o.Key]; (ok && !sameVersion(o, n)) || (!ok && whole) {
			stale = append(stale, o)
		}
	}
	return stale
}

func sameVersion(a, b objstore.Info) bool { return a.ETag == b.ETag && a.Size == b.Size }
