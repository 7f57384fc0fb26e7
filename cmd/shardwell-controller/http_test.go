package main

import (
	"context"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

func TestHTTPServersAreBounded(t *testing.T) {
	var addresses [2]string
	for i := range addresses {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		addresses[i] = l.Addr().String()
		l.Close()
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- serveHTTP(ctx, addresses[0], addresses[1]) }()
	get := func(url string, headerBytes int) int {
		req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+url, nil)
		req.Header.Set("Padding", strings.Repeat("x", headerBytes))
		for range 1000 { // until the server listens
			if res, err := http.DefaultClient.Do(req); err == nil {
				res.Body.Close()
				return res.StatusCode
			}
			time.Sleep(10 * time.Millisecond)
		}
		return 0
	}
	for _, url := range []string{addresses[0] + "/healthz", addresses[0] + "/readyz", addresses[1] + "/metrics"} {
		if small, large := get(url, 1), get(url, 32<<10); small != http.StatusOK || large != http.StatusRequestHeaderFieldsTooLarge {
			t.Errorf("%s: status %d, and %d with a large header; want 200 and 431", url, small, large)
		}
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
