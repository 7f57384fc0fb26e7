package writer

import (
	"context"
	"sync/atomic"

	"github.com/shardwell/shardwell/objstore"
)

// Do implements [objstore.Gate] and counts the retries.
func (c Config) Do(ctx context.Context, key string, attempt func() error) error {
	if ctx.Value(admittedKey{}) != nil {
		return attempt()
	}
	check := takeRepeatCheck(ctx, key)
	var last error
	var isUnanswered bool
	counted := func() error {
		if last != nil {
			c.Stats.Retries.Add(1)
			isUnanswered = isUnanswered || mayHaveActed(last)
		}
		last = nil
		if isUnanswered {
			noteUnanswered(ctx)
			last = check()
		}
		if last == nil {
			last = attempt()
		}
		return last
	}
	if c.Gate == nil {
		return objstore.Repeat(ctx, c.Timeout, counted)
	}
	return c.Gate.Do(ctx, key, counted)
}

// mayHaveActed reports whether a request that has failed with a transient error may have taken effect. A proxy can
// report that the origin is unavailable after it has forwarded the request.
func mayHaveActed(err error) bool { return !objstore.IsSlowdown(err) }

type unansweredKey struct{}

// watchAttempts returns a context whose requests set the flag if they repeat an attempt that may have taken effect.
func watchAttempts(ctx context.Context) (context.Context, *atomic.Bool) {
	unanswered := new(atomic.Bool)
	return context.WithValue(ctx, unansweredKey{}, unanswered), unanswered
}

func noteUnanswered(ctx context.Context) {
	if unanswered, ok := ctx.Value(unansweredKey{}).(*atomic.Bool); ok {
		unanswered.Store(true)
	}
}

type (
	repeatCheckKey struct{}
	// admittedKey marks the requests of a check. They are part of an attempt that has passed the gate, and would wait
	// for its own place there.
	admittedKey struct{}
)

type repeatCheck struct {
	key     string
	run     func(context.Context) error
	isTaken atomic.Bool
}

// checkRepeats returns a context whose first request for key calls check before it repeats an attempt that may have
// taken effect. An error from check counts as the result of the repetition, which is not sent.
func checkRepeats(ctx context.Context, key string, check func(context.Context) error) context.Context {
	return context.WithValue(ctx, repeatCheckKey{}, &repeatCheck{key: key, run: check})
}

func takeRepeatCheck(ctx context.Context, key string) func() error {
	check, ok := ctx.Value(repeatCheckKey{}).(*repeatCheck)
	if !ok || check.key != key || check.isTaken.Swap(true) {
		return func() error { return nil }
	}
	return func() error { return check.run(context.WithValue(ctx, admittedKey{}, true)) }
}
