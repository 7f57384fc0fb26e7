package objstore

import "context"

// A Target is the object that a deletion is meant for, as a HEAD has described it.
type Target struct {
	Info
	// IsEarly is set if the HEAD was sent before the program asked for the deletion. Another object under the key then
	// need not be from after the deletion, so a repetition that finds one fails.
	IsEarly bool
}

type targetKey struct{}

// WithTarget returns a context in which a deletion of seen.Key is meant for the object that seen describes, or for none
// if it has no version tag. If the outcome of a request is unknown, the deletion is repeated only while the key has
// that object. Otherwise the repetition could delete a file that was saved after the first request had succeeded.
func WithTarget(ctx context.Context, seen Target) context.Context {
	return context.WithValue(ctx, targetKey{}, seen)
}

// TargetOf returns the argument of [WithTarget], if that has the given key.
func TargetOf(ctx context.Context, key string) (seen Target, ok bool) {
	seen, ok = ctx.Value(targetKey{}).(Target)
	return seen, ok && seen.Key == key
}
