package origin

import (
	"io"
	"net/http"
	"strconv"
)

// A lastByteWriter writes the last byte of a body separately. net/http buffers so small a write until the handler
// returns, so a [Counter] has recorded a request before its client can finish.
type lastByteWriter struct {
	http.ResponseWriter
	sent int64
}

// mayEnd reports whether the next n bytes can be the last of the body.
func (w *lastByteWriter) mayEnd(n int64) bool {
	length, _ := strconv.ParseInt(w.Header().Get("Content-Length"), 10, 64) // 0 if it is unknown
	return n > 0 && w.sent+n >= length
}

func (w *lastByteWriter) Write(p []byte) (int, error) {
	if !w.mayEnd(int64(len(p))) {
		return w.write(p)
	}
	n, err := w.write(p[:len(p)-1])
	if err != nil {
		return n, err
	}
	last, err := w.write(p[n:])
	return n + last, err
}

func (w *lastByteWriter) write(p []byte) (int, error) {
	n, err := w.ResponseWriter.Write(p)
	w.sent += int64(n)
	return n, err
}

// ReadFrom lets the kernel splice all but the last byte.
func (w *lastByteWriter) ReadFrom(r io.Reader) (int64, error) {
	body, ok := r.(*io.LimitedReader)
	if !ok {
		return io.Copy(struct{ io.Writer }{w}, r)
	}
	spliced := body.N
	if w.mayEnd(body.N) {
		spliced--
	}
	n, err := io.Copy(w.ResponseWriter, io.LimitReader(body.R, spliced))
	w.sent += n
	body.N -= n
	if err != nil {
		return n, err
	}
	last, err := io.Copy(struct{ io.Writer }{w}, body)
	return n + last, err
}

// Unwrap supports http.ResponseController.
func (w *lastByteWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
