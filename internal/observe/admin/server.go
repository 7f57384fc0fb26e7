// Package admin reports the state of a node to operators: Prometheus metrics, health checks, the
// status document and the report that members ask each other for. It only reads the components in [Sources].
package admin

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/pprof"
	"net/netip"
	"net/url"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/peer/connlimit"
)

// MaxConcurrentScrapes limits the CPU time that unauthenticated clients can consume.
const MaxConcurrentScrapes = 4

// maxConnections bounds the memory and descriptors that unauthenticated clients can hold.
const maxConnections = 256

// Health holds the node state from which the readiness check is answered.
type Health struct {
	Ready    bool // the node accepts mount requests
	Resuming int  // inherited mounts that are not served yet
	Seeds    *report.Seeds
}

// Handler returns a handler for these endpoints:
//
//	GET /metrics   Prometheus metrics
//	GET /healthz   liveness: always 200
//	GET /readyz    readiness: 503 until the node has tried its seeds and resumed its mounts
//
// A scrape without credentials is served from the public collector. A scrape with password as its bearer token is
// served from the named collector, whose metrics include the names of tenants. Any other scrape gets status 401. An
// empty password matches no token.
func Handler(public, named prometheus.Collector, password string, health func() Health) http.Handler {
	servePublic := metricsHandler(public)
	serveNamed := metricsHandler(named)
	mux := http.NewServeMux()
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, r *http.Request) {
		switch given := r.Header.Get("Authorization"); {
		case given == "":
			servePublic.ServeHTTP(w, r)
		case password != "" && subtle.ConstantTimeCompare([]byte(given), []byte("Bearer "+password)) == 1:
			serveNamed.ServeHTTP(w, r)
		default:
			w.Header().Set("WWW-Authenticate", "Bearer")
			http.Error(w, "the bearer token must be the content of --console-password-file", http.StatusUnauthorized)
		}
	})
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		switch h := health(); {
		case h.Resuming > 0:
			http.Error(w, fmt.Sprintf("resuming %d mounts", h.Resuming), http.StatusServiceUnavailable)
		case !h.Ready:
			http.Error(w, "starting", http.StatusServiceUnavailable)
		case h.Seeds.Alone(): // still ready, because the first node of a cluster reaches no seed
			fmt.Fprintf(w, "ready, alone: joined none of %d seeds (unreachable, or a different secret)\n",
				h.Seeds.Configured)
		default:
			fmt.Fprintln(w, "ready")
		}
	})
	return mux
}

func metricsHandler(metrics prometheus.Collector) http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(metrics, collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{MaxRequestsInFlight: MaxConcurrentScrapes})
}

// PprofHandler returns a handler that serves Go runtime profiles under /debug/pprof/. It omits the
// command line, which may contain a proxy password. It refuses requests that fail [IsLoopbackHost].
func PprofHandler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /debug/pprof/", pprof.Index)
	mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	mux.Handle("GET /debug/pprof/mutex", sampled("mutex", mutexSampleEvents, func(events int) {
		runtime.SetMutexProfileFraction(events)
	}))
	mux.Handle("GET /debug/pprof/block", sampled("block", int(blockSampleTime), runtime.SetBlockProfileRate))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !IsLoopbackHost(r.Host) {
			http.Error(w, "use localhost", http.StatusForbidden)
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// Contention profiles take one sample per this many events or this much waiting. Recording every wait
// would itself be a point of contention on a large machine.
const (
	mutexSampleEvents = 4
	blockSampleTime   = 100 * time.Microsecond
)

// sampled serves a profile that the runtime records only on request. It sets the rate for the duration
// of each request, so requests take turns.
func sampled(name string, rate int, setRate func(int)) http.Handler {
	var mu sync.Mutex
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("seconds") == "" {
			http.Error(w, "this profile needs a duration, such as ?seconds=30", http.StatusBadRequest)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		setRate(rate)
		defer setRate(0)
		pprof.Handler(name).ServeHTTP(w, r)
	})
}

// IsLoopbackHost reports whether the Host header of a request names this machine. Checking it keeps
// a web page from reaching a loopback port by rebinding its own DNS name.
func IsLoopbackHost(hostPort string) bool {
	host := (&url.URL{Host: hostPort}).Hostname()
	ip, _ := netip.ParseAddr(host)
	return ip.IsLoopback() || host == "localhost"
}

// Serve serves h on l until ctx is done, and then closes l and returns nil. If l fails first, it
// returns that error.
func Serve(ctx context.Context, l net.Listener, h http.Handler) error {
	server := &http.Server{
		Handler:           h,
		ReadHeaderTimeout: 5 * time.Second,
		WriteTimeout:      30 * time.Second, // pprof extends this by the profile's duration
		IdleTimeout:       time.Minute,
		MaxHeaderBytes:    16 << 10,
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(connlimit.Listener(l, maxConnections)); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
