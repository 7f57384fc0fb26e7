package origin

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// The AWS SDKs send this header with large uploads.
func TestForwardWithExpectContinue(t *testing.T) {
	store := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		data, _ := io.ReadAll(r.Body)
		w.Header().Set("ETag", string(data))
	}))
	defer store.Close()
	f := newForward(func(context.Context) (net.Conn, error) { return net.Dial("tcp", store.Listener.Addr().String()) })
	defer f.close()
	req, resp := httptest.NewRequest(http.MethodPut, "/bucket/key", strings.NewReader("data")), httptest.NewRecorder()
	req.Header.Set("Content-Length", "4")
	req.Header.Set("Expect", "100-continue")
	f.ServeHTTP(resp, req)
	if resp.Code != http.StatusOK || resp.Header().Get("ETag") != "data" {
		t.Errorf("status %d with headers %v, want the store's final response", resp.Code, resp.Header())
	}
}
