package objstore

import (
	"cmp"
	"container/list"
	"context"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// DefaultMaxRequests is the default limit on a node's concurrent requests to one endpoint. Filling
// 100 Gbit/s takes up to 300 S3 streams, and prefetching may use three quarters of the limit.
const DefaultMaxRequests = 400

// A bucket may start a request while it has fewer than this many times the endpoint's free slots.
// One bucket thus gets at most 7/8 of the slots, or 3/4 for requests that no reader waits for.
const (
	demandShare     = 7
	backgroundShare = 3
)

// paceBytes is the largest read that is charged to a Pace at once.
const paceBytes = 256 << 10

// A Pace limits a byte rate, which may be shared with other nodes.
type Pace interface {
	// WaitN blocks until n bytes, at most 256 KiB, may be consumed or ctx is done.
	WaitN(ctx context.Context, n int) error
}

// A Limiter bounds the concurrent requests to each endpoint. No bucket can take all of an
// endpoint's slots, and a bucket without requests can always start one, so stalled buckets do not
// block others. Queued requests start in the order of their [Ticket] priority.
type Limiter struct {
	slots int

	mu        sync.Mutex
	endpoints map[string]*endpointSlots // only those with requests
}

type endpointSlots struct {
	active  int
	buckets map[string]*bucketSlots // only those with requests
}

type bucketSlots struct {
	active   int
	queues   [chunk.Idle + 1]list.List // of chan struct{}, by priority
	lastData atomic.Int64              // Unix nanoseconds
}

// NewLimiter returns a Limiter with maxRequests slots per endpoint. Zero means
// [DefaultMaxRequests].
func NewLimiter(maxRequests int) *Limiter {
	return &Limiter{slots: cmp.Or(maxRequests, DefaultMaxRequests), endpoints: make(map[string]*endpointSlots)}
}

// Wrap returns store with the limits of bucket applied. A GET holds its slot until its body is
// closed. If pace is not nil, it limits the rate at which bodies are read.
func (l *Limiter) Wrap(store Store, bucket Bucket, pace Pace) Store {
	return &limitedStore{limiter: l, store: store, endpoint: Endpoint(bucket.Origin), bucket: bucket.Name, pace: pace}
}

// dispatch starts the queued requests that fit, the least busy bucket first within a priority, and
// deletes unused state. The caller holds l.mu.
func (l *Limiter) dispatch(endpoint string) {
	e := l.endpoints[endpoint]
	for priority, share := chunk.Demand, demandShare; priority <= chunk.Idle; {
		var next *bucketSlots
		for _, b := range e.buckets {
			if b.queues[priority].Len() > 0 && (next == nil || b.active < next.active) {
				next = b
			}
		}
		if next == nil || next.active > 0 && next.active >= share*(l.slots-e.active) {
			priority, share = priority+1, backgroundShare
			continue
		}
		queue := &next.queues[priority]
		close(queue.Remove(queue.Front()).(chan struct{}))
		next.active++
		e.active++
	}
	for name, b := range e.buckets {
		if b.active == 0 {
			delete(e.buckets, name)
		}
	}
	if e.active == 0 {
		delete(l.endpoints, endpoint)
	}
}

type limitedStore struct {
	limiter          *Limiter
	store            Store
	endpoint, bucket string
	pace             Pace
}

// acquire waits for a slot. Unless it fails, the caller must call release.
func (s *limitedStore) acquire(ctx context.Context) (*bucketSlots, error) {
	t, ok := ctx.Value(ticketKey{}).(*Ticket)
	if !ok {
		t = NewTicket(chunk.Demand)
	}
	l := s.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	b := s.slots()
	if t.progress.CompareAndSwap(nil, &b.lastData) {
		defer func() {
			frozen := new(atomic.Int64)
			frozen.Store(b.lastData.Load())
			t.progress.Store(frozen)
		}()
	}
	granted := make(chan struct{})
	for promoted := t.promoted; ; promoted = nil {
		queue := &b.queues[min(t.Priority(), chunk.Idle)]
		entry := queue.PushBack(granted)
		l.dispatch(s.endpoint)
		l.mu.Unlock()
		select {
		case <-granted:
		case <-promoted:
		case <-ctx.Done():
		}
		l.mu.Lock()
		select {
		case <-granted:
			return b, nil
		default:
		}
		if queue.Remove(entry); ctx.Err() != nil {
			return nil, fmt.Errorf("wait for an origin request slot: %w", ctx.Err())
		}
	}
}

// slots returns the state of s's bucket, creating it if necessary. The caller holds Limiter.mu.
func (s *limitedStore) slots() *bucketSlots {
	e := s.limiter.endpoints[s.endpoint]
	if e == nil {
		e = &endpointSlots{buckets: make(map[string]*bucketSlots)}
		s.limiter.endpoints[s.endpoint] = e
	}
	if e.buckets[s.bucket] == nil {
		e.buckets[s.bucket] = new(bucketSlots)
	}
	return e.buckets[s.bucket]
}

func (s *limitedStore) release() {
	l := s.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	s.slots().active--
	l.endpoints[s.endpoint].active--
	l.dispatch(s.endpoint)
}

func (s *limitedStore) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	b, err := s.acquire(ctx)
	if err != nil {
		return nil, fmt.Errorf("get %q: %w", key, err)
	}
	body, err := s.store.Get(ctx, key, etag, off, n)
	if err != nil {
		s.release()
		return nil, err
	}
	return &limitedBody{ctx: ctx, body: body, pace: s.pace, bucket: b, release: sync.OnceFunc(s.release)}, nil
}

func (s *limitedStore) Head(ctx context.Context, key string) (Info, error) {
	if _, err := s.acquire(ctx); err != nil {
		return Info{}, fmt.Errorf("head %q: %w", key, err)
	}
	defer s.release()
	return s.store.Head(ctx, key)
}

func (s *limitedStore) List(ctx context.Context, req ListRequest) (Page, error) {
	if _, err := s.acquire(ctx); err != nil {
		return Page{}, fmt.Errorf("list %q: %w", req.Prefix, err)
	}
	defer s.release()
	return s.store.List(ctx, req)
}

type limitedBody struct {
	ctx     context.Context
	body    io.ReadCloser
	pace    Pace
	bucket  *bucketSlots
	release func()
}

func (b *limitedBody) Read(p []byte) (int, error) {
	n, err := b.body.Read(p[:min(len(p), paceBytes)])
	if n == 0 {
		return 0, err
	}
	b.bucket.lastData.Store(time.Now().UnixNano())
	if b.pace != nil {
		if err := b.pace.WaitN(b.ctx, n); err != nil {
			return 0, fmt.Errorf("wait for the origin rate limit: %w", err)
		}
	}
	return n, err
}

func (b *limitedBody) Close() error {
	defer b.release()
	return b.body.Close()
}
