package mem

import (
	"io/fs"
	"math"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Limit returns the tightest cgroup (v1 or v2) memory limit of this process in bytes. It reports false if there is no
// limit or it cannot be read. It assumes that cgroups are mounted at /sys/fs/cgroup, rather than consulting the mount
// table, which tenants can influence.
func Limit() (bytes int64, ok bool) { return limitIn(os.DirFS("/")) }

// machineShare divides the machine's memory to give the default limit outside a cgroup. The rest is left for
// training jobs.
const machineShare = 4

// DefaultLimit returns the memory limit to use if none is configured, in bytes. That is the cgroup's limit if it is
// less than the machine's memory, and otherwise a quarter of the machine's memory.
func DefaultLimit() int64 {
	machine := Physical()
	if group, ok := Limit(); ok && group < machine {
		return group
	}
	return machine / machineShare
}

// Physical returns the size of the machine's memory in bytes.
func Physical() int64 {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return 1 << 30 // unreachable with a valid pointer
	}
	return int64(info.Totalram) * int64(info.Unit)
}

func limitIn(root fs.FS) (bytes int64, ok bool) {
	const unlimited = math.MaxInt64 / 2 // version 1 reports almost twice this
	bytes = unlimited
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // an error gives no groups
	for line := range strings.Lines(string(groups)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(line, ":")
		file := "memory.max"
		if slices.Contains(strings.Split(controllers, ","), "memory") {
			file = "memory.limit_in_bytes"
		}
		// A container may have its own group mounted at the top, and then lacks the directories below.
		dir := path.Join("sys/fs/cgroup", controllers)
		for name := range strings.SplitSeq(group, "/") {
			dir = path.Join(dir, name)
			text, _ := fs.ReadFile(root, path.Join(dir, file)) // an error gives no number
			if n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil && n > 0 {
				bytes = min(bytes, n)
			}
		}
	}
	if bytes == unlimited {
		return 0, false
	}
	return bytes, true
}

const (
	arenaShare    = 3        // the arena gets 1/arenaShare of the memory that is not fixed
	maxArenaBytes = 4 << 30  // beyond that, the arena grows only while a link needs it
	maxExtraBytes = 8 << 30  // with the above, what 200 Gbit/s carry in half a second
	heapPercent   = 90       // of the remainder; GOMEMLIMIT does not count kernel memory
	minGoBytes    = 32 << 20 // a smaller heap is collected almost continuously
)

// A Budget says how a memory limit is divided between the arena and the Go heap. All fields are in bytes.
type Budget struct {
	ArenaBytes int64 // for [New]
	ExtraBytes int64 // for [NewGrowable]; the arena borrows these bytes from the Go heap's share
	GoMemLimit int64 // for debug.SetMemoryLimit
}

// Divide splits limitBytes between the arena and the Go heap, after setting aside fixedBytes for other uses. If the
// limit is too small, Divide returns a workable budget that exceeds it.
func Divide(limitBytes, fixedBytes int64) Budget {
	rest := max(0, limitBytes-max(0, fixedBytes))
	arena := min(rest/arenaShare, maxArenaBytes)
	heap := max(minGoBytes, (rest-arena)/100*heapPercent)
	return Budget{ArenaBytes: arena, ExtraBytes: min(heap/2, maxExtraBytes), GoMemLimit: heap}
}
