package backoff

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"
)

func TestExponentialMatchesRepeatedDoubling(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		first := time.Duration(rapid.Int64Range(1, 1<<61).Draw(t, "first"))
		limit := time.Duration(rapid.Int64Range(1, 1<<61).Draw(t, "limit"))
		doublings := rapid.IntRange(-1, 200).Draw(t, "doublings")
		want := min(first, limit)
		for range doublings {
			want = min(2*want, limit)
		}
		if got := Exponential(first, limit, doublings); got != want {
			t.Fatalf("Exponential = %d, want %d", got, want)
		}
		if got := Jitter(want); got < want/2 || got > want {
			t.Fatalf("Jitter(%d) = %d", want, got)
		}
	})
}

func TestSleepEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
		defer cancel()
		start := time.Now()
		if err := Sleep(ctx, time.Minute); err != nil {
			t.Fatal(err)
		}
		err := Sleep(ctx, time.Minute)
		if !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != 90*time.Second {
			t.Errorf("Sleep = %v after %v", err, time.Since(start))
		}
	})
}
