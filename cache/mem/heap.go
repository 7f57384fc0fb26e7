package mem

import (
	"context"
	"runtime/debug"
	"runtime/metrics"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

// heapIdleTime is the time without a garbage collection after which the process counts as idle.
const heapIdleTime = 30 * time.Second

// TrimIdleHeap returns the free part of the Go heap to the system whenever the process is idle, until ctx is
// done. The runtime alone keeps about twice the live heap. The effect is process-wide.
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
func collections() uint64 {
	samples := []metrics.Sample{{Name: "/gc/cycles/total:gc-cycles"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64()
}
