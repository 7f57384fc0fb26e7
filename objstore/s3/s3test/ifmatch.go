package s3test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
)

// ifMatch adds If-Match support to next. It checks the ETag of the response itself, so it cannot
// race with an overwrite.
func ifMatch(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		want := r.Header.Get("If-Match")
		if want == "" || want == "*" || (r.Method != http.MethodGet && r.Method != http.MethodHead) {
			next.ServeHTTP(w, r)
			return
		}
		checked := &ifMatchWriter{ResponseWriter: w, want: strings.Trim(want, `"`)}
		next.ServeHTTP(checked, r)
		checked.WriteHeader(http.StatusOK) // checks a response without a body, such as that to HEAD
	})
}

// ifMatchWriter replaces a response that has the wrong ETag with status 412.
type ifMatchWriter struct {
	http.ResponseWriter
	want    string
	begun   bool
	refused bool
}

func (w *ifMatchWriter) WriteHeader(status int) {
	if w.begun {
		return
	}
	w.begun = true
	h := w.Header()
	if status >= 300 || strings.Trim(h.Get("ETag"), `"`) == w.want {
		w.ResponseWriter.WriteHeader(status)
		return
	}
	w.refused = true
	h.Del("Content-Range")
	h.Del("Content-Length")
	h.Set("Content-Type", "application/xml")
	w.ResponseWriter.WriteHeader(http.StatusPreconditionFailed)
	fmt.Fprint(w.ResponseWriter, `<?xml version="1.0" encoding="UTF-8"?>`+
		`<Error><Code>PreconditionFailed</Code>`+
		`<Message>At least one of the pre-conditions you specified did not hold</Message>`+
		`<Condition>If-Match</Condition></Error>`)
}

func (w *ifMatchWriter) Write(p []byte) (int, error) {
	if !w.begun {
		w.WriteHeader(http.StatusOK)
	}
	if w.refused {
		return len(p), nil
	}
	return w.ResponseWriter.Write(p)
}

func (w *ifMatchWriter) ReadFrom(r io.Reader) (int64, error) {
	if !w.begun {
		w.WriteHeader(http.StatusOK)
	}
	if w.refused {
		return 0, nil
	}
	return io.Copy(w.ResponseWriter, r)
}

func (w *ifMatchWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
