package origin

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

func TestThrottlingMarksThePath(t *testing.T) {
	const step = 100 * time.Millisecond
	for _, tt := range []struct {
		name        string
		period      int // one of so many requests is throttled
		duration    time.Duration
		least, most time.Duration // for which the mark remains afterwards
	}{
		{"now and then", 10, time.Hour, 0, 0},
		{"brief burst", 1, 2 * time.Second, step, 2 * time.Second},
		{"lasting limit", 2, time.Hour, 55 * time.Second, time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := &Pool{
				health: newHealth(Config{Timeout: time.Minute, Logger: slog.New(slog.DiscardHandler)}, nil),
				hedger: objstore.NewHedger(time.Minute),
			}
			defer p.health.close()
			for i := range int(tt.duration / step) {
				var answer error
				if i%tt.period == 0 {
					answer = objstore.ErrThrottled
				}
				p.health.observe(t.Context(), testBucket, time.Now(), answer)
				time.Sleep(step)
			}
			start := time.Now()
			for p.Path(testBucket).Throttled && time.Since(start) < time.Hour {
				time.Sleep(step)
			}
			if remained := time.Since(start); remained < tt.least || remained > tt.most {
				t.Errorf("%s: the mark remained for %v, want %v to %v", tt.name, remained, tt.least, tt.most)
			}
		})
	}
}
