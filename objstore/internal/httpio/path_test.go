package httpio

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// A headStore sends each Head to url.
type headStore struct {
	objstore.Store
	transport *Transport
	url       string
}

func (s headStore) Head(ctx context.Context, _ string) (objstore.Info, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodHead, s.url, nil)
	if err != nil {
		return objstore.Info{}, err
	}
	res, err := RoundTrip(s.transport, req)
	if err != nil {
		return objstore.Info{}, err
	}
	return objstore.Info{}, res.Body.Close()
}

// A server that answers late is not distant. Behind a proxy, the two cannot be told apart.
func TestPathOmitsTheServersTime(t *testing.T) {
	const delay = 150 * time.Millisecond
	late := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { <-time.After(delay) })
	plain, encrypted := httptest.NewServer(late), httptest.NewTLSServer(late)
	defer plain.Close()
	defer encrypted.Close()
	for _, tt := range []struct{ url, proxy string }{
		{plain.URL, "none"}, {encrypted.URL, "none"}, {"http://bucket.example", plain.URL},
	} {
		transport, err := NewTransport(Config{Proxy: tt.proxy, StallTimeout: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		defer transport.CloseIdleConnections()
		transport.TLSClientConfig.RootCAs = encrypted.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs
		hedger := objstore.NewHedger(time.Minute)
		store := hedger.Wrap(headStore{transport: transport, url: tt.url}, objstore.Bucket{})
		if _, err := store.Head(t.Context(), "k"); err != nil {
			t.Fatal(err)
		}
		got := hedger.Path(objstore.Bucket{}).RoundTrip
		if got <= 0 || (got >= delay-serverTime) != (tt.proxy != "none") {
			t.Errorf("%+v: a round trip of %v", tt, got)
		}
	}
}
