package origin

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/s3"
)

// A headServer answers every request as a HEAD, after 50 ms.
type headServer struct{ connections atomic.Int64 }

func (s *headServer) DialContext(context.Context, string, string) (net.Conn, error) {
	s.connections.Add(1)
	client, server := net.Pipe()
	go func() {
		requests := bufio.NewReader(server)
		for {
			if _, err := http.ReadRequest(requests); err != nil {
				return
			}
			time.Sleep(50 * time.Millisecond)
			io.WriteString(server, "HTTP/1.1 200 OK\r\nETag: \"e\"\r\nContent-Length: 1\r\nLast-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n\r\n")
		}
	}()
	return client, nil
}

func TestIdleConnectionsFollowTheRequestLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const burst = objstore.DefaultMaxRequests + 100
		server := new(headServer)
		cfg := s3.Config{Endpoint: "http://own", Region: "us-east-1", Dialer: server, Credentials: s3.Credentials{Source: s3.SourceAnonymous}}
		p := newPool(t, Config{S3: cfg, MaxRequests: burst})
		store, err := p.s3Store(objstore.Bucket{Origin: "http://own", Name: "data"}, chunk.NodeIdentity)
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		for range 2 {
			var requests sync.WaitGroup
			for range burst {
				requests.Go(func() {
					if _, err := store.Head(t.Context(), "k"); err != nil {
						t.Error(err)
					}
				})
			}
			requests.Wait()
			synctest.Wait()
		}
		if got := server.connections.Load(); got != burst {
			t.Errorf("two bursts of %d requests opened %d connections", burst, got)
		}
	})
}
