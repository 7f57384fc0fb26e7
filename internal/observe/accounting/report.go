package accounting

import (
	"fmt"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore"
)

// maxErrorBytes keeps a report far below the kernel's limit of 64 KiB for an extended attribute.
const maxErrorBytes = 1024

func newPeriod(c Counters, length time.Duration, now Conditions) *report.Period {
	p := &report.Period{
		Seconds: length.Seconds(), ActiveSeconds: c.Active.Seconds(), WaitShare: c.waitShare(),
		WaitSeconds: make(map[string]float64), Bytes: make(map[string]int64),
		ReadBytes: c.ReadBytes(), EstimatedBytes: c.EstimatedBytes, OriginBytes: c.OriginBytes,
		WrittenBytes: c.WrittenBytes, Opens: c.Opens, Reads: c.ReadCount(), Errors: c.Errors,
		CachedOpens:       c.CachedOpens,
		ReadMedianSeconds: c.readQuantile(0.5).Seconds(), ReadP99Seconds: c.readQuantile(0.99).Seconds(),
	}
	p.Bottleneck, p.Reason, p.Advice = judge(c, now)
	p.SavedBytes, p.HitRatio = report.Savings(p.ReadBytes, max(c.OriginBytes, c.Bytes[activity.FromOrigin]))
	for cause := range activity.NumCauses {
		p.WaitSeconds[cause.String()] = c.Waited[cause].Seconds()
	}
	for from := range activity.NumSources {
		p.Bytes[from.String()] = c.Bytes[from]
	}
	p.OriginRequests = make(map[string]int64)
	for op := range objstore.NumOps {
		if op == objstore.OpGet || !now.Names.Writable { // a writable mount sends its own lookups
			p.OriginRequests[op.String()] = c.OriginRequests[op]
		}
	}
	return p
}

// Conditions holds the facts that a mount's report needs in addition to its [Counters], such as outages and settings.
type Conditions struct {
	OriginDownSince time.Time        // zero unless the mount's bucket has an outage
	DiskFailed      bool             // a cache directory of the node is not in its normal state
	CacheInMemory   bool             // all cache directories of the node are on tmpfs
	Upload          *report.Upload   // may be nil
	UploadRemedy    string           // advice on how to fix Upload.Error, if any is known
	LastWarmUp      time.Time        // when the node last fetched data for any warm-up
	LastRefusal     time.Time        // when the node last had no room for a download; the ring fills all owners alike
	BusyForPeers    time.Time        // when downloads for other nodes last shared a saturated link
	MaxOriginRate   int64            // the cluster's limit in bytes per second, or 0
	LastThrottled   time.Time        // when that limit last held up this node
	FailedSaves     string           // the latest files that were not stored, or ""
	Notices         []string         // further problems
	SlowMembers     []*report.Member // the slow members that the mount's reads avoid
	PeerDurability  bool
	Prefetch        string // the mount's prefetch mode
	Names           Names
	Sizes           func() Sizes // may be nil; its cost grows with the cluster, and it can wait for a disk

	drive          string // the cache directory to which the latest drive wait was attributed
	onlyHits       bool   // the latest reads needed no data from the origin; see meter.noteReads
	readsShards    bool   // the mount has opened shards of a dataset
	readsWeights   bool   // the mount has opened a model or a checkpoint
	failedRecently bool   // see LastError
}

// Sizes holds the size of a mount's dataset and the cache space that is available for it, in bytes.
type Sizes struct {
	Listed        int64 // the total size of the files that the mount has listed so far
	Cache         int64 // the cache capacity of the nodes that the mount reads from
	Quota         int64 // 0 means none
	CachesNothing bool  // the mount's cache policy is none
	Contended     bool  // the files may not fit beside other datasets that are mounted or pinned
}

// Names holds the settings that determine how often a mount asks the origin for metadata and permissions.
type Names struct {
	Consistency string        // the mount's consistency mode
	TTL         time.Duration // how long metadata stays valid in the consistency mode "ttl"
	Snapshot    bool
	Writable    bool
	Authorizes  bool // each file needs the origin's permission
	StrictAuth  bool // the permission expires after --auth-ttl, even for a small file
	KeysRenewed bool // the keys have been renewed, so each file needs permission again
}

func (c Conditions) problems(recentErrors int64) (problems []string) {
	if !c.OriginDownSince.IsZero() {
		problems = append(problems, fmt.Sprintf("the origin has not responded for %v; only cached data is readable",
			time.Since(c.OriginDownSince).Round(time.Second)))
	}
	if c.Upload.GetError() != "" {
		problems = append(problems, "the upload is stuck: "+c.Upload.Error)
	}
	if c.FailedSaves != "" {
		problems = append(problems, "not saved: "+c.FailedSaves)
	}
	if c.DiskFailed {
		problems = append(problems, "a cache disk of this node is not working normally")
	}
	for _, m := range c.SlowMembers {
		problems = append(problems, m.Slowness())
	}
	if recentErrors > 0 {
		problems = append(problems, fmt.Sprintf("failed requests: %d; the node's log has the cause", recentErrors))
	}
	return append(problems, c.Notices...)
}
