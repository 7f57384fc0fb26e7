package mem

import (
	"runtime"
	"runtime/debug"
	"testing"
	"testing/synctest"
	"time"
)

func retainedHeapBytes() uint64 {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.HeapSys - stats.HeapReleased
}

func TestOnlyAnIdleHeapIsTrimmed(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	synctest.Test(t, func(t *testing.T) {
		const garbageBytes = 64 << 20
		go TrimIdleHeap(t.Context())
		time.Sleep(heapIdleTime / 2)
		runtime.GC()
		runtime.KeepAlive(make([]byte, garbageBytes))
		time.Sleep(heapIdleTime)
		busy := retainedHeapBytes()
		if busy < garbageBytes {
			t.Fatal("the heap was trimmed in a period with a collection")
		}
		time.Sleep(heapIdleTime)
		if idle := retainedHeapBytes(); idle > busy-garbageBytes/2 {
			t.Errorf("an idle process kept %d of %d bytes", idle, busy)
		}
	})
}
