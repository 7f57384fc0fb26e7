package process

import (
	"fmt"
	"testing"
	"testing/synctest"
)

func TestBlockedReadsAreBoundedByCgroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlots()
		blocked := 0
		for range 1000 {
			if _, err := s.acquire(func() string { return "hostile" }); err == nil {
				blocked++
			}
		}
		refused := 0
		for i := range 1000 {
			release, err := s.acquire(func() string { return fmt.Sprint(i) })
			if err != nil {
				refused++
				continue
			}
			release()
		}
		if blocked != sharedSlots+classSlots || refused > 40 { // four are expected to share its class
			t.Errorf("one cgroup blocked %d threads, and %d of 1000 others were refused", blocked, refused)
		}
	})
}
