package s3

import (
	"cmp"
	"context"
	"io"
	"net/http"
	"net/url"
	"strings"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"github.com/minio/minio-go/v7/pkg/signer"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// A query is a request without its route and signature.
type query struct {
	op     objstore.Op
	method string
	key    string // "" addresses the bucket
	params url.Values
	header map[string]string

	body       *io.SectionReader // may be nil
	bodySHA256 string            // hexadecimal
}

// payerHeader accepts requester-pays charges.
const payerHeader = "X-Amz-Request-Payer"

// maxRounds allows the first attempt and one correction each for region, addressing and
// credentials.
const maxRounds = 4

// do sends q. It sends it again only if the response shows how to correct the request.
func (s *Store) do(ctx context.Context, q query) *exchange {
	if s.cfg.RequesterPays {
		header := map[string]string{payerHeader: "requester"}
		for k, v := range q.header {
			header[k] = v
		}
		q.header = header
	}
	for round := 1; ; round++ {
		r := s.route.Load()
		used, err := s.creds.get(ctx)
		if err != nil {
			return &exchange{err: err}
		}
		x := s.send(ctx, r, q, used)
		if !x.failed() || round == maxRounds || ctx.Err() != nil || !s.adapt(ctx, r, x, used) {
			return x
		}
	}
}

// send makes one attempt.
func (s *Store) send(ctx context.Context, r *route, q query, id aws.Credentials) *exchange {
	isRead := q.method == http.MethodGet || q.method == http.MethodHead
	if !isRead || r.core == nil || q.key == "" || s3utils.CheckValidObjectName(q.key) != nil {
		return s.direct(ctx, r, q, id)
	}
	x := new(exchange)
	opts := minio.GetObjectOptions{VersionID: q.params.Get("versionId")}
	for k, v := range q.header {
		opts.Set(k, v)
	}
	var err error
	if q.method == http.MethodHead {
		_, err = r.core.StatObject(withExchange(ctx, x), s.cfg.Bucket, q.key, opts)
	} else {
		_, _, _, err = r.core.GetObject(withExchange(ctx, x), s.cfg.Bucket, q.key, opts)
	}
	switch {
	case err == nil || x.status > 299:
	case x.status != 0 && x.err == nil:
		// minio-go rejected a header of a successful response, such as an unusual date format.
		x.discard()
		return s.direct(ctx, r, q, id)
	case x.err == nil:
		x.err = err // minio-go sent no request
	}
	if x.err != nil {
		x.err = httpio.Transient(ctx, x.err)
	}
	return x
}

// direct makes one attempt that uses minio-go only for signing.
func (s *Store) direct(ctx context.Context, r *route, q query, id aws.Credentials) *exchange {
	x := new(exchange)
	req, err := http.NewRequestWithContext(withExchange(ctx, x), q.method, r.scheme+"://"+r.host, nil)
	if err != nil {
		return &exchange{err: invalid("%w", err)}
	}
	req.URL = r.url(s.cfg.Bucket, q.key, q.params)
	req.Host = req.URL.Host
	if q.body != nil && q.body.Size() > 0 {
		req.ContentLength = q.body.Size()
		req.Body = io.NopCloser(io.NewSectionReader(q.body, 0, req.ContentLength))
	}
	for k, v := range q.header {
		req.Header.Set(k, v)
	}
	req.Header.Set("User-Agent", httpio.UserAgent)
	if id.HasKeys() {
		req.Header.Set("X-Amz-Content-Sha256", cmp.Or(q.bodySHA256, emptySHA256))
		req = signer.SignV4(*req, id.AccessKeyID, id.SecretAccessKey, id.SessionToken, r.region)
	}
	res, err := s.http.Do(req)
	if err != nil {
		if x.err == nil {
			x.err = err
		}
		x.err = httpio.Transient(ctx, x.err)
		return x
	}
	if q.method == http.MethodHead {
		_ = res.Body.Close() // empty
	}
	return x
}

// emptySHA256 is the SHA-256 of an empty body.
const emptySHA256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"

// checkKey rejects keys that S3 cannot represent. minio-go would sign a different key for invalid
// UTF-8.
func checkKey(key string) error {
	switch {
	case key == "":
		return invalid("the key is empty")
	case len(key) > chunk.MaxKeyBytes:
		return invalid("the key has %d bytes, more than %d", len(key), chunk.MaxKeyBytes)
	case !utf8.ValidString(key):
		return invalid("the key is not UTF-8")
	case strings.Contains(key, `\`) && strings.Contains("/"+strings.ReplaceAll(key, `\`, "/")+"/", "/../"):
		// SeaweedFS resolves such a key as a path, so the file name ..\x would leave a mount's prefix.
		return invalid(`the key has both a backslash and the path element ".."`)
	}
	return nil
}

// adapt corrects the route or credentials after the failure x and reports whether to try again. r
// and used are those of the failed attempt.
func (s *Store) adapt(ctx context.Context, r *route, x *exchange, used aws.Credentials) bool {
	if x.err != nil {
		return false
	}
	if s.route.Load() != r {
		return true
	}
	response := parseError(x)
	switch {
	case response.wantsVirtual() && s.cfg.Addressing == AddressAuto && !r.virtual:
		return s.reroute(r, r.region, true)
	case response.region != "" && response.region != r.region && response.wantsRegion() && regionName.MatchString(response.region):
		return s.reroute(r, response.region, r.virtual)
	case response.class() == objstore.ErrCredentials:
		renewed, err := s.creds.renew(ctx, used)
		x.err = err
		return renewed
	}
	return false
}
