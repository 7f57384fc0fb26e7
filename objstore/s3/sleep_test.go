package s3

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// Only objstore.Retry may wait after a failure, not minio-go.
func TestFailureReturnsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		anonymous := Credentials{Source: SourceAnonymous}
		s, err := New(Config{Endpoint: "http://s3.example.com", Bucket: "data", Proxy: "none", Credentials: anonymous})
		if err != nil {
			t.Fatal(err)
		}
		s.transport.DialContext = func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }
		start := time.Now()
		_, err = s.Head(t.Context(), "key")
		if err == nil || time.Since(start) != 0 {
			t.Errorf("Head = %v after %v, want an error at once", err, time.Since(start))
		}
	})
}
