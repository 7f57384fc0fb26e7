package s3test

import (
	"io"
	"net/http"
	"sync/atomic"
)

// Counter is an HTTP handler that counts S3 requests and body bytes.
type Counter struct {
	Gets  atomic.Int64 // object GETs
	Heads atomic.Int64 // object HEADs
	Lists atomic.Int64 // bucket GETs
	Other atomic.Int64
	Bytes atomic.Int64 // in successful object GETs
	// Refused counts responses with a status of 400 or above.
	Refused atomic.Int64

	next http.Handler
}

// NewCounter wraps a server that uses path-style addressing.
func NewCounter(next http.Handler) *Counter {
	return &Counter{next: next}
}

// Reset zeroes all counts.
func (c *Counter) Reset() {
	for _, n := range []*atomic.Int64{&c.Gets, &c.Heads, &c.Lists, &c.Other, &c.Bytes, &c.Refused} {
		n.Store(0)
	}
}

func (c *Counter) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	cw := &countWriter{ResponseWriter: w}
	object := isObject(r.URL.Path)
	switch {
	case r.Method == http.MethodGet && object:
		c.Gets.Add(1)
		cw.bytes = &c.Bytes
	case r.Method == http.MethodHead && object:
		c.Heads.Add(1)
	case r.Method == http.MethodGet:
		c.Lists.Add(1)
	default:
		c.Other.Add(1)
	}
	c.next.ServeHTTP(cw, r)
	if cw.status >= 400 {
		c.Refused.Add(1)
	}
}

// isObject reports whether path has the form /BUCKET/KEY.
func isObject(path string) bool {
	for i := 1; i < len(path); i++ {
		if path[i] == '/' {
			return i+1 < len(path)
		}
	}
	return false
}

// countWriter counts the bytes of successful responses. It forwards ReadFrom to preserve sendfile.
type countWriter struct {
	http.ResponseWriter
	status int
	bytes  *atomic.Int64
}

func (w *countWriter) WriteHeader(status int) {
	if w.status == 0 {
		w.status = status
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *countWriter) count(n int64) {
	if w.status == 0 {
		w.status = http.StatusOK
	}
	if w.bytes != nil && w.status < 300 {
		w.bytes.Add(n)
	}
}

// Write counts p before sending it, so that the count includes everything a client has received.
func (w *countWriter) Write(p []byte) (int, error) {
	w.count(int64(len(p)))
	n, err := w.ResponseWriter.Write(p)
	w.count(int64(n - len(p)))
	return n, err
}

// ReadFrom passes the last byte to Write, so that the count is complete before the client has the whole body.
func (w *countWriter) ReadFrom(r io.Reader) (int64, error) {
	rf, ok := w.ResponseWriter.(io.ReaderFrom)
	body, isLimited := r.(*io.LimitedReader)
	if !ok || !isLimited || body.N <= 1 {
		return io.Copy(struct{ io.Writer }{w}, r)
	}
	body.N--
	n, err := rf.ReadFrom(body)
	body.N++
	w.count(n)
	if err != nil {
		return n, err
	}
	last, err := io.Copy(struct{ io.Writer }{w}, body)
	return n + last, err
}

// Unwrap supports [http.ResponseController].
func (w *countWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
