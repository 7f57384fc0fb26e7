package origin

import (
	"context"
	"errors"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/hf"
	"github.com/shardwell/shardwell/objstore/s3"
)

const (
	// probeKey need not exist or be readable: a 404 or a 403 shows that the origin is up.
	probeKey = ".shardwell-probe"
	// A probe makes several attempts, so that one reset connection or 500 is not an outage.
	probeAttempts = 3
	probePause    = 50 * time.Millisecond
	// verdictTTL limits probes to one per second, however many requests are overdue.
	verdictTTL = time.Second
)

type verdictKey struct {
	bucket   objstore.Bucket
	identity chunk.Identity
}

// A verdict is the result of one probe. down is valid once done is closed.
type verdict struct {
	done chan struct{}
	down bool
}

// Down reports whether the origin of b is down, as opposed to slow or throttling: a HEAD request as
// id fails repeatedly or gets no response within 7 s. Concurrent callers share one probe. The
// result is false if ctx ends first.
func (p *Pool) Down(ctx context.Context, b objstore.Bucket, id chunk.Identity) bool {
	key := verdictKey{b, id}
	entry, shared := p.verdicts.LoadOrStore(key, &verdict{done: make(chan struct{})})
	v := entry.(*verdict)
	if !shared {
		v.down = p.probeFails(ctx, b, id) && ctx.Err() == nil
		close(v.done)
		time.AfterFunc(verdictTTL, func() { p.verdicts.Delete(key) })
	}
	select {
	case <-v.done:
		return v.down
	case <-ctx.Done():
		return false
	}
}

func (p *Pool) probeFails(ctx context.Context, b objstore.Bucket, id chunk.Identity) bool {
	store, err := p.newStore(b, chunk.Access{Identity: id})
	if err != nil {
		return !objstore.IsPermanent(err)
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for range probeAttempts {
		if p.isServing(ctx, store) {
			return false
		}
		select {
		case <-time.After(probePause):
		case <-ctx.Done():
			return true
		}
	}
	return true
}

// isServing reports whether store answers or throttles a HEAD request, which is fast even when
// listings are slow.
func (p *Pool) isServing(ctx context.Context, store objstore.Store) bool {
	key := probeKey
	if _, ok := store.(*hf.Store); ok {
		key = hf.CommitKey
	}
	_, err := objstore.NewCount(store, &p.stats).Head(ctx, key)
	if errors.Is(err, objstore.ErrThrottled) {
		// A 503 may also come from a load balancer without backends. Only a body tells them apart.
		var response *s3.ResponseError
		return !errors.As(p.probeStore(ctx, store, probeKey), &response) || !response.Unavailable()
	}
	return err == nil || conclusive(ctx, err)
}
