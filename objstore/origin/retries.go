package origin

import (
	"time"

	"github.com/shardwell/shardwell/objstore"
)

const (
	// maxRetries bounds Pool.retries. It exceeds the requests that a node has in flight.
	maxRetries = 4096
	// retryValidity exceeds the longest backoff and the time in which a stalled request is noticed.
	retryValidity = 15 * time.Second
)

type retryKey struct {
	bucket objstore.Bucket
	key    string
}

// A retry is the latest failure of a request that was then repeated.
type retry struct {
	at  time.Time
	err error
}

func (p *Pool) noteRetry(b objstore.Bucket, key string, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.retries.Add(retryKey{b, key}, retry{time.Now(), err})
}

// Retrying returns a recent error that made the pool retry a request to b, or nil if there is none. It considers only
// requests whose key or listing prefix is in keys, and only errors that occurred after since.
func (p *Pool) Retrying(b objstore.Bucket, since time.Time, keys ...string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, key := range keys {
		r, _ := p.retries.Peek(retryKey{b, key})
		if r.at.After(since) && time.Since(r.at) < retryValidity {
			return r.err
		}
	}
	return nil
}
