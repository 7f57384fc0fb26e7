package journal

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// A recoveringRegister accepts a write after a minute of retries.
type recoveringRegister struct{ objstore.Register }

func (recoveringRegister) Swap(ctx context.Context, _ string, _ []byte, _ string) (string, error) {
	select {
	case <-ctx.Done():
		return "", ctx.Err()
	case <-time.After(time.Minute):
		return "v2", nil
	}
}

func TestSharedWriteEndsWithAnyCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := unsignedLog(recoveringRegister{}, "")
		l.cfg.Cache.put(new(State), "v1", time.Now())
		killed, cancel := context.WithTimeout(t.Context(), time.Minute-time.Millisecond)
		defer cancel()
		change := func(*State) error { return nil }
		l.queue = append(l.queue, &update{ctx: killed, change: change, done: make(chan struct{})})
		if _, err := l.Update(t.Context(), change); !errors.Is(err, ErrContended) {
			t.Errorf("error = %v, want ErrContended", err)
		}
	})
}
