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

func TestGarbageBetweenCollections(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for _, c := range []struct {
		cores                    int
		gogc                     string
		liveMiB, maxMiB, wantMiB int64
	}{
		{2, "", 16, 512, 16},
		{64, "", 16, 512, 256},
		{64, "", 16, 64, 64},
		{64, "", 128, 64, 128},
		{64, "100", 16, 512, 16},
	} {
		t.Setenv("GOGC", c.gogc)
		runtime.GOMAXPROCS(c.cores)
		debug.SetGCPercent(100)
		synctest.Test(t, func(t *testing.T) {
			runtime.GC()
			go SpaceCollections(t.Context(), c.maxMiB<<20)
			synctest.Wait()
			live := make([]byte, c.liveMiB<<20)
			runtime.GC()
			time.Sleep(time.Minute)
			got := int64(metric("/gc/heap/goal:bytes")-metric("/gc/heap/live:bytes")) >> 20
			if got < c.wantMiB*3/4 || got > c.wantMiB*5/4 {
				t.Errorf("%+v: the next collection follows %d MiB of garbage", c, got)
			}
			runtime.KeepAlive(live)
		})
	}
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
