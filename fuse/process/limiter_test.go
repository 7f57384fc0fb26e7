package process

import (
	"os"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/meter"
)

func TestLimiterRestsAfterCostlyInspections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers, cost = 10, 5 * time.Millisecond
		l := make(Limiter, 1)
		start := time.Now()
		var all sync.WaitGroup
		for range callers {
			all.Go(func() {
				Inspect(l, func() (spins int) {
					for end := meter.ThreadCPUTime() + cost; meter.ThreadCPUTime() < end; {
						spins++
					}
					return spins
				})
			})
		}
		all.Wait()
		if rest := time.Since(start); rest < 2*callers*cost {
			t.Errorf("the slot has rested for %v", rest)
		}
	})
}

func TestIDOfEveryThread(t *testing.T) {
	threads, err := os.ReadDir("/proc/self/task")
	check(t, err)
	for _, entry := range threads {
		thread, _ := strconv.Atoi(entry.Name())
		if id, err := ID(uint32(thread)); int(id) != os.Getpid() {
			t.Errorf("thread %d is of process %d: %v", thread, id, err)
		}
	}
	if _, err := ID(0); !Gone(err) {
		t.Errorf("thread 0: %v", err)
	}
}
