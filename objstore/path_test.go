package objstore_test

import (
	"context"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// A sampledStore reports a sample with each GET, as an HTTP origin does.
type sampledStore struct {
	objstore.Store
	sample objstore.PathSample
}

func (s *sampledStore) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	objstore.ObservePath(ctx, s.sample)
	return s.Store.Get(ctx, key, etag, off, n)
}

func TestPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		m, _, info, _ := object(1)
		origin := &sampledStore{Store: m}
		hedger := objstore.NewHedger(time.Minute)
		s := hedger.Wrap(origin, objstore.Bucket{})
		for _, step := range []struct {
			name                         string
			pause                        time.Duration
			host                         string
			shortest, smoothed, response time.Duration
			roundTrip, queue             time.Duration
		}{
			{"slow server", 0, "a", 70, 70, 900, 70, 0},
			{"one late packet", 0, "a", 470, 470, 500, 70, 0},
			{"new connections in a queue", 0, "a", 470, 470, 500, 70, 400},
			{"old connection that lags", 0, "a", 70, 120, 500, 70, 300},
			{"queue drained", 0, "a", 470, 420, 90, 70, 20},
			{"longer route", time.Hour, "a", 200, 200, 200, 200, 0},
			{"redirect to a near host", 0, "b", 5, 5, 20, 5, 0},
			{"back", 0, "a", 200, 200, 220, 200, 0},
		} {
			time.Sleep(step.pause)
			origin.sample = objstore.PathSample{
				Host: step.host, Shortest: step.shortest * ms, Smoothed: step.smoothed * ms, Response: step.response * ms,
			}
			if _, err := readAll(t.Context(), s, info, 0, info.Size); err != nil {
				t.Fatal(err)
			}
			want := objstore.Path{RoundTrip: step.roundTrip * ms, Queue: step.queue * ms}
			if got := hedger.Path(objstore.Bucket{}); got != want {
				t.Errorf("%s: %+v, want %+v", step.name, got, want)
			}
		}
	})
}

// Behind a proxy, a server whose latency varies must not pass for a queue, which delays every response.
func TestQueueBehindProxy(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	synctest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		const bursts, burstSize = 50, 40
		m, _, info, _ := object(1)
		origin := &sampledStore{Store: m}
		hedger := objstore.NewHedger(time.Minute)
		s := hedger.Wrap(origin, objstore.Bucket{})
		percentQueued := func(queue time.Duration) int {
			queued := 0
			for range bursts {
				waits := make([]time.Duration, burstSize)
				for i := range waits {
					waits[i] = queue + time.Duration(rng.IntN(370))*ms
				}
				slices.Sort(waits)
				start := time.Now()
				for _, wait := range waits {
					time.Sleep(time.Until(start.Add(wait)))
					origin.sample = objstore.PathSample{Shortest: wait, Smoothed: wait, Response: wait, Proxied: true}
					if _, err := readAll(t.Context(), s, info, 0, info.Size); err != nil {
						t.Fatal(err)
					}
					if hedger.Path(objstore.Bucket{}).Queue > 100*ms {
						queued++
					}
				}
			}
			return 100 * queued / (bursts * burstSize)
		}
		if free, full := percentQueued(0), percentQueued(200*ms); free > 5 || full < 85 {
			t.Errorf("a queue shows after %d%% of the responses on a free link, and %d%% on a full one", free, full)
		}
	})
}

// A distant response takes seven round trips for its first MiB. Repeating it on a new connection would take longer.
func TestSlowStartIsNotHedged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 150 * time.Millisecond
		m, _, info, _ := object(1 << 20)
		origin := &stallingStore{Store: m}
		sample := objstore.PathSample{Shortest: roundTrip, Smoothed: roundTrip, Response: roundTrip}
		s := objstore.NewHedger(10*stallTime).Wrap(&sampledStore{origin, sample}, objstore.Bucket{})
		read := func() (requests int64) {
			before := origin.requests.Load()
			if _, err := readAll(t.Context(), s, info, 0, info.Size); err != nil {
				t.Fatal(err)
			}
			return origin.requests.Load() - before
		}
		for range 20 {
			read()
		}
		origin.bodyTime = 7 * roundTrip
		if got := read(); got != 1 {
			t.Errorf("%d requests for a response in slow start", got)
		}
		origin.bodies.Store(1)
		start := time.Now()
		if got := read(); got != 2 || time.Since(start) > 4*time.Second {
			t.Errorf("%d requests in %v for a stalled response", got, time.Since(start))
		}
	})
}
