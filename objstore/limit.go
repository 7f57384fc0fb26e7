package objstore

import (
	"cmp"
	"container/list"
	"context"
	"fmt"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// DefaultMaxRequests is the default limit on concurrent requests to one endpoint. A node with enough memory uses a
// higher limit. Filling 100 Gbit/s takes about 300 S3 streams, and prefetching may use three quarters of the limit.
const DefaultMaxRequests = 400

// A tenant or a bucket may start a request only while active < share * free, where active counts its own requests and
// free counts the free slots. It thus gets at most 7/8 of the slots, or 3/4 for background requests.
const (
	demandShare     = 7
	backgroundShare = 3
)

// paceBytes is the largest read that is charged to a Pace at once.
const paceBytes = 256 << 10

// A Pace is a rate limiter for bytes. The rate may be shared with other nodes.
type Pace interface {
	// WaitN blocks until n bytes, at most 256 KiB, may be consumed or ctx is done.
	WaitN(ctx context.Context, n int) error
}

// Paced returns a reader that reads from r no faster than pace allows.
func Paced(ctx context.Context, r io.Reader, pace Pace) io.Reader { return pacedReader{ctx, r, pace} }

type pacedReader struct {
	ctx  context.Context
	r    io.Reader
	pace Pace
}

func (r pacedReader) Read(p []byte) (int, error) {
	n, err := r.r.Read(p[:min(len(p), paceBytes)])
	if n == 0 {
		return 0, err
	}
	if err := WaitFor(r.ctx, r.pace, int64(n)); err != nil {
		return 0, err
	}
	return n, err
}

// WaitFor blocks until pace allows the given number of bytes, which may exceed 256 KiB. A nil pace sets no limit. If
// [Pace.WaitN] fails, WaitFor wraps its error and does not refund the bytes that were already charged.
func WaitFor(ctx context.Context, pace Pace, bytes int64) error {
	for ; pace != nil && bytes > 0; bytes -= paceBytes {
		if err := pace.WaitN(ctx, int(min(bytes, paceBytes))); err != nil {
			return fmt.Errorf("wait for the origin rate limit: %w", err)
		}
	}
	return nil
}

// A Limiter bounds the concurrent requests to each endpoint and to all endpoints together. A running request holds a
// slot. Waiting requests are queued by tenant and bucket, in order of [Ticket] priority.
//
// Each tenant may use only a share of the slots. However, a queue with no running requests may always start one, so
// stalled requests cannot block other queues. Requests that belong to no single tenant use the tenant name "". They get
// one share for each bucket, instead of one share in total.
type Limiter struct {
	perEndpoint, total int

	mu        sync.Mutex
	active    int
	endpoints map[string]int             // active requests; no zero entries
	tenants   map[string]int             // likewise
	buckets   map[bucketKey]*bucketSlots // only those with requests
}

type bucketKey struct{ tenant, endpoint, name string }

type bucketSlots struct {
	bucketKey
	active   int
	spare    bool                      // one of the active requests did not fit, and occupies no slot
	queues   [chunk.Bulk + 1]list.List // of chan struct{}, by priority
	lastData atomic.Int64              // Unix nanoseconds
}

// NewLimiter returns a Limiter with perEndpoint slots for each endpoint, or [DefaultMaxRequests] if
// that is zero. If total is not zero, it bounds the sum over all endpoints.
func NewLimiter(perEndpoint, total int) *Limiter {
	return &Limiter{
		perEndpoint: cmp.Or(perEndpoint, DefaultMaxRequests), total: cmp.Or(total, math.MaxInt),
		endpoints: make(map[string]int), tenants: make(map[string]int), buckets: make(map[bucketKey]*bucketSlots),
	}
}

// Slots returns the maximum number of concurrent requests to one endpoint.
func (l *Limiter) Slots() int { return min(l.perEndpoint, l.total) }

// Wrap returns store with the limits of bucket and tenant applied. A GET holds its slot until its body is
// closed. If pace is not nil, it limits the rate at which bodies are read.
func (l *Limiter) Wrap(store Store, bucket Bucket, tenant string, pace Pace) Store {
	key := bucketKey{tenant, Endpoint(bucket.Origin), bucket.Name}
	return &limitedStore{limiter: l, store: store, bucket: key, pace: pace}
}

// Do waits for a slot for bucket and tenant, and holds it while request runs. It returns the error of request or ctx.
func (l *Limiter) Do(ctx context.Context, bucket Bucket, tenant string, request func() error) error {
	s := limitedStore{limiter: l, bucket: bucketKey{tenant, Endpoint(bucket.Origin), bucket.Name}}
	b, err := s.acquire(ctx)
	if err != nil {
		return err
	}
	defer l.release(b)
	return request()
}

// dispatch starts the queued requests that fit, the least busy bucket first within a priority. The
// caller holds l.mu.
func (l *Limiter) dispatch() {
	for priority, share := chunk.Demand, demandShare; priority <= chunk.Bulk; {
		var next *bucketSlots
		for _, b := range l.buckets {
			isFirst := b.queues[priority].Len() > 0 && (next == nil || b.active < next.active)
			if isFirst && (b.active == 0 || l.fits(b, share)) {
				next = b
			}
		}
		if next == nil {
			priority, share = priority+1, backgroundShare
			continue
		}
		queue := &next.queues[priority]
		close(queue.Remove(queue.Front()).(chan struct{}))
		if next.tenant == "" || l.fits(next, share) {
			l.occupy(next, 1)
		} else {
			next.spare = true // or a tenant could take all slots by naming many buckets
		}
		next.active++
	}
}

// occupy adds n to the slots in use for b. The caller holds l.mu.
func (l *Limiter) occupy(b *bucketSlots, n int) {
	l.active += n
	l.endpoints[b.endpoint] += n
	l.tenants[b.tenant] += n
	if l.endpoints[b.endpoint] == 0 {
		delete(l.endpoints, b.endpoint)
	}
	if l.tenants[b.tenant] == 0 {
		delete(l.tenants, b.tenant)
	}
}

// fits reports whether another request of b is within its share. The caller holds l.mu.
func (l *Limiter) fits(b *bucketSlots, share int) bool {
	free := min(l.perEndpoint-l.endpoints[b.endpoint], l.total-l.active)
	if b.tenant == "" {
		return b.active < share*free
	}
	return l.tenants[b.tenant] < share*free
}

// release frees a slot of b and deletes unused state.
func (l *Limiter) release(b *bucketSlots) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b.active--
	if b.spare {
		b.spare = false
	} else {
		l.occupy(b, -1)
	}
	l.dispatch()
	if b.active == 0 {
		delete(l.buckets, b.bucketKey)
	}
}

type limitedStore struct {
	limiter *Limiter
	store   Store
	bucket  bucketKey
	pace    Pace
}

// acquire waits for a slot. Unless it fails, the caller must call [Limiter.release].
func (s *limitedStore) acquire(ctx context.Context) (*bucketSlots, error) {
	t, ok := ctx.Value(ticketKey{}).(*Ticket)
	if !ok {
		t = NewTicket(chunk.Demand)
	}
	l := s.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.buckets[s.bucket]
	if b == nil {
		b = &bucketSlots{bucketKey: s.bucket}
		l.buckets[s.bucket] = b
	}
	if t.progress.CompareAndSwap(nil, &b.lastData) {
		defer func() {
			frozen := new(atomic.Int64)
			frozen.Store(b.lastData.Load())
			t.progress.Store(frozen)
		}()
	}
	granted := make(chan struct{})
	for promoted := t.promoted; ; promoted = nil {
		queue := &b.queues[min(t.Priority(), chunk.Bulk)]
		entry := queue.PushBack(granted)
		l.dispatch()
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
		queue.Remove(entry)
		if ctx.Err() != nil {
			return nil, fmt.Errorf("wait for an origin request slot: %w", ctx.Err())
		}
	}
}

func (s *limitedStore) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	b, err := s.acquire(ctx)
	if err != nil {
		return nil, fmt.Errorf("get %q: %w", key, err)
	}
	body, err := s.store.Get(ctx, key, etag, off, n)
	if err != nil {
		s.limiter.release(b)
		return nil, err
	}
	release := sync.OnceFunc(func() { s.limiter.release(b) })
	return &limitedBody{ctx: ctx, body: body, pace: s.pace, bucket: b, release: release}, nil
}

func (s *limitedStore) Head(ctx context.Context, key string) (Info, error) {
	b, err := s.acquire(ctx)
	if err != nil {
		return Info{}, fmt.Errorf("head %q: %w", key, err)
	}
	defer s.limiter.release(b)
	return s.store.Head(ctx, key)
}

func (s *limitedStore) List(ctx context.Context, req ListRequest) (Page, error) {
	b, err := s.acquire(ctx)
	if err != nil {
		return Page{}, fmt.Errorf("list %q: %w", req.Prefix, err)
	}
	defer s.limiter.release(b)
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
	if err := WaitFor(b.ctx, b.pace, int64(n)); err != nil {
		return 0, err
	}
	return n, err
}

func (b *limitedBody) Close() error {
	defer b.release()
	return b.body.Close()
}
