package objstore

import (
	"bytes"
	"context"
	"fmt"
	"io"

	"github.com/shardwell/shardwell/base/budget"
)

// smallLoadBytes is the size up to which a load never waits. It is comparable to the buffers of the
// request itself, and holds a journal of about 200 operations.
const smallLoadBytes = 64 << 10

// loadTenant is charged for loads, since a Writer does not know whom it serves.
const loadTenant = "(registers)"

// ReadAll helps to implement [Register.Load]. It reserves memory from b, which may be nil, and then reads all of r.
// size is the length of r, or negative if unknown. The error is [ErrInvalid] if r has more than limit bytes, or more
// than b can ever reserve.
func ReadAll(ctx context.Context, b *budget.Budget, r io.Reader, size, limit int64) ([]byte, error) {
	limit = min(limit, b.MaxReservation())
	if size > limit {
		return nil, errTooLarge(limit)
	}
	weight := size
	if size < 0 {
		weight = limit
	}
	if weight > smallLoadBytes {
		memory, err := b.Reserve(ctx, loadTenant, weight)
		if err != nil {
			return nil, err
		}
		defer memory.Close()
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
