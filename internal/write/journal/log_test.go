package journal

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestCanceledUpdateLeavesQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLog(Config{})
		l.writing <- struct{}{} // another update waits for the origin
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := l.Update(ctx, func(*State) error { return nil })
		if !errors.Is(err, context.DeadlineExceeded) || len(l.queue) > 0 {
			t.Errorf("Update = %v, with %d queued", err, len(l.queue))
		}
	})
}
