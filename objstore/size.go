package objstore

import (
	"context"
	"fmt"
)

type sizeKey struct{}

// WithSize returns a context that makes [Store.Get] fail with [ErrChanged] unless the whole object
// has size bytes. The size is part of a cache key and may come from an untrusted manifest.
func WithSize(ctx context.Context, size int64) context.Context {
	return context.WithValue(ctx, sizeKey{}, size)
}

// CheckSize implements [WithSize] for a store. A negative size means that the origin reported none.
func CheckSize(ctx context.Context, size int64) error {
	if want, ok := ctx.Value(sizeKey{}).(int64); ok && size >= 0 && size != want {
		return fmt.Errorf("%w: size is %d bytes, expected %d", ErrChanged, size, want)
	}
	return nil
}
