package s3

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"time"
)

// newTransport returns a transport for one endpoint. It uses HTTP/1.1, because HTTP/2 would put all
// ranges on one TCP connection.
func newTransport(cfg Config) (*http.Transport, error) {
	tlsConfig := &tls.Config{MinVersion: tls.VersionTLS12}
	if cfg.CAFile != "" {
		pool, err := certPool(cfg.CAFile)
		if err != nil {
			return nil, err
		}
		tlsConfig.RootCAs = pool
	}
	proxy := http.ProxyFromEnvironment
	switch cfg.Proxy {
	case "":
	case "none":
		proxy = nil
	default:
		u, err := url.Parse(cfg.Proxy)
		if err != nil || u.Host == "" {
			return nil, invalid("proxy: must be a URL such as http://proxy.example.com:3128")
		}
		proxy = http.ProxyURL(u)
	}
	dialer := &net.Dialer{Timeout: dialTimeout, KeepAlive: 15 * time.Second}
	if cfg.RefuseLocal {
		dialer.Control = refuseLocal
	}
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	return &http.Transport{
		Proxy:                  proxy,
		DialContext:            dialer.DialContext,
		TLSClientConfig:        tlsConfig,
		TLSHandshakeTimeout:    dialTimeout,
		ResponseHeaderTimeout:  cfg.StallTimeout,
		ExpectContinueTimeout:  time.Second,
		IdleConnTimeout:        55 * time.Second, // most servers close after 60 s
		MaxIdleConns:           maxIdleConns,
		MaxIdleConnsPerHost:    maxIdleConns,
		ReadBufferSize:         128 << 10, // fewer system calls for large bodies
		MaxResponseHeaderBytes: 1 << 20,
		DisableCompression:     true, // ranges must refer to the stored bytes
		Protocols:              &protocols,
	}, nil
}

// certPool returns the system certificates plus those in file.
func certPool(file string) (*x509.CertPool, error) {
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, invalid("CA file: %w", err)
	}
	pool, err := x509.SystemCertPool()
	if err != nil {
		pool = x509.NewCertPool()
	}
	if !pool.AppendCertsFromPEM(pem) {
		return nil, invalid("CA file %q: holds no PEM certificate", file)
	}
	return pool, nil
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

var errStalled = errors.New("response stalled")

// A recorder is a transport that saves each response in the request's exchange. It also enforces
// the stall timeout and drops cookies, which minio-go would otherwise send back.
type recorder struct {
	base  *http.Transport
	stall time.Duration
}

func (t *recorder) RoundTrip(req *http.Request) (*http.Response, error) {
	x, _ := req.Context().Value(exchangeKey{}).(*exchange)
	if x == nil {
		x = new(exchange)
	}
	ctx, cancel := context.WithCancelCause(req.Context())
	res, err := t.base.RoundTrip(req.WithContext(ctx))
	if err != nil {
		cancel(nil)
		x.err = err
		return nil, err
	}
	res.Header.Del("Set-Cookie")
	body := &watchedBody{body: res.Body, stall: t.stall, ctx: req.Context(), cancel: cancel}
	x.status, x.header = res.StatusCode, res.Header
	if !x.failed() {
		x.body, res.Body = body, body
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

// watchedBody aborts a Read that blocks for longer than stall.
type watchedBody struct {
	body   io.ReadCloser
	stall  time.Duration
	ctx    context.Context // the caller's
	cancel context.CancelCauseFunc
	timer  *time.Timer
}

func (b *watchedBody) Read(p []byte) (int, error) {
	if b.timer == nil {
		b.timer = time.AfterFunc(b.stall, func() { b.cancel(errStalled) })
	} else {
		b.timer.Reset(b.stall)
	}
	n, err := b.body.Read(p)
	stalled := !b.timer.Stop()
	if err == nil || err == io.EOF {
		return n, err
	}
	if stalled && b.ctx.Err() == nil {
		return n, fmt.Errorf("%w (%v)", errStalled, b.stall)
	}
	return n, transient(b.ctx, err)
}

func (b *watchedBody) Close() error {
	if b.timer != nil {
		b.timer.Stop()
	}
	err := b.body.Close()
	b.cancel(nil)
	return err
}

// transient returns the error of ctx if it is done. Otherwise it hides context errors in err,
// because net/http reports its own timeouts that way and those should be retried.
func transient(ctx context.Context, err error) error {
	if cause := ctx.Err(); cause != nil {
		return cause
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return errors.New(err.Error())
	}
	return err
}
