package objstore

import "context"

type targetKey struct{}

// WithTarget returns a context in which a deletion of seen.Key is meant for the object that seen describes, or for none
// if it has no version tag. If the outcome of a request is unknown, the deletion is repeated only while the key has
// that object. Otherwise the repetition could delete a file that was saved after the first request had succeeded.
//
// seen may come from a listing. The deletion then fails if the key has an object that may be another one.
func WithTarget(ctx context.Context, seen Info) context.Context {
	return context.WithValue(ctx, targetKey{}, seen)
}

// TargetOf returns the argument of [WithTarget], if that has the given key.
func TargetOf(ctx context.Context, key string) (seen Info, ok bool) {
	seen, ok = ctx.Value(targetKey{}).(Info)
	return seen, ok && seen.Key == key
}
