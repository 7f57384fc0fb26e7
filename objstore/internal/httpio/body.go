package httpio

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/shardwell/shardwell/objstore"
)

// RoundTrip sends req and applies a stall timeout to the response header and to each read of the body. A timeout from
// [objstore.WithStallTimeout] overrides the transport's. The caller must close the body. Transport errors are returned
// unclassified, and an HTTP status is never an error. An invalid request header yields a permanent error.
func RoundTrip(t *Transport, req *http.Request) (*http.Response, error) {
	if err := checkHeader(req.Header); err != nil {
		if req.Body != nil {
			_ = req.Body.Close() // as the transport would
		}
		return nil, err
	}
	stall := cmp.Or(objstore.StallTimeout(req.Context()), t.stallTimeout)
	ctx, cancel := context.WithCancelCause(req.Context())
	var responded atomic.Bool
	timer := time.AfterFunc(stall, func() {
		if !responded.Load() {
			cancel(fmt.Errorf("timeout awaiting response headers (%v)", stall))
		}
	})
	timer.Stop() // sending a large body may take longer
	trace := &httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) { timer.Reset(stall) }}
	res, err := t.send(req.WithContext(httptrace.WithClientTrace(ctx, trace)))
	responded.Store(true)
	timer.Stop()
	if err != nil {
		cancel(nil)
		return nil, err
	}
	res.Body = &watchedBody{body: res.Body, stall: stall, ctx: req.Context(), cancel: cancel}
	return res, nil
}

// checkHeader refuses what net/http would refuse with an error that looks transient.
func checkHeader(header http.Header) error {
	for name, values := range header {
		if httpguts.ValidHeaderFieldName(name) && httpguts.ValidHeaderFieldValue(strings.Join(values, "")) {
			continue
		}
		class := objstore.ErrInvalid
		if name == "Authorization" || name == "X-Amz-Security-Token" {
			class = objstore.ErrCredentials
		}
		return objstore.NoVerdict(fmt.Errorf("%w: header %q has a line break or another invalid character",
			class, Clip(name)))
	}
	return nil
}

// send makes one request. If its server falls silent, send closes the idle connections, so that further
// requests do not wait on each dead one in turn.
func (t *Transport) send(req *http.Request) (*http.Response, error) {
	var conn net.Conn
	var sent time.Time
	stop := func() bool { return false }
	watch := func(info httptrace.GotConnInfo) { // with HTTP/1.1, it runs on this goroutine
		stop()
		address := fmt.Sprint(info.Conn.RemoteAddr())
		conn = info.Conn
		sent = time.Now()
		if req.ContentLength > 0 {
			return // an upload takes long without a response
		}
		t.servers.expect(address)
		stop = time.AfterFunc(silentAfter, func() {
			if t.servers.isSilent(address) {
				t.CloseIdleConnections()
			}
		}).Stop
	}
	transport := t.Transport
	if objstore.IsHedge(req.Context()) {
		transport = t.unpooled
	}
	ctx := httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{GotConn: watch})
	res, err := transport.RoundTrip(req.WithContext(ctx))
	stop()
	if err != nil || conn == nil {
		return res, err
	}
	t.servers.unanswered.Remove(fmt.Sprint(conn.RemoteAddr()))
	if req.ContentLength == 0 {
		t.observePath(req, conn, time.Since(sent))
	}
	return res, nil
}

// Exact returns a body that yields exactly n bytes of body or an error other than io.EOF.
func Exact(body io.ReadCloser, n int64) io.ReadCloser { return &exactBody{body: body, left: n} }

var errStalled = errors.New("response stalled")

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
	return n, Transient(b.ctx, err)
}

func (b *watchedBody) Close() error {
	if b.timer != nil {
		b.timer.Stop()
	}
	err := b.body.Close()
	b.cancel(nil)
	return err
}

var errLong = errors.New("the body is longer than the range")

// exactBody withholds its final bytes until it has seen the end of the underlying body.
type exactBody struct {
	body io.ReadCloser
	left int64
	err  error
}

func (b *exactBody) Read(p []byte) (int, error) {
	if b.err != nil {
		return 0, b.err
	}
	if len(p) == 0 {
		return 0, nil
	}
	if int64(len(p)) > b.left {
		p = p[:b.left]
	}
	n, err := b.body.Read(p)
	b.left -= int64(n)
	if b.left == 0 {
		if err == nil {
			err = expectEOF(b.body)
		}
		b.err = err // io.EOF on success
		if err != io.EOF {
			return 0, err
		}
		return n, nil
	}
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		b.err = fmt.Errorf("body ended %d bytes early: %w", b.left, err)
	}
	return n, b.err
}

// expectEOF returns io.EOF if body has no more data.
func expectEOF(body io.Reader) error {
	var one [1]byte
	for range 16 { // Read may return 0, nil
		n, err := body.Read(one[:])
		if n > 0 {
			return errLong
		}
		if err != nil {
			return err
		}
	}
	return io.ErrNoProgress
}

func (b *exactBody) Close() error { return b.body.Close() }
