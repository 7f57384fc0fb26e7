package main

import (
	"context"
	"fmt"
	"net"
	"net/http"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"
	"sigs.k8s.io/controller-runtime/pkg/metrics"

	"github.com/shardwell/shardwell/internal/observe/admin"
)

// noAddress disables a listener.
const noAddress = "0"

// serveHTTP serves the health checks and metrics until ctx is done. It replaces the manager's
// servers, which would let any Pod exhaust the controller's memory with open connections.
func serveHTTP(ctx context.Context, healthBind, metricsBind string) error {
	health := http.NewServeMux()
	scrapes := http.NewServeMux()
	for _, pattern := range []string{"GET /healthz", "GET /readyz"} {
		health.HandleFunc(pattern, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	}
	scrapes.Handle("GET /metrics",
		promhttp.HandlerFor(metrics.Registry, promhttp.HandlerOpts{MaxRequestsInFlight: admin.MaxConcurrentScrapes}))
	group, ctx := errgroup.WithContext(ctx)
	serve := func(flag, address string, h http.Handler) error {
		if address == noAddress {
			return nil
		}
		l, err := net.Listen("tcp", address)
		if err != nil {
			return fmt.Errorf("%s: %w", flag, err)
		}
		return admin.Serve(ctx, l, h)
	}
	group.Go(func() error { return serve("--health-bind", healthBind, health) })
	group.Go(func() error { return serve("--metrics-bind", metricsBind, scrapes) })
	return group.Wait()
}
