package objstore

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/objstore/hedge"
)

const (
	// minOriginHedge is higher than hedge.MinDelay because origin requests are billed, and because
	// a request on a new connection takes several round trips more than the median.
	minOriginHedge = 500 * time.Millisecond
	// bodyStepBytes is the amount of a response body whose transfer time is one latency sample.
	bodyStepBytes = 1 << 20
	// maxHedgedBuckets bounds the buckets whose latencies are remembered.
	maxHedgedBuckets = 1024
)

// A Hedger repeats origin requests that are late by the rule of package hedge. A late request races
// with its duplicate. A late response body is replaced by a request for its remainder, so that the
// origin repeats only the data that was in transit.
type Hedger struct {
	buckets *lru.Cache[Bucket, *bucketLatency]
}

type bucketLatency struct {
	get, head, list, body hedge.Estimator
	throttle              hedge.Throttle
}

// NewHedger returns a Hedger without latency samples.
func NewHedger() *Hedger {
	buckets, _ := lru.New[Bucket, *bucketLatency](maxHedgedBuckets) // fails only if the size is not positive
	return &Hedger{buckets}
}

// Wrap returns store with hedging. It belongs below a [Limiter], whose delays are not the origin's.
func (h *Hedger) Wrap(store Store, bucket Bucket) Store {
	latency, ok := h.buckets.Get(bucket)
	if !ok {
		latency = new(bucketLatency)
		h.buckets.Add(bucket, latency)
	}
	return &hedgedStore{store, latency}
}

type hedgedStore struct {
	store Store
	*bucketLatency
}

type hedgeKey struct{}

func asHedge(ctx context.Context) context.Context { return context.WithValue(ctx, hedgeKey{}, true) }

// IsHedge reports whether ctx belongs to a request that a [Hedger] sent because another was late.
func IsHedge(ctx context.Context) bool { return ctx.Value(hedgeKey{}) != nil }

// race calls request, and calls it again concurrently if it is late. It returns the result of the
// duplicate if that succeeds first, and of the original otherwise. Discard receives an unused
// result. The caller must call cancel when it has finished with the result.
func race[T any](ctx context.Context, latency *hedge.Estimator, throttle *hedge.Throttle,
	request func(context.Context) (T, error), discard func(T)) (_ T, cancel context.CancelFunc, _ error) {
	throttle.Earn()
	firstCtx, cancelFirst := context.WithCancel(ctx)
	secondCtx, cancelSecond := context.WithCancel(ctx)
	duplicate := make(chan T, 1)
	var decided atomic.Bool // set by the request whose result is returned
	delay, known := latency.Delay(1)
	timer := time.AfterFunc(max(delay, minOriginHedge), func() {
		defer close(duplicate)
		if known && throttle.Spend() {
			if v, err := request(asHedge(secondCtx)); err == nil {
				duplicate <- v
				if !decided.Swap(true) {
					cancelFirst()
				}
			}
		}
	})
	start := time.Now()
	v, err := request(firstCtx)
	if decided.Swap(true) {
		if err == nil {
			discard(v)
		}
		return <-duplicate, cancelSecond, nil
	}
	if err == nil {
		latency.Observe(time.Since(start))
	}
	cancelSecond()
	if !timer.Stop() {
		for v := range duplicate {
			discard(v)
		}
	}
	return v, cancelFirst, err
}

func (s *hedgedStore) Head(ctx context.Context, key string) (Info, error) {
	request := func(ctx context.Context) (Info, error) { return s.store.Head(ctx, key) }
	info, cancel, err := race(ctx, &s.head, &s.throttle, request, func(Info) {})
	cancel()
	return info, err
}

func (s *hedgedStore) List(ctx context.Context, req ListRequest) (Page, error) {
	request := func(ctx context.Context) (Page, error) { return s.store.List(ctx, req) }
	page, cancel, err := race(ctx, &s.list, &s.throttle, request, func(Page) {})
	cancel()
	return page, err
}

func (s *hedgedStore) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	b := &hedgedBody{store: s, ctx: ctx, key: key, etag: etag, off: off, end: off + n}
	if err := b.open(ctx); err != nil {
		return nil, err
	}
	return b, nil
}

type hedgedBody struct {
	store     *hedgedStore
	ctx       context.Context
	key, etag string
	off, end  int64 // the unread range

	body      io.ReadCloser
	cancel    context.CancelFunc
	late      atomic.Bool   // body was canceled for being late
	stepBytes int           // read in the current step
	stepTime  time.Duration // spent in Read in the current step
}

// open requests the unread range. If it fails, b is unchanged.
func (b *hedgedBody) open(ctx context.Context) error {
	s := b.store
	request := func(ctx context.Context) (io.ReadCloser, error) {
		return s.store.Get(ctx, b.key, b.etag, b.off, b.end-b.off)
	}
	body, cancel, err := race(ctx, &s.get, &s.throttle, request, func(r io.ReadCloser) { _ = r.Close() })
	if err != nil {
		cancel()
		return err
	}
	if b.body != nil {
		_ = b.Close() // already canceled
	}
	b.body, b.cancel, b.stepBytes, b.stepTime = body, cancel, 0, 0
	return nil
}

func (b *hedgedBody) Read(p []byte) (int, error) {
	for {
		n, err := b.timedRead(p)
		if err == nil || b.off >= b.end || b.ctx.Err() != nil || !b.late.Swap(false) {
			return n, err
		}
		if err := b.open(asHedge(b.ctx)); n > 0 || err != nil {
			return n, err
		}
	}
}

// timedRead reads from the current response and cancels it if the current step becomes late.
func (b *hedgedBody) timedRead(p []byte) (int, error) {
	s, cancel, start := b.store, b.cancel, time.Now()
	if delay, known := s.body.Delay(1); known {
		timer := time.AfterFunc(max(delay, minOriginHedge)-b.stepTime, func() {
			if !b.late.Load() && s.throttle.Spend() {
				b.late.Store(true)
				cancel()
			}
		})
		defer timer.Stop()
	}
	n, err := b.body.Read(p)
	b.off += int64(n)
	b.stepTime += time.Since(start)
	if b.stepBytes += n; b.stepBytes >= bodyStepBytes {
		s.body.Observe(b.stepTime)
		b.stepBytes, b.stepTime = 0, 0
	}
	return n, err
}

func (b *hedgedBody) Close() error {
	defer b.cancel()
	return b.body.Close()
}
