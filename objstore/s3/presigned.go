package s3

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A presignedStore makes the one request that a presigned URL allows. It signs nothing.
type presignedStore struct {
	s   *Store
	url chunk.PresignedURL
}

var _ objstore.Store = presignedStore{}

// A query is the request that a presigned URL must allow.
type query struct {
	op     objstore.Op
	method string
	key    string // "" addresses the bucket
	params url.Values
	header http.Header
}

// WithPresignedURL returns a store that sends its requests to the presigned URL g, over the connections of s. The URL
// must match the endpoint, bucket and key of each request. If the URL is unusable, for example because it has expired,
// the error is [objstore.ErrCredentials]. The node that signed the URL should then send the request itself. No error
// contains the URL.
func (s *Store) WithPresignedURL(g chunk.PresignedURL) objstore.Store { return presignedStore{s, g} }

// Get implements [objstore.Store].
func (g presignedStore) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	body, err := g.get(ctx, key, withoutNullID(etag), off, n)
	if errors.Is(err, objstore.ErrChanged) && withoutNullID(etag) != etag {
		err = badURL("the null version is no longer current")
	}
	return body, g.s.fail(objstore.OpGet, key, err)
}

func (g presignedStore) get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	opts, err := getOptions(key, etag, off, n, true)
	if err != nil {
		return nil, err
	}
	x, err := g.do(ctx, query{
		op:     objstore.OpGet,
		method: http.MethodGet,
		key:    key,
		params: versionParams(opts.VersionID),
		header: opts.Header(),
	})
	if err != nil {
		return nil, err
	}
	x.object = parseObject(x.header)
	body, err := g.s.openRange(ctx, x, etag, off, n)
	if errors.Is(err, errNearMatch) {
		return nil, badURL("the version needs confirmation")
	}
	return body, err
}

// Head implements [objstore.Store].
func (g presignedStore) Head(ctx context.Context, key string) (objstore.Info, error) {
	info, err := g.head(ctx, key)
	return info, g.s.fail(objstore.OpHead, key, err)
}

func (g presignedStore) head(ctx context.Context, key string) (objstore.Info, error) {
	if err := checkKey(key); err != nil {
		return objstore.Info{}, err
	}
	x, err := g.do(ctx, query{op: objstore.OpHead, method: http.MethodHead, key: key})
	if err != nil {
		return objstore.Info{}, err
	}
	x.discard()
	x.object = parseObject(x.header)
	if needsDecrypt(x) {
		return objstore.Info{}, badURL("a HEAD does not authorize the use of a KMS key")
	}
	info, err := g.s.parseInfo(key, x)
	if err != nil {
		return info, badURL("%s", err.Error())
	}
	return info, nil
}

// List implements [objstore.Store].
func (g presignedStore) List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	page, err := g.list(ctx, req)
	return page, g.s.fail(objstore.OpList, req.Prefix, err)
}

func (g presignedStore) list(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	v1, err := g.s.useListV1(req)
	if err != nil {
		return objstore.Page{}, err
	}
	params := listParams(req, v1)
	if params.Get("list-type") != g.param("list-type") && req.Token == "" { // the signer chose the other API version
		params = listParams(req, !v1)
	}
	x, err := g.do(ctx, query{op: objstore.OpList, method: http.MethodGet, params: params})
	if err != nil {
		return objstore.Page{}, err
	}
	return g.s.readPage(ctx, x, req)
}

func (g presignedStore) param(name string) string {
	u, err := url.Parse(g.url.Secret())
	if err != nil {
		return ""
	}
	return u.Query().Get(name)
}

// do validates the URL against q and sends it.
func (g presignedStore) do(ctx context.Context, q query) (*exchange, error) {
	u, params, err := g.s.checkPresigned(g.url, q)
	if err != nil {
		return nil, err
	}
	req := newRequest(ctx, q.method, u)
	maps.Copy(req.Header, q.header)
	if strings.Contains(params.Get("X-Amz-SignedHeaders"), strings.ToLower(payerHeader)) {
		req.Header.Set(payerHeader, "requester")
	}
	if !strings.Contains(params.Get("X-Amz-SignedHeaders"), "if-match") {
		req.Header.Del("If-Match")
	}
	x := g.s.send(req)
	if x.failed() {
		return nil, presignedFailure(q.op, x, params)
	}
	return x, nil
}

// badURL returns an error about the presigned URL, as opposed to the signer's permissions.
func badURL(format string, args ...any) error {
	return fmt.Errorf("%w: presigned URL: %w", objstore.ErrCredentials, fmt.Errorf(format, args...))
}

// presignedFailure classifies a failed presigned request. A response that needs a follow-up request
// becomes a badURL error, because only the signer can send one.
func presignedFailure(op objstore.Op, x *exchange, params url.Values) error {
	err := failure(op, x)
	if x.err != nil {
		return err
	}
	signature := params.Get("X-Amz-Signature")
	if text := err.Error(); signature != "" && strings.Contains(text, signature) {
		return badURL("rejected with status %d", x.status)
	}
	r := parseError(x)
	switch {
	case x.status == http.StatusForbidden && expired(x, params):
		return badURL("expired, or the signer's clock is wrong (status 403)")
	case x.bodyless && r.needsProof(), errors.Is(err, objstore.ErrClockSkew), r.wantsRegion(), r.wantsVirtual(),
		errors.Is(err, objstore.ErrInvalid), x.status == http.StatusPreconditionFailed,
		errors.Is(err, objstore.ErrNoBucket):
		return badURL("rejected: %w", r)
	}
	return err
}

// amzDate is the time format of Signature Version 4.
const amzDate = "20060102T150405Z"

// expiryMargin allows for the one-second resolution of the Date header.
const expiryMargin = 2 * time.Second

// expired reports whether the server's clock was outside the validity period of the URL.
func expired(x *exchange, params url.Values) bool {
	from, err := time.Parse(amzDate, params.Get("X-Amz-Date"))
	if err != nil {
		return true
	}
	ttl, err := time.ParseDuration(params.Get("X-Amz-Expires") + "s")
	if err != nil {
		return true
	}
	now, err := http.ParseTime(x.header.Get("Date"))
	if err != nil {
		now = time.Now()
	}
	return now.After(from.Add(ttl-expiryMargin)) || now.Before(from.Add(-maxClockSkew))
}

// signatureParams are the query parameters that presigning adds.
var signatureParams = []string{
	"X-Amz-Algorithm",
	"X-Amz-Credential",
	"X-Amz-Date",
	"X-Amz-Expires",
	"X-Amz-SignedHeaders",
	"X-Amz-Signature",
	"X-Amz-Security-Token",
}

// signableHeaders are the headers that a presigned URL may require.
var signableHeaders = []string{"host", "if-match", strings.ToLower(payerHeader)}

// checkPresigned returns the parsed URL and its signature parameters if it is the request q to the
// endpoint and bucket of s.
func (s *Store) checkPresigned(g chunk.PresignedURL, q query) (*url.URL, url.Values, error) {
	u, err := url.Parse(g.Secret())
	if err != nil || g.Secret() == "" {
		return nil, nil, badURL("malformed")
	}
	params, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, nil, badURL("malformed query")
	}
	own := make(url.Values)
	rest := maps.Clone(params)
	for _, name := range signatureParams {
		if len(params[name]) > 1 {
			return nil, nil, badURL("duplicate %s", name)
		}
		own[name] = params[name]
		delete(rest, name)
	}
	if len(rest) != len(q.params) || (len(rest) > 0 && rest.Encode() != q.params.Encode()) {
		return nil, nil, badURL("query does not match the request")
	}
	for h := range strings.SplitSeq(own.Get("X-Amz-SignedHeaders"), ";") {
		if !slices.Contains(signableHeaders, h) {
			return nil, nil, badURL("unsupported signed header")
		}
	}
	for _, virtual := range [...]bool{false, true} {
		want := s.presignedRoute(own, virtual).url(s.cfg.Bucket, q.key, nil)
		sameResource := u.Scheme == want.Scheme && u.Host == want.Host && u.EscapedPath() == want.EscapedPath()
		if sameResource && u.User == nil && u.Fragment == "" {
			return u, own, nil
		}
	}
	return nil, nil, badURL("endpoint, bucket or key does not match the request")
}

// presignedRoute returns the route that a presigned URL must use. On AWS the signing region selects
// the host.
func (s *Store) presignedRoute(params url.Values, virtual bool) *route {
	r := &route{virtual: virtual}
	if s.base != nil && !isPlainAWS(s.base.Hostname()) {
		r.scheme, r.host = s.base.Scheme, s.base.Host
		return r
	}
	scope := strings.Split(params.Get("X-Amz-Credential"), "/") // KEY/DATE/REGION/s3/aws4_request
	if len(scope) < 5 || !regionName.MatchString(scope[len(scope)-3]) {
		return r
	}
	r.scheme = "https"
	r.host = awsHost(scope[len(scope)-3])
	return r
}
