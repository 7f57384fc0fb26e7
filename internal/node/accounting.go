package node

import (
	"cmp"
	"encoding/json"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/observe/doctor"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/origin"
	"github.com/shardwell/shardwell/peer/slow"
)

// accountedMounts lists the mounts for [accounting.NewLedger].
func (n *Node) accountedMounts() (list []accounting.Mount) {
	for _, m := range n.mounts.All() {
		list = append(list, accounting.Mount{
			Session: m.Session, Namespace: m.Namespace(), URI: m.URI, OfTenant: m.Tenant != "" || !m.Principal.IsNode(),
			Conditions: func() accounting.Conditions { return n.conditionsOf(m) },
		})
	}
	return list
}

// accountedDrives implements [accounting.Ledger.Drives].
func (n *Node) accountedDrives() (list []accounting.Drive) {
	for _, d := range n.disks.Dirs() {
		list = append(list, accounting.Drive{
			Path: strings.ToValidUTF8(d.Path(), "?"), Stalled: d.Stats().Stalled.Load(),
			Calls: d.Calls(), Written: d.Stats().StoredBytes.Load(), Read: d.Stats().ReadBytes.Load(),
		})
	}
	return list
}

// checkDisksAfterFault tests the cache disks if a program has just got an error. Saves bypass the cache's record of
// failures, so a node that only saves would otherwise call a dead disk normal.
func (n *Node) checkDisksAfterFault() {
	total := n.ledger.Total()
	if age, failed := total.FaultAge(); !failed || age > 2*unsavedInterval {
		return
	}
	for _, d := range n.disks.Dirs() {
		if d.State() == disk.Normal || d.State() == disk.Unstable { // the others are probed anyway
			d.Check()
		}
	}
}

// linkRate implements [cache.Config.LinkRate].
func (n *Node) linkRate() float64 {
	var self netip.Addr
	for _, m := range n.cluster.Group.Members() {
		if m.Self {
			self = m.Addr.Addr()
		}
	}
	return doctor.LinkRate(self)
}

// throttledTTL exceeds the interval at which the limit on the origin's rate reports that it is reached.
const throttledTTL = 10 * time.Second

// originPath implements [cache.Config.OriginPath].
func (n *Node) originPath(b objstore.Bucket) objstore.Path {
	path := n.origins.Path(b)
	if time.Since(n.rateLimits.Origin(objstore.Endpoint(b.Origin)).LastThrottled()) < throttledTTL {
		path.Throttled = true
	}
	return path
}

// isOnDrive reports whether d is on any file system but tmpfs.
func isOnDrive(d *disk.Dir) bool {
	var st unix.Statfs_t
	return unix.Statfs(d.Path(), &st) != nil || st.Type != unix.TMPFS_MAGIC
}

func (n *Node) conditionsOf(m *mount.Mount) (c accounting.Conditions) {
	for _, o := range n.origins.Health().Outages() {
		if o.Phase == origin.Down && o.Bucket.Shared() == m.Bucket.Shared() {
			c.OriginDownSince = o.Since
		}
	}
	c.DiskFailed = len(n.disks.Faulty()) > 0 ||
		slices.ContainsFunc(n.disks.Dirs(), func(d *disk.Dir) bool { return d.State() != disk.Normal })
	c.CacheInMemory = n.cacheInMemory
	scope := slow.OriginScope(m.Bucket, m.Principal.Identity())
	c.SlowMembers = n.admin.SlowMembers(func(id string) *slow.Exclusion {
		return cmp.Or(n.admin.Slow.Find(id, scope), n.admin.Slow.Find(id, slow.Relaying))
	})
	c.LastWarmUp = time.Unix(n.pull.Stats().LastFetch.Load(), 0)
	if m.Tuning().CachePolicy != evict.None.String() {
		c.LastRefusal = n.lastRefusal()
	}
	c.BusyForPeers = time.Unix(n.cache.Stats().BusyForPeers.Load(), 0)
	c.MaxOriginRate = int64(n.cfg.MaxOriginRate)
	c.LastThrottled = n.rateLimits.Origin(objstore.Endpoint(m.Bucket.Origin)).LastThrottled()
	c.FailedSaves = m.Session.FailedSaves()
	c.Notices = m.Session.Notices()
	c.PeerDurability = m.Generation != ""
	c.Prefetch = m.Tuning().Prefetch
	c.Names = accounting.Names{
		Consistency: m.Options.Consistency.Mode, TTL: m.Options.Consistency.TTL,
		Snapshot: m.Options.Snapshot != "", Writable: m.Options.Writable,
		Authorizes: m.Principal.AuthTTL() > 0, StrictAuth: n.cfg.StrictAuth, KeysRenewed: m.Principal.Renewed(),
	}
	c.Sizes = func() accounting.Sizes {
		_, listed := m.Session.Listed()
		capacity := n.downloadLimit(config.Tuning{})
		return accounting.Sizes{
			Listed: listed, Cache: capacity, Quota: m.Tuning().QuotaBytes,
			CachesNothing: m.Tuning().CachePolicy == evict.None.String(),
			Contended: float64(listed) >= n.freeShare()*float64(capacity) &&
				n.policy.Registry.RetainsOtherThan(m.Dataset()),
		}
	}
	c.Upload = new(report.Upload)
	if m.Backlog != nil {
		b := m.Backlog()
		c.Upload = &report.Upload{Changes: b.Changes, Bytes: b.Bytes, AgeSeconds: b.AgeSeconds, Error: b.Error}
	}
	if w := m.Session.Waiting(); w.Files > 0 {
		c.Upload.Changes += int64(w.Files)
		c.Upload.Bytes += w.Bytes
		c.Upload.AgeSeconds = max(c.Upload.AgeSeconds, time.Since(w.Since).Seconds())
		c.Upload.Error = w.String()
		_, c.UploadRemedy = w.Advice()
	}
	return c
}

// freeShare estimates the fraction of the zone's cache that a warm-up can fill without evicting owned data. The ring
// fills the owners evenly, so this node stands for all. A node that owns nothing cannot tell, and returns 0.
func (n *Node) freeShare() float64 {
	if n.cfg.NoOwner {
		return 0
	}
	return float64(n.freeCacheBytes()) / float64(max(1, dataset.Capacity(n.disks, 0)))
}

func (n *Node) freeCacheBytes() (free int64) {
	for _, d := range n.disks.Dirs() {
		owned, _ := d.Capacity()
		free += max(0, d.Warmable().Bytes-owned)
	}
	return free
}

// mountStatus returns the report of m as JSON, or "" if m has been unmounted.
func (n *Node) mountStatus(m *mount.Mount) string {
	st, ok := n.ledger.Report(m.Session)
	if !ok {
		return ""
	}
	if m.Options.Consistency.Mode != config.ConsistencyOpen { // which is meant for files that change
		st.ChangingFile = strings.ToValidUTF8(m.Session.Changing(), "?")
	}
	for _, d := range n.admin.DiskReports() { // not in conditionsOf, because it can wait for a disk
		if d.ShrunkFromBytes > 0 {
			st.Problems = append(st.Problems, d.Shrinkage())
		}
	}
	st.Node = n.totals(m)
	var text strings.Builder
	_ = json.NewEncoder(&text).Encode(report.JSON(st)) // all its numbers are finite
	return text.String()
}

func (n *Node) totals(m *mount.Mount) *report.NodeTotals {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // fails only for invalid arguments
	return &report.NodeTotals{
		Id: n.id, Zone: n.cfg.Zone, CpuSeconds: time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds(),
		CrossZoneBytes: n.cluster.peers.Stats().CrossZoneBytes.Load(), ZoneCacheBytes: n.downloadLimit(m.Tuning()),
		OriginBytes: n.cache.Stats().FetchedBytes[cache.FromOrigin].Load(), FreeCacheBytes: n.freeCacheBytes(),
	}
}
