package direct

import (
	"net/http"
	"sync/atomic"
	"testing"
)

// An edited file gets the KMS key of the version that it replaces, and a new one does not.
func TestEditKeepsKey(t *testing.T) {
	const algorithm, keyID = "X-Amz-Server-Side-Encryption", "X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"
	for _, size := range []int{1, partBytes + 1} {
		f := newFixture(t)
		var requested atomic.Value
		plain := f.amazon
		f.amazon = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodHead {
				w.Header().Set(algorithm, "aws:kms")
				w.Header().Set(keyID, "own")
			}
			if (r.Method == http.MethodPut && r.URL.RawQuery == "") || r.URL.Query().Has("uploads") {
				requested.Store(r.Header.Get(keyID))
			}
			plain.ServeHTTP(w, r)
		})
		previous := ""
		for _, want := range []string{"", "own", ""} {
			file, err := f.Create()
			f.ok(err)
			file.Saved.KeepsKey = want != ""
			f.ok(file.Write(t.Context(), make([]byte, size), 0))
			info, err := f.Store(t.Context(), file, "edited", previous)
			file.Close()
			f.ok(err)
			previous = info.ETag
			if got := requested.Load(); got != want {
				t.Errorf("a store of %d bytes has asked for the key %q, want %q", size, got, want)
			}
		}
	}
}
