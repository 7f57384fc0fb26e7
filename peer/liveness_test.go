package peer

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/backoff"
)

func TestOverloadedNodeWaitsLongerForPeers(t *testing.T) {
	const slow = 2 * probeTimeout
	for _, tt := range []struct {
		name                   string
		suspect, latest, other time.Duration // ping times
		responsive             bool
		took                   time.Duration
	}{
		{"one member is slow", slow, 0, 0, false, probeTimeout},
		{"two members are frozen", time.Hour, time.Hour, 0, false, probeTimeout},
		{"all members seem slow", slow, slow, slow, true, slow},
		{"the extension is bounded", time.Hour, time.Hour, time.Hour, false, 4 * probeTimeout},
	} {
		synctest.Test(t, func(t *testing.T) {
			pings := map[string]time.Duration{"suspect": tt.suspect, "latest": tt.latest, "other": tt.other}
			l := newLiveness(func(ctx context.Context, id string) error { return backoff.Sleep(ctx, pings[id]) })
			defer l.close()
			l.member("other").markActive()
			time.Sleep(time.Millisecond)
			l.member("latest").markActive()
			start := time.Now()
			if got := l.check(t.Context(), "suspect", probeTimeout); got != tt.responsive || time.Since(start) != tt.took {
				t.Errorf("%s: check = %v after %v, want %v after %v", tt.name, got, time.Since(start), tt.responsive, tt.took)
			}
		})
	}
}
