package node

import (
	"fmt"
	"os"
	"sync/atomic"
	"testing"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/config"
)

// Without disk space, a directory log continues in shared memory, which the Go runtime does not count.
func TestHeapLimitLeavesRoomForDirectoryLogs(t *testing.T) {
	t.Parallel()
	needMounts(t)
	const count, nameBytes = 5000, 220
	files := make(map[string][]byte)
	for i := range count {
		files[fmt.Sprintf("%0*d", nameBytes, i)] = nil
	}
	n := startCluster(t, newOrigin(t, files).URL(), 1, func(_ int, cfg *config.Config) { cfg.CacheDirs = nil })[0]
	var limit atomic.Int64
	n.FollowHeapLimit(limit.Store)
	before := limit.Load()

	n.budget.SetLimit(budget.DiskBytes, 0)
	entries, err := os.ReadDir(n.mountWith(t, "s3://data/", nil))
	if err != nil || len(entries) != count {
		t.Fatalf("listed %d names: %v", len(entries), err)
	}
	if fall := before - limit.Load(); fall < 1<<20 {
		t.Errorf("the heap limit fell by %d bytes for %d bytes of names", fall, count*nameBytes)
	}
}
