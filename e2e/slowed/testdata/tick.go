package time

import "sync/atomic"

// A Ticker sets a timer for each tick, because the real length of its period changes when the clock slows down.
type Ticker struct {
	C <-chan Time

	timer  *Timer
	period atomic.Int64 // 0 while stopped
}

func NewTicker(d Duration) *Ticker {
	c := make(chan Time, 1)
	t := &Ticker{C: c}
	t.timer = AfterFunc(Hour, func() {
		period := Duration(t.period.Load())
		if period == 0 {
			return
		}
		t.timer.Reset(period)
		select {
		case c <- Now():
		default:
		}
	})
	t.Reset(d)
	return t
}

func (t *Ticker) Stop() {
	t.period.Store(0)
	t.timer.Stop()
}

func (t *Ticker) Reset(d Duration) {
	t.period.Store(int64(d))
	t.timer.Reset(d)
}

func Tick(d Duration) <-chan Time { return NewTicker(d).C }
