package objstore_test

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
)

const stallTime = time.Minute

// A stallingStore stalls a given number of responses before their headers or within their bodies.
type stallingStore struct {
	objstore.Store
	headers, bodies, requests atomic.Int64
	bodyTime                  time.Duration // that every body takes
}

func stall(ctx context.Context, remaining *atomic.Int64) error {
	if remaining.Add(-1) >= 0 {
		select {
		case <-time.After(stallTime):
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

func (s *stallingStore) Head(ctx context.Context, key string) (objstore.Info, error) {
	s.requests.Add(1)
	if err := stall(ctx, &s.headers); err != nil {
		return objstore.Info{}, err
	}
	return s.Store.Head(ctx, key)
}

func (s *stallingStore) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	if _, err := s.Head(ctx, key); err != nil {
		return nil, err
	}
	body, err := s.Store.Get(ctx, key, etag, off, n)
	return struct {
		io.Reader
		io.Closer
	}{io.MultiReader(io.LimitReader(body, n/2), stallingReader{ctx, s}, body), body}, err
}

type stallingReader struct {
	ctx   context.Context
	store *stallingStore
}

func (r stallingReader) Read([]byte) (int, error) {
	if err := stall(r.ctx, &r.store.bodies); err != nil {
		return 0, err
	}
	time.Sleep(r.store.bodyTime)
	return 0, io.EOF
}

func TestHedger(t *testing.T) {
	for _, tt := range []struct {
		name            string
		head            bool
		headers, bodies int64 // stalls
		maxHedges       int64
		maxTime         time.Duration
	}{
		{"healthy", false, 0, 0, 0, 0},
		{"late HEAD", true, 1, 0, 1, time.Second},
		{"late GET", false, 1, 0, 1, time.Second},
		{"late body", false, 0, 1, 1, time.Second},
		{"all late", false, 100, 100, 9, 25 * stallTime},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, _, info, data := object(1 << 20)
				origin := &stallingStore{Store: m}
				var stats objstore.Stats
				s := objstore.NewHedger(10*stallTime).Wrap(objstore.NewCount(origin, &stats), objstore.Bucket{})
				start := time.Now()
				for i := range 20 {
					if i == 10 {
						origin.headers.Store(tt.headers)
						origin.bodies.Store(tt.bodies)
					}
					if tt.head {
						if got, err := s.Head(t.Context(), "k"); err != nil || got.Size != info.Size {
							t.Fatalf("Head = %v, %v", got, err)
						}
					} else if got, err := readAll(t.Context(), s, info, 0, info.Size); err != nil || !bytes.Equal(got, data) {
						t.Fatalf("wrong data, error %v", err)
					}
				}
				if got, want := stats.Hedges.Load(), origin.requests.Load()-20; got != want {
					t.Errorf("counted %d hedges, want %d", got, want)
				}
				if hedges, took := origin.requests.Load()-20, time.Since(start); hedges > tt.maxHedges || took > tt.maxTime {
					t.Errorf("%d hedges in %v, want at most %d in %v", hedges, took, tt.maxHedges, tt.maxTime)
				}
			})
		})
	}
}

// A slowStore delays every response.
type slowStore struct {
	objstore.Store
	latency time.Duration
}

func (s slowStore) Head(ctx context.Context, key string) (objstore.Info, error) {
	if err := backoff.Sleep(ctx, s.latency); err != nil {
		return objstore.Info{}, err
	}
	return s.Store.Head(ctx, key)
}

func TestSlowRequestHasTheWholeTimeout(t *testing.T) {
	for _, latency := range []time.Duration{15 * time.Second, 69 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			m, _, _, _ := object(1)
			s := objstore.NewHedger(70*time.Second).Wrap(slowStore{m, latency}, objstore.Bucket{})
			start := time.Now()
			_, err := s.Head(t.Context(), "k")
			if took := time.Since(start); err != nil || took != latency {
				t.Errorf("Head: %v after %v, want success after %v", err, took, latency)
			}
		})
	}
}

// Without latency samples a stuck request is repeated after 2 s or a fifth of the timeout, and with them
// sooner, whatever the size of its body.
func TestStuckRequestIsRepeated(t *testing.T) {
	for _, size := range []int{100, 300 << 10, 3 << 20} {
		for _, tt := range []struct {
			samples       int
			timeout, want time.Duration
		}{
			{0, time.Minute, 2 * time.Second},
			{0, 5 * time.Second, time.Second},
			{10, time.Minute, time.Second},
		} {
			for _, inBody := range []bool{false, true} {
				synctest.Test(t, func(t *testing.T) {
					m, _, info, data := object(size)
					origin := &stallingStore{Store: m}
					s := objstore.NewHedger(tt.timeout).Wrap(origin, objstore.Bucket{})
					stalls := &origin.headers
					if inBody {
						stalls = &origin.bodies
					}
					start := time.Now()
					for i := range tt.samples + 1 {
						if i == tt.samples {
							stalls.Store(1)
						}
						got, err := readAll(t.Context(), s, info, 0, info.Size)
						if err != nil || !bytes.Equal(got, data) {
							t.Fatalf("wrong data, error %v", err)
						}
					}
					if took := time.Since(start); took > tt.want {
						t.Errorf("%d bytes, %+v, stuck in body %v: took %v", size, tt, inBody, took)
					}
				})
			}
		}
	}
}

// On a congested link, more connections can stall at once than the limit on hedges covers.
func TestSilentBodiesAreRepeatedWhileOthersAdvance(t *testing.T) {
	for _, tt := range []struct{ bodyTime, want time.Duration }{
		{200 * time.Millisecond, 3 * time.Second},
		{1500 * time.Millisecond, 5 * time.Second}, // the other body ends long before the silent ones are late
	} {
		synctest.Test(t, func(t *testing.T) {
			m, _, info, data := object(1 << 20)
			origin := &stallingStore{Store: m, bodyTime: tt.bodyTime}
			s := objstore.NewHedger(time.Minute).Wrap(origin, objstore.Bucket{})
			read := func() {
				if got, err := readAll(t.Context(), s, info, 0, info.Size); err != nil || !bytes.Equal(got, data) {
					t.Errorf("wrong data, error %v", err)
				}
			}
			for range 20 {
				read()
			}
			var readers sync.WaitGroup
			readers.Go(read)
			time.Sleep(tt.bodyTime - 100*time.Millisecond)
			start := time.Now()
			origin.bodies.Store(8)
			for range 8 {
				readers.Go(read)
			}
			readers.Wait()
			if took := time.Since(start); took > tt.want {
				t.Errorf("with bodies of %v, the reads took %v", tt.bodyTime, took)
			}
		})
	}
}

func TestSilentBodiesAreNotRepeatedWithoutEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bodies = 20
		m, _, info, _ := object(1 << 16)
		origin := &stallingStore{Store: m}
		origin.bodies.Store(1000)
		hedger := objstore.NewHedger(time.Minute)
		ctx, cancel := context.WithTimeout(t.Context(), 11*time.Second)
		defer cancel()
		var readers sync.WaitGroup
		for range bodies {
			readers.Go(func() { _, _ = readAll(ctx, hedger.Wrap(origin, objstore.Bucket{}), info, 0, info.Size) })
		}
		for backoff.Sleep(ctx, 700*time.Millisecond) == nil { // another client of the bucket advances
			_, _ = readAll(ctx, hedger.Wrap(m, objstore.Bucket{}), info, 0, 10)
		}
		readers.Wait()
		if got := origin.requests.Load(); got > 3*bodies+8 {
			t.Errorf("%d bodies took %d requests", bodies, got)
		}
	})
}

// A jitteryStore answers in 30 to 100 ms, as S3 does, except that a share of its responses take up to 3 s more.
type jitteryStore struct {
	objstore.Store
	lateShare float64

	mu             sync.Mutex
	random         *rand.Rand
	requests, late int
}

func (s *jitteryStore) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	s.mu.Lock()
	s.requests++
	millis := 30 + s.random.IntN(70)
	if s.random.Float64() < s.lateShare {
		s.late++
		millis += s.random.IntN(3000)
	}
	s.mu.Unlock()
	if err := backoff.Sleep(ctx, time.Duration(millis)*time.Millisecond); err != nil {
		return nil, err
	}
	return s.Store.Get(ctx, key, etag, off, n)
}

// Only late requests are repeated, and at most a tenth of all after a first burst. The tests with real nodes
// delay hedges to count requests exactly, so this test bounds what the default hedging adds to their counts.
func TestHedgesAddAtMostATenth(t *testing.T) {
	const readers, reads, burst = 64, 30, 8
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	for _, lateShare := range []float64{0, 0.02, 0.3, 1} {
		synctest.Test(t, func(t *testing.T) {
			m, _, info, _ := object(100)
			origin := &jitteryStore{Store: m, lateShare: lateShare, random: rand.New(rand.NewPCG(seed, 0))}
			s := objstore.NewHedger(time.Minute).Wrap(origin, objstore.Bucket{})
			var wg sync.WaitGroup
			for range readers {
				wg.Go(func() {
					for range reads {
						if _, err := readAll(t.Context(), s, info, 0, info.Size); err != nil {
							t.Error(err)
						}
					}
				})
			}
			wg.Wait()
			hedges := origin.requests - readers*reads
			limit := min(origin.late, burst+readers*reads/10)
			t.Logf("%d late responses, %d hedges", origin.late, hedges)
			if hedges > limit || (hedges == 0 && limit > 0) {
				t.Errorf("%d hedges, want some for late responses, and at most %d", hedges, limit)
			}
		})
	}
}
