package meta

import (
	"time"

	"github.com/shardwell/shardwell/base/varint"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A request identifies a HEAD or one LIST page.
type request struct {
	bucket   objstore.Bucket
	identity chunk.Identity
	name     string // key, or prefix of a LIST
	list     bool
	req      objstore.ListRequest // zero for a HEAD
}

func (q request) op() string {
	if q.list {
		return "list"
	}
	return "head"
}

// key returns an unambiguous encoding of the request.
func (q request) key() string {
	b := make([]byte, 0, 64+len(q.name))
	fields := [...]string{
		q.op(), string(q.identity), q.bucket.Origin, q.bucket.Name, q.name, q.req.Delimiter, q.req.Token,
	}
	for _, s := range fields {
		b = varint.AppendText(b, s)
	}
	return string(varint.AppendSigned(b, int64(q.req.Limit)))
}

// A response is the immutable result of a request.
type response struct {
	request request
	fetched time.Time
	missing bool           // HEAD found no object
	info    objstore.Info  // result of a HEAD
	page    []byte         // result of a LIST; see encodePage
	clock   objstore.Clock // of a LIST

	denied   error // access was denied; the fields above keep the previous result
	restored bool  // loaded from disk; may have missed an invalidation, so used only in outages

	// provisional is set if the query accepted no cached response. A writable mount sends such a query just before it
	// changes the name, so later readers use the result only during an outage.
	provisional bool
}

// denial returns an access-denied response. It retains the result of before, which may be nil, so
// that a later response can be compared with it.
func denial(r request, fetched time.Time, err error, before *response) *response {
	resp := &response{request: r, fetched: fetched, denied: err, missing: true}
	if before != nil {
		resp.missing = before.missing
		resp.info = before.info
		resp.page = before.page
	}
	return resp
}

// satisfies reports whether the response was fetched at notBefore or later and is still usable. The
// receiver may be nil.
func (resp *response) satisfies(notBefore, now time.Time) bool {
	if resp == nil || resp.restored {
		return false
	}
	expiredDenial := resp.denied != nil && now.Sub(resp.fetched) >= denialTTL
	return !resp.fetched.Before(notBefore) && !expiredDenial
}

// responseBytes estimates the fixed memory cost of a cached response, including its entry in the store.
const responseBytes = 480

func (resp *response) cost() int64 {
	q := resp.request
	result := len(resp.info.ETag) + len(resp.info.LinkTarget) + cap(resp.page)
	return int64(responseBytes + 2*len(q.name) + 2*len(q.req.Token) + result)
}
