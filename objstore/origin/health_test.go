package origin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
)

var (
	testBucket = objstore.Bucket{Origin: "http://own", Name: "data"}
	errRefused = errors.New("connection refused")
)

// respond sends an S3 error or, without a code, the page of a proxy.
func respond(status int, code string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		body := "<html>error</html>"
		if code != "" {
			body = "<Error><Code>" + code + "</Code></Error>"
		}
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}
}

func TestProbe(t *testing.T) {
	for name, tt := range map[string]struct {
		handler  http.HandlerFunc
		answered bool
	}{
		"missing key":    {respond(404, "NoSuchKey"), true},
		"denied":         {respond(403, "AccessDenied"), true},
		"keys rejected":  {respond(403, "InvalidAccessKeyId"), true},
		"slow down":      {respond(503, "SlowDown"), true},
		"rate limited":   {respond(429, ""), true},
		"internal error": {respond(500, "InternalError"), false},
		"no backends":    {respond(503, ""), false},
		"bad gateway":    {respond(502, ""), false},
		"proxy's 403":    {respond(403, ""), false},
		"proxy's 404":    {respond(404, ""), false},
		"proxy's 407":    {respond(407, ""), false},
		"login page":     {http.RedirectHandler("http://login.example", http.StatusFound).ServeHTTP, false},
		"reset":          {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, false},
	} {
		t.Run(name, func(t *testing.T) {
			server := httptest.NewServer(tt.handler)
			defer server.Close()
			b := objstore.Bucket{Origin: server.URL, Name: "data"}
			own := newPool(t, Config{S3: s3.Config{Endpoint: server.URL}})
			other := newPool(t, Config{})
			register(t, other, "alice", server.URL)
			for scope, err := range map[string]error{
				"private": own.probe(t.Context(), b),
				"shared":  own.probe(t.Context(), b.Shared()),
				"tenant":  other.probe(t.Context(), b.Shared()),
			} {
				if isFailure(err) == tt.answered {
					t.Errorf("%s scope: %v; want answered = %v", scope, err, tt.answered)
				}
			}
		})
	}
}

func TestSharedScopeIsProbedWithoutCredentials(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" {
			t.Error("the probe is signed")
		}
		respond(403, "AccessDenied")(w, r)
	}))
	defer server.Close()
	p := newPool(t, Config{})
	register(t, p, "alice", server.URL)
	err := p.probe(t.Context(), objstore.Bucket{Origin: server.URL, Name: "data"}.Shared())
	if !errors.Is(err, objstore.ErrPermission) {
		t.Errorf("probe: %v, want ErrPermission", err)
	}
}

// replying returns a probe that ends with err after latency.
func replying(latency time.Duration, err error) probeFunc {
	return func(ctx context.Context, _ objstore.Bucket) error {
		if backoff.Sleep(ctx, latency) != nil {
			return ctx.Err()
		}
		return err
	}
}

// failingFor returns a probe that fails for a time and then succeeds.
func failingFor(d time.Duration) probeFunc {
	end := time.Now().Add(d)
	return func(context.Context, objstore.Bucket) error {
		if time.Now().Before(end) {
			return errRefused
		}
		return nil
	}
}

func newTestHealth(t *testing.T, timeout time.Duration, probe, witness probeFunc) *Health {
	cfg := Config{Timeout: timeout, Witness: witness, HasPeers: func() bool { return true }, Logger: slog.New(slog.DiscardHandler)}
	h := newHealth(cfg, probe)
	t.Cleanup(h.close)
	return h
}

// detect returns the time that a waiting caller needs to learn of an outage, or zero.
func detect(t *testing.T, h *Health) time.Duration {
	ctx, cancel := context.WithTimeout(t.Context(), 2*h.timers.timeout)
	defer cancel()
	start := time.Now()
	if !h.State(testBucket).AwaitOutage(ctx) {
		return 0
	}
	return time.Since(start)
}

// SEMANTICS O11: A node considers a bucket down only when its own test requests keep failing and other nodes get no
// answer either. A bucket that is only slow, throttles requests, or fails some of them is not considered down.
func TestDetection(t *testing.T) {
	const forever = 1000 * time.Hour
	for _, timeout := range []time.Duration{8 * time.Second, time.Minute, 10 * time.Minute} {
		type scenario struct {
			probe, witness probeFunc
			earliest       time.Duration // zero for no outage
		}
		scenarios := map[string]func() scenario{
			"slow":      func() scenario { return scenario{probe: replying(timeout*9/20, nil)} },
			"throttled": func() scenario { return scenario{probe: replying(0, &objstore.ThrottledError{})} },
			"blip":      func() scenario { return scenario{probe: failingFor(timeout / 13)} },
			"refused":   func() scenario { return scenario{replying(0, errRefused), nil, timeout / 12} },
			"silent":    func() scenario { return scenario{replying(forever, nil), nil, timeout / 2} },
			"no credentials": func() scenario {
				return scenario{replying(0, objstore.NoVerdict(objstore.ErrCredentials)), nil, timeout / 12}
			},
			"peers are answered": func() scenario { return scenario{replying(0, errRefused), replying(timeout/4, nil), 0} },
			"peers fail too": func() scenario {
				return scenario{replying(0, errRefused), replying(0, errRefused), timeout / 12}
			},
			"peers are silent": func() scenario { return scenario{replying(0, errRefused), replying(forever, nil), timeout / 2} },
		}
		for name, create := range scenarios {
			synctest.Test(t, func(t *testing.T) {
				s := create()
				h := newTestHealth(t, timeout, s.probe, s.witness)
				took := detect(t, h)
				if took < s.earliest || (s.earliest == 0 && took != 0) || took > s.earliest+timeout/12 {
					t.Errorf("%s, timeout %v: outage after %v, want %v", name, timeout, took, s.earliest)
				}
				wantUnreachable := name == "peers are answered" || (s.earliest > 0 && name != "no credentials")
				if h.Unreachable(testBucket) != wantUnreachable {
					t.Errorf("%s, timeout %v: Unreachable = %v", name, timeout, !wantUnreachable)
				}
				if h.Unreachable(objstore.Bucket{Origin: testBucket.Origin, Name: "other"}) {
					t.Errorf("%s: another bucket is unreachable", name)
				}
			})
		}
	}
}

func TestSilenceLimitGrowsWithLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHealth(t, time.Minute, replying(45*time.Second, nil), nil)
		h.answered(testBucket, time.Now().Add(-25*time.Second))
		if took := detect(t, h); took != 0 {
			t.Errorf("outage after %v", took)
		}
	})
}

func TestFailedRequestsOnlyRaiseSuspicion(t *testing.T) {
	for _, probeErr := range []error{objstore.ErrNotExist, errRefused} {
		synctest.Test(t, func(t *testing.T) {
			h := newTestHealth(t, time.Minute, replying(0, probeErr), nil)
			h.begin(testBucket)(t.Context(), errRefused)
			if h.Unreachable(testBucket) {
				t.Error("unreachable after one failure")
			}
			time.Sleep(h.timers.failureWindow() + h.timers.probeInterval())
			if got := h.Unreachable(testBucket); got != (probeErr == errRefused) {
				t.Errorf("probes end with %v, but Unreachable = %v", probeErr, got)
			}
		})
	}
}

func TestRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var recovered atomic.Bool
		probe := func(ctx context.Context, _ objstore.Bucket) error {
			if !recovered.Load() {
				<-ctx.Done() // even after the recovery
			}
			return ctx.Err()
		}
		h := newTestHealth(t, time.Minute, probe, nil)
		state := h.State(testBucket)
		detect(t, h)
		state.CountStale()
		outages := h.Outages()
		if len(outages) != 1 || outages[0].Phase != Down || outages[0].StaleAnswers != 1 || h.OutageCount() != 1 {
			t.Errorf("Outages = %+v", outages)
		}
		time.Sleep(h.timers.overdue() / 2) // between two probes
		recovered.Store(true)
		time.Sleep(h.timers.overdue())
		if objstore.IsDown(state) || h.Unreachable(testBucket) || !h.Degraded(testBucket) {
			t.Errorf("after the recovery: %+v, Degraded = %v", h.Outages(), h.Degraded(testBucket))
		}
		time.Sleep(h.timers.failureWindow())
		if h.Degraded(testBucket) {
			t.Error("still degraded")
		}
	})
}

func TestUnusedBucketIsNotProbedForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHealth(t, time.Minute, replying(0, errRefused), nil)
		detect(t, h)
		h.tasks.Wait()
		if outages := h.Outages(); len(outages) != 0 {
			t.Errorf("Outages = %+v", outages)
		}
	})
}

func TestStateNeedsNoLockWhileAllBucketsAreUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestHealth(t, time.Minute, replying(0, errRefused), nil)
		detect(t, h)
		h.answered(testBucket, time.Now())
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.Unreachable(testBucket) || objstore.IsDown(h.State(testBucket)) {
			t.Error("the bucket has not recovered")
		}
	})
}

func TestFailFast(t *testing.T) {
	for want, probe := range map[error]probeFunc{nil: replying(20*time.Second, nil), ErrUnreachable: replying(0, errRefused)} {
		synctest.Test(t, func(t *testing.T) {
			p := newPool(t, Config{})
			p.health.probe = probe
			slow := func(ctx context.Context) error { return backoff.Sleep(ctx, 55*time.Second) }
			if err := p.FailFast(t.Context(), testBucket, slow); !errors.Is(err, want) {
				t.Errorf("FailFast = %v, want %v", err, want)
			}
		})
	}
}

func TestThrottlingIsNotDiagnosedAsSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHealth(Config{Timeout: time.Minute, Logger: slog.New(slog.DiscardHandler)}, replying(time.Hour, nil))
		defer h.close()
		h.observe(t.Context(), testBucket, time.Now(), objstore.ErrThrottled)
		h.suspect(testBucket)
		if err := h.diagnosis(testBucket); !errors.Is(err, objstore.ErrThrottled) {
			t.Errorf("diagnosis while a probe is pending = %v, want ErrThrottled", err)
		}
		h.observe(t.Context(), testBucket, time.Now(), nil)
		if err := h.diagnosis(testBucket); err != nil {
			t.Errorf("diagnosis after a success = %v", err)
		}
	})
}

// A silent request ends in time for a peer to repeat it. If no peer can, it may still get a late answer.
func TestSilentQueryEndsOnceCutOff(t *testing.T) {
	for _, witnessErr := range []error{nil, errRefused} {
		synctest.Test(t, func(t *testing.T) {
			h := newTestHealth(t, time.Minute, replying(time.Hour, nil), replying(time.Millisecond, witnessErr))
			err := monitored{health: h, bucket: testBucket}.query(t.Context(), func(ctx context.Context) error {
				return backoff.Sleep(ctx, 50*time.Second)
			})
			if isRetried := objstore.ClassOf(err) == objstore.ClassTransient; isRetried != (witnessErr == nil) {
				t.Errorf("the peers got %v, and the request %v", witnessErr, err)
			}
		})
	}
}
