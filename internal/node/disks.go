package node

import (
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/config"
)

// diskFloor returns the space to leave free on each file system.
func diskFloor(cfg config.Config) disk.Floor {
	return disk.Floor{
		Bytes:        int64(cfg.MinFree.Bytes),
		Percent:      cfg.MinFree.Percent,
		InodePercent: cfg.MinFree.InodePercent(),
	}
}

// openDisks opens the configured cache directories.
func openDisks(cfg config.Config, arena *mem.Arena, history *evict.History, log *slog.Logger) (*disk.Set, error) {
	verify := disk.VerifyAuto
	if cfg.VerifyReads == "always" {
		verify = disk.VerifyAlways
	}
	var dirs []disk.Config
	for _, c := range cfg.CacheDirs {
		dirs = append(dirs, disk.Config{
			Path: c.Path, Geometry: cfg.Geometry(), SizeBytes: int64(c.Budget),
			Floor: diskFloor(cfg), RelayBytes: int64(cfg.RelayReserve),
			CallTimeout: time.Duration(cfg.DiskTimeout), Verify: verify,
			ScrubRate: int64(cfg.ScrubRate), Arena: arena,
			ProtectFor: time.Duration(cfg.ProtectFor), History: history,
		})
	}
	return disk.OpenSet(dirs, log)
}

// diskTier adapts disks for the cache. It returns nil if there are none.
func diskTier(disks *disk.Set) cache.Tier {
	if len(disks.Dirs()) == 0 {
		return nil
	}
	var _ cache.WholeTier = disks
	return cache.TierOf(disks)
}

// connectDiskBudget charges the node's disk budget to the first cache directory, which holds all files other than
// cached objects. A node without cache directories uses the temporary directory instead. Each further cache directory
// gets its own budget, for staged files.
func (n *Node) connectDiskBudget() {
	dirs := n.disks.Dirs()
	if len(dirs) == 0 {
		floor := diskFloor(n.cfg).ForSaves()
		n.budget.SetDisk(disk.Plain{Path: os.TempDir(), Floor: floor, Budget: n.budget, Reclaim: n.disks.Reclaim})
		return
	}
	dirs[0].SetBudget(n.budget)
	for _, d := range dirs[1:] {
		space := budget.New()
		d.SetBudget(space)
		n.moreDisks = append(n.moreDisks, staging.Disk{Dir: d.Path(), Budget: space})
	}
}

// stagingArea returns the area for files that are being written. By default it spans the cache
// directories.
//
// A --staging-dir has its own budget, because it is not part of a cache directory's size. It may leave less free space
// than the cache does, so a cache on the same file system shrinks to make room for it.
func (n *Node) stagingArea() *staging.Area {
	area := &staging.Area{Dir: n.cfg.StagingDir, Quota: int64(n.cfg.StagingQuota), Budget: n.budget}
	if area.Dir == "" {
		n.stageInCache(area)
		return area
	}
	floor := diskFloor(n.cfg).ForSaves()
	area.Budget = budget.New()
	area.Budget.SetDisk(disk.Plain{Path: area.Dir, Floor: floor, Budget: area.Budget, Reclaim: n.disks.Reclaim})
	return area
}

// stageInCache makes area span the cache directories. New files go to the healthy directories that pass
// [staging.CheckDir], or to the first directory if there are none.
func (n *Node) stageInCache(area *staging.Area) {
	dirs := n.disks.Dirs()
	if len(dirs) == 0 {
		return
	}
	area.Dir = dirs[0].Path()
	area.MoreDisks = n.moreDisks
	suitable := make(map[string]*disk.Dir)
	for _, d := range dirs {
		err := staging.CheckDir(d.Path())
		if err == nil {
			suitable[d.Path()] = d
		} else if len(dirs) > 1 {
			n.log.Info("avoiding a cache directory for files being written", "dir", d.Path(), "reason", err)
		}
	}
	area.Usable = func(path string) bool { return suitable[path] != nil && suitable[path].State() == disk.Normal }
}

// policyChanged tells the caches that data may have changed its eviction class.
func (n *Node) policyChanged() {
	n.disks.PolicyChanged()
	n.cache.PolicyChanged()
}

// holdsOwnedData implements [rebalance.Config.HoldsData].
func (n *Node) holdsOwnedData() bool {
	select {
	case <-n.cluster.Joined():
	default:
		return false // the ring still assigns everything to this node
	}
	if len(n.disks.Dirs()) == 0 {
		return true // memory has no copies that could be mistaken for owned data
	}
	return slices.ContainsFunc(n.disks.Dirs(), (*disk.Dir).HasData)
}

// lastRefusal returns when data in use last left no room for data that this node had downloaded.
func (n *Node) lastRefusal() time.Time {
	last := n.cache.Stats().LastRefusal.Load()
	for _, d := range n.disks.Dirs() {
		last = max(last, d.Stats().LastRefusal.Load())
	}
	return time.Unix(0, last)
}
