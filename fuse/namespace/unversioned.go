package namespace

import (
	"context"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// etagSupport describes an origin that omits ETags from listings. Such objects
// get their ETag from a HEAD on lookup. If HEAD has none either, reads could not
// be tied to one version, so the objects are skipped.
type etagSupport int

const (
	etagsUnknown etagSupport = iota
	etagsFromHead
	etagsUnavailable
)

// probeETags sends a HEAD for the first object on page that has no ETag.
func (ls *lister) probeETags(ctx context.Context, page objstore.Page) etagSupport {
	for _, o := range page.Objects {
		if o.ETag != "" || strings.HasSuffix(o.Key, "/") {
			continue
		}
		switch info, _, err := ls.src.head(ctx, o.Key, ls.src.maxAge.page); {
		case err != nil:
			return etagsUnknown // a lookup reports the error
		case info.ETag == "":
			return etagsUnavailable
		}
		return etagsFromHead
	}
	return etagsUnknown
}

// skipUnversioned reports whether a file listed without an ETag needs no new
// record, because it is unreadable or appears unchanged. d.mu must be held.
func (ls *lister) skipUnversioned(d *directory, l *listing, e tree.Entry) bool {
	key := d.log.Prefix + e.Name
	if index, ok := d.log.Find(e.Name); ok {
		v := d.log.View(index, false)
		sameTime := e.ModTime.IsZero() || time.Unix(0, v.ModTime).Unix() == e.ModTime.Unix() // HEAD has seconds only
		switch {
		case v.Deleted && ls.src.skipped.has(key):
			return true
		case v.Kind == tree.File && !v.NoETag && v.Size == e.Size && sameTime:
			l.seen.set(index)
			return true
		}
	}
	if l.etags == etagsUnavailable {
		ls.src.skip(key, tree.NoVersion)
	}
	return l.etags == etagsUnavailable
}
