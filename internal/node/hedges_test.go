package node

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

func isHedge(r *http.Request) bool { return strings.HasSuffix(r.UserAgent(), "(hedge)") }

// delayHedges gives a request that is late on a busy machine time to win against its hedge, so that tests can
// count requests exactly. TestCostOfHedges in e2e bounds the hedges without this delay.
func delayHedges(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isHedge(r) && backoff.Sleep(r.Context(), 2*time.Second) != nil {
			return
		}
		next.ServeHTTP(w, r)
	})
}

// serveCountingOnce keeps the counts of s exact if a body stalls. The node then cancels the response and asks for the
// rest in a hedge, which no delay can prevent. So the first response counts in full, and the hedge not at all.
func serveCountingOnce(s *s3test.Server, w http.ResponseWriter, r *http.Request) {
	if isHedge(r) {
		s.Store.ServeHTTP(w, r)
		return
	}
	_, _ = w.Write(sendHeader(s.Counter, w, r)) // the node may have canceled the request
}

// sendHeader runs next to its end, writes the header of its response to w, and returns the body.
func sendHeader(next http.Handler, w http.ResponseWriter, r *http.Request) []byte {
	response := httptest.NewRecorder()
	next.ServeHTTP(response, r)
	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
	return response.Body.Bytes()
}

func TestStalledBodyIsCountedOnce(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := map[string][]byte{"f": randomBytes(100<<10, 1)}
	o := newOrigin(t, files)
	proxy := proxyTo(t, o)
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Range") == "" || isHedge(r) {
			proxy.ServeHTTP(w, r)
			return
		}
		body := sendHeader(proxy, w, r)
		_, _ = w.Write(body[:len(body)/2])
		<-r.Context().Done()
	}))
	t.Cleanup(front.Close)
	n := start(t, testConfig(t, front.URL))
	if err := readAll(n.mountOn(t, "s3://data/"), files); err != nil {
		t.Fatal(err)
	}
	hedges := n.origins.Stats().Hedges.Load()
	if got, want := o.Counter.Bytes.Load(), sizeOf(files); got != want || hedges == 0 {
		t.Errorf("counted %d bytes with %d hedges, want %d with some", got, hedges, want)
	}
}
