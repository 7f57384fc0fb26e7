package mem

import (
	"math"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// Limit returns the tightest cgroup (v1 or v2) memory limit of this process in bytes. It reports
// false if there is none or it cannot be read.
func Limit() (bytes int64, ok bool) {
	n, err := memlimit.FromCgroup()
	if err != nil || n == 0 || n > math.MaxInt64 {
		return 0, false
	}
	return int64(n), true
}

const (
	arenaShare    = 3        // the arena gets 1/arenaShare of the memory that is not fixed
	maxArenaBytes = 4 << 30  // more buffers do not increase throughput
	heapPercent   = 90       // of the remainder; GOMEMLIMIT does not count kernel memory
	minGoBytes    = 32 << 20 // a smaller heap is collected almost continuously
)

// A Budget divides a memory limit, in bytes.
type Budget struct {
	ArenaBytes int64 // for [New]
	GoMemLimit int64 // for debug.SetMemoryLimit
}

// Plan divides limitBytes, of which fixedBytes are used outside the arena and the Go heap. If the
// limit is too small, Plan returns a workable budget that exceeds it.
func Plan(limitBytes, fixedBytes int64) Budget {
	rest := max(0, limitBytes-max(0, fixedBytes))
	arena := min(rest/arenaShare, maxArenaBytes)
	return Budget{ArenaBytes: arena, GoMemLimit: max(minGoBytes, (rest-arena)/100*heapPercent)}
}
