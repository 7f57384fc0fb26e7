package mem

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

const (
	// heapIdleTime is the time without a garbage collection after which the process counts as idle.
	heapIdleTime = 30 * time.Second
	// garbagePerCore keeps the rate of collections the same however many cores allocate.
	garbagePerCore = 4 << 20
	// minHeapBytes is the heap from which the runtime computes its goal if less is live.
	minHeapBytes = 4 << 20
)

// SpaceCollections makes garbage collections less frequent, until ctx is done. It delays each collection until there is
// 4 MiB of garbage per core, or maxBytes if that is less. The setting is process-wide. SpaceCollections does nothing if
// GOGC is set.
//
// By default, the runtime collects whenever the heap has doubled. The heap is small because cached data is outside it,
// so a machine with many cores would collect about 100 times a second. A large heap is still collected when it doubles,
// and the memory limit still applies.
func SpaceCollections(ctx context.Context, maxBytes int64) {
	if os.Getenv("GOGC") != "" {
		return
	}
	for current := 100; ; {
		garbageBytes := min(maxBytes, garbagePerCore*int64(runtime.GOMAXPROCS(0)))
		scannedBytes := metric("/gc/heap/live:bytes") + metric("/gc/scan/stack:bytes")
		percent := int(max(100, garbageBytes*100/max(minHeapBytes, int64(scannedBytes))))
		if percent != current { // setting it stops the world
			debug.SetGCPercent(percent)
			current = percent
		}
		if backoff.Sleep(ctx, time.Second) != nil {
			return
		}
	}
}

// TrimIdleHeap releases the free part of the Go heap to the system whenever the process is idle, until ctx is done.
// Otherwise the runtime would keep enough memory for one collection cycle's garbage. The effect is process-wide.
func TrimIdleHeap(ctx context.Context) {
	for {
		before := collections()
		if backoff.Sleep(ctx, heapIdleTime) != nil {
			return
		}
		if collections() == before {
			debug.FreeOSMemory()
		}
	}
}

// collections returns the number of completed garbage collections.
func collections() uint64 { return metric("/gc/cycles/total:gc-cycles") }

func metric(name string) uint64 {
	samples := []metrics.Sample{{Name: name}}
	metrics.Read(samples)
	return samples[0].Value.Uint64()
}
