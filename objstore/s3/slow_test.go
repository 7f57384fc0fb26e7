package s3_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
	"github.com/shardwell/shardwell/objstore/s3"
)

// A pipeNetwork is a listener and the dialer that connects to it in memory.
type pipeNetwork struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (n *pipeNetwork) DialContext(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case n.conns <- server:
		return client, nil
	case <-n.closed:
		return nil, net.ErrClosed
	}
}

func (n *pipeNetwork) Accept() (net.Conn, error) {
	select {
	case conn := <-n.conns:
		return conn, nil
	case <-n.closed:
		return nil, net.ErrClosed
	}
}

func (n *pipeNetwork) Close() error {
	n.once.Do(func() { close(n.closed) })
	return nil
}

func (*pipeNetwork) Addr() net.Addr { return &net.TCPAddr{} }

// failAtOnce is the delay of a request that gets a server error.
const failAtOnce time.Duration = -1

// newSlowWriter returns a writer whose server absorbs each request at once, as socket buffers do, and
// responds after delay. It must be called in a bubble.
func newSlowWriter(t *testing.T, timeout time.Duration, delay func() time.Duration) *s3.Writer {
	respond := func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		d := delay()
		if d == failAtOnce {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		if backoff.Sleep(r.Context(), d) != nil {
			return
		}
		w.Header().Set("ETag", `"v1"`)
		switch {
		case r.URL.Query().Has("prefix"):
			page(w, "")
		case r.Method == http.MethodPost:
			fmt.Fprint(w, "<Result><Bucket>data</Bucket><UploadId>1</UploadId><ETag>v1</ETag></Result>")
		case r.Method != http.MethodPut:
			object(w, r, "v1", []byte("data"))
		}
	}
	network := &pipeNetwork{conns: make(chan net.Conn), closed: make(chan struct{})}
	server := &http.Server{Handler: http.HandlerFunc(respond)}
	go func() { _ = server.Serve(network) }()
	t.Cleanup(func() { _ = server.Close() })
	cfg := s3.Config{Endpoint: "http://s3.example.com", Dialer: network, StallTimeout: httpio.DefaultStallTimeout}
	return newStore(t, cfg).Writer(retryFor(timeout))
}

func putZeros(ctx context.Context, w *s3.Writer, size int64) error {
	_, err := w.Put(ctx, "k", io.NewSectionReader(bytes.NewReader(make([]byte, size)), 0, size), "", objstore.Saved{})
	return err
}

// Every request of a writer succeeds if the server responds within the writer's timeout.
func TestWriterWaitsForSlowServer(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for _, op := range []struct {
		name string
		run  func(context.Context, *s3.Writer) error
	}{
		{"put", func(ctx context.Context, w *s3.Writer) error { return putZeros(ctx, w, 1) }},
		{"parts", func(ctx context.Context, w *s3.Writer) error { return putZeros(ctx, w, objstore.MinPartBytes+1) }},
		{"delete", func(ctx context.Context, w *s3.Writer) error { return w.Delete(ctx, "k", "", objstore.AnyObject) }},
		{"load", func(ctx context.Context, w *s3.Writer) error {
			_, _, err := w.Load(ctx, "k", "", 100)
			return err
		}},
		{"list", func(ctx context.Context, w *s3.Writer) error {
			_, _, err := w.ListTree(ctx, "d/")
			return err
		}},
	} {
		for _, timeout := range []time.Duration{time.Minute, time.Duration(15+rng.IntN(600)) * time.Second} {
			t.Run(fmt.Sprint(op.name, " ", timeout), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					w := newSlowWriter(t, timeout, func() time.Duration { return timeout - time.Second })
					if err := op.run(t.Context(), w); err != nil {
						t.Error(err)
					}
				})
			})
		}
	}
}

// A writer does not wait for its whole timeout on a dead connection, and gives up on a dead server.
func TestWriterAbandonsStuckRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stuck atomic.Int64 // requests that will get no response
		w := newSlowWriter(t, time.Minute, func() time.Duration {
			if stuck.Add(-1) >= 0 {
				return time.Hour
			}
			return 0
		})
		stuck.Store(1)
		start := time.Now()
		err := putZeros(t.Context(), w, 1)
		if took := time.Since(start); err != nil || took > httpio.DefaultStallTimeout+time.Second {
			t.Errorf("with one dead connection: %v after %v", err, took)
		}
		stuck.Store(100)
		start = time.Now()
		err = putZeros(t.Context(), w, 1)
		if took := time.Since(start); err == nil || took > 2*time.Minute {
			t.Errorf("with a dead server: %v after %v", err, took)
		}
	})
}

// Errors say nothing about the server's speed, so a dead connection after them is still replaced soon.
func TestErrorsDoNotLengthenTheStallTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		delays := []time.Duration{failAtOnce, failAtOnce, time.Hour, 0}
		var requests atomic.Int64
		w := newSlowWriter(t, time.Minute, func() time.Duration { return delays[min(3, requests.Add(1)-1)] })
		start := time.Now()
		err := putZeros(t.Context(), w, 1)
		if took := time.Since(start); err != nil || took > 2*httpio.DefaultStallTimeout {
			t.Errorf("%v after %v", err, took)
		}
	})
}
