// Package s3test is an S3 server for the demo and tests, built on gofakes3.
//
// It supports If-Match, paginates like S3, uses sendfile and counts requests. It does not check
// signatures, and its objects do not survive a restart.
package s3test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"
)

// Config configures a [Server].
type Config struct {
	Dir     string   // for object files; must not be shared, and is not cleaned up
	Addr    string   // listen address; "" means 127.0.0.1:0
	Buckets []string // created at start
	// Wrap, if not nil, wraps the handler, for example to simulate a network.
	Wrap func(http.Handler) http.Handler
}

// A Server serves a [Store] on a TCP port.
type Server struct {
	*Store
	Counter *Counter
	lis     net.Listener
	http    *http.Server
}

// New opens the listener. The caller must call [Server.Run]. It fails if [NewStore] does, or if the
// address cannot be bound.
func New(cfg Config) (*Server, error) {
	store, err := NewStore(cfg.Dir, cfg.Buckets...)
	if err != nil {
		return nil, err
	}
	addr := cfg.Addr
	if addr == "" {
		addr = "127.0.0.1:0"
	}
	lis, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("s3 server: %w", err)
	}
	s := &Server{Store: store, lis: lis}
	s.Counter = NewCounter(store)
	s.http = &http.Server{Handler: s.Counter, ReadHeaderTimeout: 10 * time.Second}
	if cfg.Wrap != nil {
		s.http.Handler = cfg.Wrap(s.http.Handler)
	}
	return s, nil
}

// URL returns the endpoint, such as "http://127.0.0.1:34567".
func (s *Server) URL() string { return "http://" + s.lis.Addr().String() }

// Run serves until ctx is done, then closes all connections and returns nil. If the listener fails
// first, it returns that error.
func (s *Server) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() {
		_ = s.http.Close() // Serve reports listener errors
	})
	defer stop()
	err := s.http.Serve(s.lis)
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return fmt.Errorf("s3 server: %w", err)
}
