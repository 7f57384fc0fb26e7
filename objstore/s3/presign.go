package s3

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/signer"

	"github.com/shardwell/shardwell/objstore"
)

// maxPresignTTL is the longest validity that Signature Version 4 allows.
const maxPresignTTL = 7 * 24 * time.Hour

// Presign implements [objstore.Presigner].
func (s *Store) Presign(ctx context.Context, key, etag string, ttl time.Duration) (string, error) {
	q, err := getQuery(key, withoutNullID(etag), 0, 1)
	if err != nil {
		return "", s.fail(objstore.OpGet, key, err)
	}
	header := make(http.Header)
	if match := q.header["If-Match"]; match != "" && !s.skipIfMatch.Load() {
		header.Set("If-Match", match)
	}
	return s.presign(ctx, http.MethodGet, key, q.params, header, ttl)
}

// PresignHead implements [objstore.Presigner].
func (s *Store) PresignHead(ctx context.Context, key string, ttl time.Duration) (string, error) {
	return s.presign(ctx, http.MethodHead, key, nil, make(http.Header), ttl)
}

// PresignList implements [objstore.Presigner].
func (s *Store) PresignList(ctx context.Context, req objstore.ListRequest, ttl time.Duration) (string, error) {
	v1, err := s.useListV1(req)
	if err != nil {
		return "", fmt.Errorf("presign a listing of s3://%s/%s: %w", s.cfg.Bucket, req.Prefix, err)
	}
	return s.presign(ctx, http.MethodGet, "", listQuery(req, v1).params, make(http.Header), ttl)
}

// presign signs one request. An empty key addresses the bucket.
func (s *Store) presign(ctx context.Context, method, key string, params url.Values, header http.Header, ttl time.Duration) (string, error) {
	wrap := func(err error) error { return fmt.Errorf("presign s3://%s/%s: %w", s.cfg.Bucket, key, err) }
	if params == nil {
		if err := checkKey(key); err != nil {
			return "", wrap(err)
		}
	}
	if ttl < time.Second || ttl > maxPresignTTL {
		return "", wrap(invalid("expiry must be between 1 s and %v, got %v", maxPresignTTL, ttl))
	}
	id, err := s.creds.get(ctx)
	if err != nil {
		return "", wrap(err)
	}
	if !id.HasKeys() {
		return "", wrap(fmt.Errorf("%w: the store is anonymous", objstore.ErrCredentials))
	}
	if s.cfg.RequesterPays {
		header.Set(payerHeader, "requester")
	}
	r := s.route.Load()
	req := &http.Request{Method: method, Header: header, URL: r.url(s.cfg.Bucket, key, params)}
	req.Host = req.URL.Host
	req = signer.PreSignV4(*req, id.AccessKeyID, id.SecretAccessKey, id.SessionToken, r.region, int64(ttl/time.Second))
	req.URL.RawQuery = strings.ReplaceAll(req.URL.RawQuery, "+", "%20") // match the signed form
	return req.URL.String(), nil
}
