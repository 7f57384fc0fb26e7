package meter

import (
	"math"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// work runs operations of one block, one after the other.
func work(m *Meter, count int, each time.Duration) {
	for range count {
		m.Begin()
		time.Sleep(each)
		m.End(1)
	}
}

func TestOverlappingAndIdleTimeDoNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		var workers sync.WaitGroup
		for range 4 {
			workers.Go(func() { work(&m, 10, 10*time.Millisecond) })
		}
		workers.Wait()
		time.Sleep(time.Hour)
		want := Reading{Blocks: 40, Busy: 100 * time.Millisecond, Slowest: 400}
		if got := m.Read(); got != want {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}

func TestSlowestPeriodIsRememberedForAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m Meter
		wantSlowest := func(want float64) {
			t.Helper()
			if got := m.Read().Slowest; math.Abs(got/want-1) > 0.25 {
				t.Errorf("Slowest is %.0f, want about %.0f", got, want)
			}
		}
		work(&m, 50, 10*time.Millisecond)
		work(&m, 500, time.Millisecond)
		wantSlowest(100)
		work(&m, 10_000, time.Millisecond)
		wantSlowest(100)
		time.Sleep(time.Minute)
		wantSlowest(1000)
		m.Begin() // hangs
		time.Sleep(time.Second)
		wantSlowest(1)
	})
}
