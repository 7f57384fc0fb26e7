package origin

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"time"
)

// maxIdle bounds the idle connections to the store.
const maxIdle = 256

// forward proxies requests unchanged, so signatures stay valid. It splices bodies to
// minimize its effect on benchmarks.
type forward struct {
	dial func(context.Context) (net.Conn, error)
	idle chan *upstream
}

type upstream struct {
	conn net.Conn
	r    *bufio.Reader
}

func newForward(dial func(context.Context) (net.Conn, error)) *forward {
	return &forward{dial: dial, idle: make(chan *upstream, maxIdle)}
}

// ServeHTTP implements http.Handler.
func (f *forward) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	up, resp, err := f.roundTrip(r)
	if err != nil {
		writeError(w, r, http.StatusBadGateway, "BadGateway")
		return
	}
	keep := false
	defer func() {
		if keep {
			f.put(up)
		} else {
			_ = up.conn.Close()
		}
	}()
	maps.Copy(w.Header(), resp.Header)
	w.Header().Del("Connection") // hop-by-hop
	if resp.ContentLength >= 0 {
		w.Header().Set("Content-Length", fmt.Sprint(resp.ContentLength))
	}
	w.WriteHeader(resp.StatusCode)
	// net/http needs the first bytes of the body for content sniffing before it uses ReadFrom, so
	// write the buffered bytes first.
	err = f.body(w, r, resp, up)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	keep = !resp.Close
}

func (f *forward) body(w http.ResponseWriter, r *http.Request, resp *http.Response, up *upstream) error {
	if r.Method == http.MethodHead || resp.ContentLength == 0 {
		return nil
	}
	if resp.ContentLength < 0 {
		_, err := io.Copy(w, resp.Body)
		return err
	}
	head := min(int64(up.r.Buffered()), resp.ContentLength)
	if _, err := io.CopyN(w, up.r, head); err != nil {
		return err
	}
	rest := resp.ContentLength - head
	if rest == 0 {
		return nil
	}
	n, err := io.Copy(w, &io.LimitedReader{R: up.conn, N: rest})
	if err == nil && n < rest {
		err = io.ErrUnexpectedEOF
	}
	return err
}

// roundTrip sends a request, retrying if an idle connection was closed.
func (f *forward) roundTrip(r *http.Request) (*upstream, *http.Response, error) {
	for {
		up, fresh, err := f.get(r.Context())
		if err != nil {
			return nil, nil, err
		}
		resp, err := up.roundTrip(r)
		if err == nil {
			return up, resp, nil
		}
		_ = up.conn.Close()
		if fresh || r.ContentLength > 0 { // a request body cannot be replayed
			return nil, nil, err
		}
	}
}

func (u *upstream) roundTrip(r *http.Request) (*http.Response, error) {
	if r.ContentLength < 0 {
		return nil, errors.New("origin: chunked request bodies are not supported")
	}
	w := bufio.NewWriter(u.conn)
	fmt.Fprintf(w, "%s %s HTTP/1.1\r\nHost: %s\r\n", r.Method, r.RequestURI, r.Host)
	if err := r.Header.Write(w); err != nil {
		return nil, err
	}
	fmt.Fprint(w, "\r\n")
	if _, err := io.Copy(w, r.Body); err != nil {
		return nil, err
	}
	if err := w.Flush(); err != nil {
		return nil, err
	}
	for { // net/http has already answered "Expect: 100-continue" for the client
		if resp, err := http.ReadResponse(u.r, r); err != nil || resp.StatusCode != http.StatusContinue {
			return resp, err
		}
	}
}

func (f *forward) get(ctx context.Context) (up *upstream, fresh bool, err error) {
	select {
	case up := <-f.idle:
		return up, false, nil
	default:
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	conn, err := f.dial(ctx)
	if err != nil {
		return nil, true, err
	}
	return &upstream{conn: conn, r: bufio.NewReaderSize(conn, 4096)}, true, nil
}

func (f *forward) put(up *upstream) {
	select {
	case f.idle <- up:
	default:
		_ = up.conn.Close()
	}
}

// close drops the idle connections.
func (f *forward) close() {
	for {
		select {
		case up := <-f.idle:
			_ = up.conn.Close()
		default:
			return
		}
	}
}
