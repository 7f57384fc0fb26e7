package origin

import (
	"fmt"
	"net/http"
	"strconv"
)

// A Violation is a protocol violation by a broken store or proxy.
type Violation string

// Violations. All but ViolationNoMatch affect only requests for a range.
const (
	ViolationShort    Violation = "short"     // a truncated body with a matching Content-Length
	ViolationLong     Violation = "long"      // more bytes than requested
	ViolationRange    Violation = "range"     // another range of the object
	ViolationWhole    Violation = "whole"     // 200 and the whole object
	ViolationNoMatch  Violation = "nomatch"   // ignores If-Match
	ViolationBadRange Violation = "bad range" // a Content-Range that does not match the request
)

// excessBytes is the number of zeros that ViolationLong appends.
const excessBytes = 1000

// wrap returns a handler that commits v by changing the requests to next or its responses.
func (v Violation) wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r = r.Clone(r.Context())
		switch v {
		case ViolationNoMatch:
			r.Header.Del("If-Match")
		case ViolationWhole:
			r.Header.Del("Range")
		case ViolationRange:
			shiftRange(r.Header)
		case ViolationShort, ViolationLong, ViolationBadRange:
			altered := &violatingWriter{ResponseWriter: w, violation: v}
			defer altered.pad()
			w = altered
		}
		next.ServeHTTP(w, r)
	})
}

// shiftRange moves a requested range by one byte, backward if possible so that it stays in the object.
func shiftRange(h http.Header) {
	first, last, ok := parseRange(h.Get("Range"))
	if !ok {
		return
	}
	shift := int64(-1)
	if first == 0 {
		shift = 1
	}
	h.Set("Range", fmt.Sprintf("bytes=%d-%d", first+shift, last+shift))
}

// violatingWriter changes the length or the declared position of a partial response.
type violatingWriter struct {
	http.ResponseWriter
	violation Violation
	partial   bool  // the response has a Content-Range
	left      int64 // declared body bytes not yet sent, if partial
}

func (w *violatingWriter) WriteHeader(status int) {
	h := w.Header()
	var first, last, size int64
	_, err := fmt.Sscanf(h.Get("Content-Range"), "bytes %d-%d/%d", &first, &last, &size)
	if err == nil && status == http.StatusPartialContent {
		n := last - first + 1
		switch w.violation {
		case ViolationShort:
			n = max(1, n/2)
		case ViolationLong:
			n += excessBytes
		case ViolationBadRange:
			first++
		}
		h.Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", first, first+n-1, size))
		h.Set("Content-Length", strconv.FormatInt(n, 10))
		w.partial = true
		w.left = n
	}
	w.ResponseWriter.WriteHeader(status)
}

// Write discards the bytes beyond the declared length.
func (w *violatingWriter) Write(p []byte) (int, error) {
	if !w.partial {
		return w.ResponseWriter.Write(p)
	}
	n, err := w.ResponseWriter.Write(p[:min(int64(len(p)), w.left)])
	w.left -= int64(n)
	if err != nil {
		return n, err
	}
	return len(p), nil
}

// pad appends the excess of a long response once the store has sent the whole range.
func (w *violatingWriter) pad() {
	if w.violation == ViolationLong && w.left == excessBytes {
		_, _ = w.Write(make([]byte, excessBytes)) // fails only if the client has gone
	}
}
