package mount

import (
	"testing"
	"testing/synctest"
	"time"
)

// A mount ends one pause after its last use. If the kernel refuses that, another pause follows.
func TestUndeclaredMountEndsOnlyAfterAPause(t *testing.T) {
	const pause = time.Minute
	for name, tt := range map[string]struct{ requests, open, busy, want time.Duration }{
		"idle":              {want: pause},
		"rare requests":     {requests: time.Hour, want: time.Hour + pause},
		"an open file":      {open: time.Hour, want: time.Hour + pause},
		"working directory": {busy: 90 * time.Second, want: 2 * pause},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			use := func() (int64, bool) {
				return int64(min(time.Since(start), tt.requests) / (50 * time.Second)), time.Since(start) <= tt.open
			}
			endWhenIdle(t.Context(), pause, use, func() bool { return time.Since(start) > tt.busy })
			if got := time.Since(start); got != tt.want {
				t.Errorf("%s: the mount ends after %v, want %v", name, got, tt.want)
			}
		})
	}
}
