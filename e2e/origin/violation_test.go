package origin_test

import (
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/origin"
)

func TestViolations(t *testing.T) {
	m := origin.NewMemory()
	etag := m.Put("k", []byte("0123456789"))
	for _, tc := range []struct {
		violation                   origin.Violation
		ifMatch, contentRange, body string
	}{
		{"", etag, "bytes 6-9/10", "6789"},
		{origin.ViolationShort, etag, "bytes 6-7/10", "67"},
		{origin.ViolationLong, etag, "bytes 6-1009/10", "6789" + strings.Repeat("\x00", 1000)},
		{origin.ViolationRange, etag, "bytes 5-8/10", "5678"},
		{origin.ViolationWhole, etag, "", "0123456789"},
		{origin.ViolationNoMatch, "other", "bytes 6-9/10", "6789"},
		{origin.ViolationBadRange, etag, "bytes 7-10/10", "6789"},
	} {
		c := &origin.Counter{Next: m}
		c.SetFault(func(origin.Request) *origin.Fault { return &origin.Fault{Violation: tc.violation} })
		r := httptest.NewRequest(http.MethodGet, "/any/k", nil)
		r.Header.Set("Range", "bytes=6-9")
		r.Header.Set("If-Match", tc.ifMatch)
		w := httptest.NewRecorder()
		c.ServeHTTP(w, r)
		h := w.Header()
		if h.Get("Content-Range") != tc.contentRange || h.Get("Content-Length") != strconv.Itoa(len(tc.body)) {
			t.Errorf("%q: header %v, want range %q and %d bytes", tc.violation, h, tc.contentRange, len(tc.body))
		}
		if w.Body.String() != tc.body {
			t.Errorf("%q: body %q, want %q", tc.violation, w.Body, tc.body)
		}
	}
}
