package control

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"testing"

	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/objstore"
)

// echoWarmer reports what it was asked to do.
type echoWarmer struct{ fakeNode }

func describeRequest(action warm.Action, t *warm.Target, options map[string]string) string {
	return fmt.Sprint(action, t.Sources, sha256.Sum256(t.List), options)
}

func (f *echoWarmer) Warm(_ context.Context, action warm.Action, t *warm.Target, options map[string]string, report func(*warm.Status) error) error {
	if err := report(&warm.Status{Description: describeRequest(action, t, options)}); err != nil || action != warm.Evict {
		return err
	}
	return fmt.Errorf("evict: %w", objstore.ErrPermission)
}

func TestWarmUpRoundTrip(t *testing.T) {
	c := serve(t, &echoWarmer{})
	target := &warm.Target{Sources: []string{"s3://b/x"}, List: bytes.Repeat([]byte("abc"), listPartBytes+1)}
	options := map[string]string{"profile": "p"}
	for action, want := range map[warm.Action]error{warm.Load: nil, warm.Evict: objstore.ErrPermission} {
		var got string
		err := c.Warm(t.Context(), action, target, options, func(s *warm.Status) error { got = s.Description; return nil })
		if !errors.Is(err, want) || got != describeRequest(action, target, options) {
			t.Errorf("%s: the node got %q: %v", action, got, err)
		}
	}
	enough := errors.New("enough")
	leave := func(*warm.Status) error { return enough }
	if err := c.Warm(t.Context(), warm.List, &warm.Target{}, nil, leave); !errors.Is(err, enough) {
		t.Errorf("with a failing callback: %v", err)
	}
	target.List = make([]byte, warm.MaxListBytes+1)
	if err := c.Warm(t.Context(), warm.Load, target, nil, leave); !errors.Is(err, ErrUsage) {
		t.Errorf("with a list that is too long: %v", err)
	}
}
