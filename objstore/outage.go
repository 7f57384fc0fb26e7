package objstore

import (
	"context"
	"time"
)

// OverdueAfter is how long a metadata request may take before an [OutageProbe] checks the origin.
const OverdueAfter = 2 * time.Second

// An OutageProbe reports whether an origin is down. An origin that is only slow or throttling is
// not down, so the duration of a request never decides that alone.
type OutageProbe func(context.Context) bool

// Watch returns a channel that is closed when the probe finds the origin down. It probes every
// [OverdueAfter] until stop is called or ctx is done. A nil probe never finds an outage.
func (isDown OutageProbe) Watch(ctx context.Context) (down <-chan struct{}, stop func()) {
	if isDown == nil {
		return nil, func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	confirmed := make(chan struct{})
	go func() {
		for {
			select {
			case <-time.After(OverdueAfter):
			case <-ctx.Done():
				return
			}
			if isDown(ctx) {
				close(confirmed)
				return
			}
		}
	}()
	return confirmed, cancel
}
