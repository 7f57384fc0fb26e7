package node

import (
	"log/slog"
	"time"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/internal/config"
)

// floorInodes is the number of inodes left free on a cache directory's file system.
const floorInodes = 1024

// openDisks opens the configured cache directories.
func openDisks(cfg config.Config, arena *mem.Arena, log *slog.Logger) (*disk.Set, error) {
	verify := disk.VerifyAuto
	if cfg.VerifyReads == "always" {
		verify = disk.VerifyAlways
	}
	var dirs []disk.Config
	for _, c := range cfg.CacheDirs {
		dirs = append(dirs, disk.Config{
			Path: c.Path, Geometry: cfg.Geometry(), BudgetBytes: int64(c.Budget),
			FloorBytes: int64(cfg.MinFree), FloorInodes: floorInodes, RelayBytes: int64(cfg.RelayReserve),
			CallTimeout: time.Duration(cfg.DiskTimeout), Verify: verify,
			ScrubRate: int64(cfg.ScrubRate), Arena: arena,
		})
	}
	return disk.OpenSet(dirs, log)
}

// diskTier adapts disks for the cache. It returns nil if there are none.
func diskTier(disks *disk.Set) cache.Tier {
	if len(disks.Dirs()) == 0 {
		return nil
	}
	return cache.TierOf(disks)
}
