package cache

import (
	"testing"
	"time"
)

func TestLinkIsFullOnlyNearItsKnownSpeed(t *testing.T) {
	const rate = 100e6
	var m linkMeter
	for i := range 200 {
		m.add(time.Unix(1, 0).Add(time.Duration(i)*10*time.Millisecond), rate/100)
	}
	for link, want := range map[float64]bool{0: false, 1.1 * rate: true, 2 * rate: false} {
		if m.fills(link) != want {
			t.Errorf("at %g B/s, a link of %g B/s is full = %t", rate, link, !want)
		}
	}
}
