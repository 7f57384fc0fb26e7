package objstore

import (
	"bytes"
	"context"
	"fmt"
	"io"

	"golang.org/x/sync/semaphore"
)

// smallLoadBytes is the size up to which a load never waits. It is comparable to the buffers of the
// request itself, and holds a journal of about 200 operations.
const smallLoadBytes = 64 << 10

// A LoadLimiter bounds the memory of concurrent calls of [Register.Load]. Tenants choose both the
// size of their registers and the number of calls. A nil LoadLimiter has no limit.
type LoadLimiter struct {
	bytes int64
	sem   *semaphore.Weighted
}

// NewLoadLimiter returns a limiter for the given number of bytes, or nil if that is not positive.
// A larger load runs alone.
func NewLoadLimiter(bytes int64) *LoadLimiter {
	if bytes <= 0 {
		return nil
	}
	return &LoadLimiter{bytes, semaphore.NewWeighted(bytes)}
}

// ReadAll waits for memory and reads r, which has size bytes, or an unknown number if size is
// negative. The error is [ErrInvalid] if r has more than limit bytes.
func (l *LoadLimiter) ReadAll(ctx context.Context, r io.Reader, size, limit int64) ([]byte, error) {
	if size > limit {
		return nil, errTooLarge(limit)
	}
	weight := size
	if size < 0 {
		weight = limit
	}
	if l != nil && weight > smallLoadBytes {
		weight = min(weight, l.bytes)
		if err := l.sem.Acquire(ctx, weight); err != nil {
			return nil, err
		}
		defer l.sem.Release(weight)
	}
	buf := bytes.NewBuffer(make([]byte, 0, max(0, size)+bytes.MinRead))
	n, err := buf.ReadFrom(io.LimitReader(r, limit+1))
	if n > limit {
		return nil, errTooLarge(limit)
	}
	return buf.Bytes(), err
}

func errTooLarge(limit int64) error {
	return fmt.Errorf("%w: the object has more than %d bytes", ErrInvalid, limit)
}
