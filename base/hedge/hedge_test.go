package hedge

import (
	"testing"
	"time"
)

func TestDelayFollowsMedian(t *testing.T) {
	var e Estimator
	if d, ok := e.Delay(1); ok || d != MinDelay {
		t.Errorf("Delay without samples = %v, %v; want %v, false", d, ok, MinDelay)
	}
	for _, tt := range []struct{ typical, want time.Duration }{
		{time.Second, 6 * time.Second},
		{time.Millisecond, MinDelay},
	} {
		for range sampleCount {
			e.Observe(tt.typical)
			e.Observe(tt.typical)
			e.Observe(time.Hour)
		}
		if d, ok := e.Delay(3); !ok || d != tt.want {
			t.Errorf("median %v: Delay(3) = %v, %v; want %v, true", tt.typical, d, ok, tt.want)
		}
	}
}

// The throttle allows one hedge in ten after a first burst. One in twenty left a job waiting when 5% of the
// requests were slow.
func TestThrottleLimitsHedges(t *testing.T) {
	var b Throttle
	hedges := 0
	for range 1000 {
		b.Record()
		if b.Allow(1) {
			hedges++
		}
	}
	if hedges != 107 {
		t.Errorf("1000 requests allowed %d hedges, want 107", hedges)
	}
}
