package s3

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

func newTransport(cfg Config) (*http.Transport, error) {
	c := httpio.Config{CAFile: cfg.CAFile, Proxy: cfg.Proxy, StallTimeout: cfg.StallTimeout}
	if cfg.RefuseLocal {
		c.Control = refuseLocal
	}
	return httpio.NewTransport(c)
}

// maxErrorBytes bounds the body of an error response.
const maxErrorBytes = 64 << 10

// An exchange is the outcome of one HTTP request.
type exchange struct {
	status    int // 0 without a response
	header    http.Header
	body      io.ReadCloser // of a 2xx response
	errorBody []byte        // of any other response
	err       error         // why there is no response
}

// failed reports whether x lacks a 2xx response.
func (x *exchange) failed() bool { return x.err != nil || x.status < 200 || x.status > 299 }

// discard closes the response body.
func (x *exchange) discard() {
	if x.body != nil {
		_ = x.body.Close() // read-only
	}
}

type exchangeKey struct{}

// withExchange returns a context that makes the recorder fill in x.
func withExchange(ctx context.Context, x *exchange) context.Context {
	return context.WithValue(ctx, exchangeKey{}, x)
}

// A recorder is a transport that saves each response in the request's exchange. It also enforces
// the stall timeout and drops cookies, which minio-go would otherwise send back.
type recorder struct {
	base *http.Transport
}

func (t *recorder) RoundTrip(req *http.Request) (*http.Response, error) {
	x, _ := req.Context().Value(exchangeKey{}).(*exchange)
	if x == nil {
		x = new(exchange)
	}
	if objstore.IsHedge(req.Context()) {
		// The user agent appears in access logs and is not signed.
		req = req.Clone(req.Context())
		req.Header.Set("User-Agent", req.UserAgent()+" (hedge)")
	}
	res, err := httpio.RoundTrip(t.base, req)
	if err != nil {
		x.err = err
		return nil, err
	}
	res.Header.Del("Set-Cookie")
	body := res.Body
	x.status, x.header = res.StatusCode, res.Header
	if !x.failed() {
		x.body = body
		return res, nil
	}
	errorBody, err := io.ReadAll(io.LimitReader(body, maxErrorBytes))
	_ = body.Close() // a partial error body is still useful
	if err != nil && len(errorBody) == 0 {
		x.err = fmt.Errorf("status %d: %w", res.StatusCode, err)
		return nil, x.err
	}
	x.errorBody = errorBody
	res.Body = io.NopCloser(bytes.NewReader(errorBody))
	return res, nil
}
