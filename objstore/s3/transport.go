package s3

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

func newTransport(cfg Config) (*httpio.Transport, error) {
	return httpio.NewTransport(httpio.Config{
		CAFile: cfg.CAFile, Proxy: cfg.Proxy, StallTimeout: cfg.StallTimeout, RefuseLocal: cfg.RefuseLocal,
		Dialer: cfg.Dialer, MaxIdleConns: cfg.MaxIdleConns,
	})
}

// maxErrorBytes bounds the body of an error response.
const maxErrorBytes = 64 << 10

// An exchange is the outcome of one HTTP request.
type exchange struct {
	status    int // 0 without a response
	header    http.Header
	bodyless  bool             // the response to a HEAD
	body      io.ReadCloser    // of a 2xx response
	object    minio.ObjectInfo // of a successful GET or HEAD of an object
	errorBody []byte           // of an error response
	err       error            // why there is no usable response
}

// failed reports whether x lacks a successful response.
func (x *exchange) failed() bool {
	return x.err != nil || x.status < 200 || x.status > 299 || x.errorBody != nil
}

// discard closes the response body.
func (x *exchange) discard() {
	if x.body != nil {
		_ = x.body.Close() // read-only
	}
}

// roundTrip sends req once and follows no redirect. The body of the exchange has a stall timeout.
func (s *Store) roundTrip(req *http.Request) *exchange {
	if suffix := objstore.UserAgentSuffix(req.Context()); suffix != "" {
		// The user agent appears in access logs and is not signed.
		req = req.Clone(req.Context())
		req.Header.Set("User-Agent", req.UserAgent()+suffix)
	}
	res, err := httpio.RoundTrip(s.transport, req)
	if err != nil {
		return &exchange{err: err}
	}
	if res.Header.Get("Server") == "MinIO" {
		s.isMinIO.Store(true)
	}
	x := &exchange{status: res.StatusCode, header: res.Header, bodyless: req.Method == http.MethodHead}
	if !x.failed() {
		x.body = res.Body
		return x
	}
	x.errorBody, err = io.ReadAll(io.LimitReader(res.Body, maxErrorBytes))
	_ = res.Body.Close() // a partial error body is still useful
	if err != nil && len(x.errorBody) == 0 {
		x.err = fmt.Errorf("status %d: %w", res.StatusCode, err)
	}
	return x
}

// send makes a request that minio-go cannot make: a listing or a presigned request. No error
// contains the URL.
func (s *Store) send(req *http.Request) *exchange {
	req.Header.Set("User-Agent", httpio.UserAgent)
	x := s.roundTrip(req)
	if x.err != nil {
		x.err = httpio.Transient(req.Context(), x.err)
	}
	return x
}

// newRequest returns a request without a body. Unlike [http.NewRequest], it does not parse u again.
func newRequest(ctx context.Context, method string, u *url.URL) *http.Request {
	req := &http.Request{Method: method, URL: u, Host: u.Host, Header: make(http.Header)}
	return req.WithContext(ctx)
}
