package pull

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

// A Verdict is the result of one round of [Reconcile]. Higher values are worse, so max combines them.
type Verdict int

// Verdicts.
const (
	Converged  Verdict = iota // nothing is left that another round could achieve
	Repeat                    // start another round at once
	RetryLater                // something failed that may succeed after a delay
)

// A Schedule paces the rounds of [Reconcile].
type Schedule struct {
	Rounds int // the maximum number of rounds; zero means no limit
	// The delay after RetryLater doubles from FirstDelay, which must be positive, up to MaxDelay.
	FirstDelay, MaxDelay time.Duration
	// Wake, if not nil, signals new work. A signal ends the current delay and resets the next one to FirstDelay.
	Wake <-chan struct{}
}

// Reconcile calls round repeatedly, with n counting from zero. It stops when a round returns Converged or an error, or
// after s.Rounds rounds. A round should find the chunks that members lack, and request them. Reconcile returns the
// error of the round or of ctx. Running out of rounds is not an error.
func Reconcile(ctx context.Context, s Schedule, round func(n int) (Verdict, error)) error {
	doublings := 0
	for n := 0; ; n++ {
		verdict, err := round(n)
		if err != nil || verdict == Converged || n+1 == s.Rounds {
			return err
		}
		if verdict == RetryLater {
			delay := backoff.Exponential(s.FirstDelay, s.MaxDelay, doublings)
			start := time.Now()
			_ = backoff.SleepOrWake(ctx, delay, s.Wake) // ctx is checked below
			doublings++
			if time.Since(start) < delay {
				doublings = 0
			}
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
}
