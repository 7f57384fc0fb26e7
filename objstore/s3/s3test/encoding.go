package s3test

import (
	"cmp"
	"encoding/base64"
	"encoding/xml"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/johannesboyne/gofakes3"
)

// encodeListings answers ListObjectsV2 requests that have encoding-type=url. gofakes3 ignores that
// parameter, and XML alone cannot carry control characters or invalid UTF-8.
func encodeListings(b *backend, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		q := r.URL.Query()
		encodedList := q.Get("list-type") == "2" && q.Get("encoding-type") == "url"
		if r.Method != http.MethodGet || isObject(r.URL.Path) || !encodedList {
			next.ServeHTTP(w, r)
			return
		}
		page, err := b.listEncoded(strings.Trim(r.URL.Path, "/"), q)
		if err != nil {
			next.ServeHTTP(w, r) // finds the same error and reports it in S3's format
			return
		}
		w.Header().Set("Content-Type", "application/xml")
		_ = xml.NewEncoder(w).Encode(page) // fails only if the client has gone
	})
}

// encodedPage is a ListObjectsV2 response with URL-encoded keys.
type encodedPage struct {
	gofakes3.ListBucketResultV2
	EncodingType string
}

// listEncoded returns the page that q asks for. Its continuation tokens are those of gofakes3.
func (b *backend) listEncoded(name string, q url.Values) (*encodedPage, error) {
	limit, err := strconv.ParseInt(cmp.Or(q.Get("max-keys"), strconv.Itoa(maxKeys)), 10, 64)
	if err != nil {
		return nil, err
	}
	token, err := base64.URLEncoding.DecodeString(q.Get("continuation-token"))
	if err != nil {
		return nil, err
	}
	marker := cmp.Or(string(token), q.Get("start-after"))
	prefix := gofakes3.Prefix{
		HasPrefix:    true,
		Prefix:       q.Get("prefix"),
		HasDelimiter: true,
		Delimiter:    q.Get("delimiter"),
	}
	list, err := b.ListBucket(name, &prefix, gofakes3.ListBucketPage{Marker: marker, MaxKeys: limit})
	if err != nil {
		return nil, err
	}
	for _, c := range list.Contents {
		c.Key = url.QueryEscape(c.Key)
	}
	for i, p := range list.CommonPrefixes {
		list.CommonPrefixes[i].Prefix = url.QueryEscape(p.Prefix)
	}
	page := &encodedPage{EncodingType: "url"}
	page.ListBucketResultBase = gofakes3.ListBucketResultBase{
		Xmlns:          "http://s3.amazonaws.com/doc/2006-03-01/",
		Name:           name,
		IsTruncated:    list.IsTruncated,
		Delimiter:      url.QueryEscape(prefix.Delimiter),
		Prefix:         url.QueryEscape(prefix.Prefix),
		MaxKeys:        min(limit, maxKeys),
		CommonPrefixes: list.CommonPrefixes,
		Contents:       list.Contents,
	}
	page.KeyCount = int64(len(list.Contents) + len(list.CommonPrefixes))
	page.StartAfter = url.QueryEscape(q.Get("start-after"))
	page.ContinuationToken = q.Get("continuation-token")
	page.NextContinuationToken = base64.URLEncoding.EncodeToString([]byte(list.NextMarker))
	return page, nil
}
