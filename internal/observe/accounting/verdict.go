package accounting

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// The bottlenecks: what limits the programs that use a mount.
const (
	Origin = "origin"
	Peers  = "peers"
	Disk   = "disk"
	CPU    = "cpu"
	Loader = "loader" // the programs themselves
	Idle   = "idle"   // too little activity to tell
)

const (
	// minActive is the activity that a verdict needs: about ten samples.
	minActive = time.Second
	// Storage is the bottleneck if processes wait for at least minWaitShare of the active time. In the training
	// benchmark, loader workers that wait for a third of their time still keep the accelerators busy.
	minWaitShare = 0.5
	// negligibleShare is the share of time spent waiting below which no change is worthwhile. Between this and
	// minWaitShare, a loader's queue of batches usually hides the waits, but the mount cannot see that.
	negligibleShare = 0.1
	// smallFileBytes is the mean file size below which a request to S3 takes longer than its data.
	smallFileBytes = 1 << 20
	// manyFiles is the minimum number of opens for which the mean file size is meaningful.
	manyFiles = 20

	// Origin traffic is excessive once it reaches twice the bytes read plus minExcessBytes. The margin covers the
	// read-ahead of a few streams.
	minExcessBytes = 64 << 20
	// longTTL is the longest TTL that the consistency mode auto chooses.
	longTTL = time.Hour

	// reachedShare is the share of --max-origin-rate from which one mount's downloads count as limited by it.
	reachedShare = 0.8

	warmFirst = "load the dataset before the job with `shardwell warm`"
	// pollAdvice names no option, because any other consistency would make a poller miss changes.
	pollAdvice = "nothing if the job polls for changes, since each open must then ask the origin; " +
		"read files that do not change through a second mount with the default options"
	checkOrigin = "check the origin and the network"
	makeRoom    = "enlarge the cache, or have root load the job's directory with `shardwell warm --force DIR`, " +
		"which evicts the least recently read data that is not pinned"
)

// An explanation describes a cause of waiting.
type explanation struct {
	cause                    activity.Cause
	bottleneck, what, advice string
}

var explanations = []explanation{
	{activity.Origin, Origin, "data from the origin", warmFirst},
	{activity.Metadata, Origin, "listings and lookups", ""}, // see Names.adviseOnLookups
	{activity.Upload, Origin, "saves to be uploaded", "save in the background or, if the other nodes are faster to " +
		"reach than the bucket, mount with `--durability peer`"},
	{activity.Peers, Peers, "data from other nodes", "check the network, and the disks and load of the other nodes"},
	{activity.Disk, Disk, "this node's cache disks", "check the disks for other load, or use more or faster ones"},
	{activity.CPU, CPU, "a CPU", "give the job and the Shardwell daemon more CPU time"},
}

// explainUncached returns the limit that is known to slow the uncached data of a period, or else usual.
func explainUncached(usual explanation, c Counters, now Conditions) explanation {
	e := explanation{activity.Origin, Origin, "data from the origin", warmFirst}
	// A node that downloads nothing itself is never throttled, but its mount can use up the limit.
	usesUpLimit := float64(c.OriginBytes) >= reachedShare*float64(now.MaxOriginRate)*c.Active.Seconds()
	switch {
	case now.MaxOriginRate > 0 && (usesUpLimit || time.Since(now.LastThrottled) < window):
		e.what += fmt.Sprintf(", which --max-origin-rate limits to %s/s for the cluster",
			humanize.IBytes(uint64(now.MaxOriginRate)))
		e.advice += ", or raise --max-origin-rate on all nodes"
	case time.Since(now.BusyForPeers) < window: // uncached data crosses the links of both its owner and its reader
		e.what += ", while this node's link was busy with downloads for other nodes"
		if !now.readsShards && !now.servesModel() { // other nodes will need the same files
			e.advice += " or, for a checkpoint of which each file has one reading node, mount with `--unshared`"
		}
	default:
		return usual
	}
	return e
}

// servesModel reports whether the mount reads weights with the options that docs/guides/serving.md recommends.
func (c Conditions) servesModel() bool {
	return c.readsWeights && (c.Prefetch == "whole" || c.Names.followsChanges())
}

// followsChanges reports whether a read-only mount was set up to see each change at once.
func (n Names) followsChanges() bool { return n.Consistency == "open" && !n.Writable }

// judge returns the bottleneck of a period, with a reason and advice. If the origin sent far more than was read, the
// advice addresses that excess, unless the job mostly waits for something else.
func judge(c Counters, now Conditions) (bottleneck, reason, advice string) {
	bottleneck, reason, advice = judgeWaits(c, now)
	if remedy := now.uploadRemedy(); remedy != "" && !c.waitsForOtherThan(activity.Upload) {
		return bottleneck, reason, remedy
	}
	if now.failedRecently && (bottleneck == Idle || bottleneck == Loader) { // a job that has failed does not wait
		return bottleneck, reason, "correct the last error, whose cause is in the node's log"
	}
	isDown := !now.OriginDownSince.IsZero()
	if now.Names.paysForRenewal(c) && !isDown && !c.waitsForOtherThan(activity.Metadata) {
		advice = "use a workload identity instead of temporary keys, " +
			"because each renewal of the keys costs one HEAD request for each cached small file"
	}
	if now.lacksRoomFor(c) && !isDown {
		reason += "; new data is not being cached, because the cache is full of data in use"
		remedy := cmp.Or(now.adviseOnSize(), makeRoom)
		switch {
		case now.DiskFailed: // its repair comes first
		case c.waitsForOtherThan(activity.Origin):
			advice += "; to cache new data, " + remedy
		default:
			advice = remedy
		}
	}
	read := c.maxReadBytes()
	if read == 0 || c.OriginBytes < 2*read+minExcessBytes {
		return bottleneck, reason, advice
	}
	reason += fmt.Sprintf("; the origin sent %.1f times the bytes read", float64(c.OriginBytes)/float64(read))
	if c.waitsForOtherThan(activity.Origin) || isDown {
		return bottleneck, reason, advice
	}
	return bottleneck, reason, adviseOnExcess(c, now)
}

// lacksRoomFor reports whether the downloads of a period are probably still being refused by a full cache.
func (c Conditions) lacksRoomFor(period Counters) bool {
	isRefusing := time.Since(c.LastRefusal) < window && c.LastRefusal.After(c.LastWarmUp)
	return isRefusing && period.OriginBytes > 0 && !c.onlyHits
}

// waitsForOtherThan reports whether storage is the job's bottleneck, and cause explains less than half of the waiting.
func (c Counters) waitsForOtherThan(cause activity.Cause) bool {
	return c.waitShare() >= minWaitShare && 2*c.Waited[cause] < c.TotalWait()
}

// adviseOnExcess names the cause of traffic that no reader has used.
func adviseOnExcess(c Counters, now Conditions) string {
	switch {
	case now.servesModel() && now.Prefetch == "whole":
		return "nothing: the model is being fetched ahead of its loader"
	case now.Prefetch == "whole":
		return "mount with `--prefetch auto`, unless the job will read the rest of its files"
	case 2*c.DownloadedBytes > c.OriginBytes:
		return "nothing if the job will read most of the dataset, which is being downloaded; " +
			"otherwise mount with `--prefetch partial`"
	case c.servedBytes()/max(1, c.ReadCount()) < chunk.DefaultBlockBytes || now.Prefetch == "random":
		return "read larger pieces or use the loader's own S3 reader, because each scattered read fetches whole blocks"
	case now.Prefetch == "partial":
		return "nothing if the job has just started; otherwise mount with `--prefetch random`, to fetch nothing ahead"
	}
	return "nothing if the job has just started; otherwise mount with `--prefetch partial`, to fetch less ahead"
}

// judgeWaits returns the verdict on the counters of a period. The origin can hold up even a job that does not wait: if
// requests fail during an outage or a stuck upload, or if the mount is idle and its saves still await upload.
func judgeWaits(c Counters, now Conditions) (bottleneck, reason, advice string) {
	switch {
	case c.Errors > 0 && !now.OriginDownSince.IsZero():
		return Origin, "requests failed because the origin does not respond", checkOrigin
	case c.Errors > 0 && now.Upload.GetError() != "":
		return Origin, "saves failed because the upload is stuck", now.uploadRemedy()
	case c.Active < minActive && now.Upload.GetAgeSeconds() > maxPause.Seconds():
		return Origin, fmt.Sprintf("saves have awaited upload for %.0fs", now.Upload.AgeSeconds),
			cmp.Or(now.uploadRemedy(), "keep the nodes running; if the upload is too slow, "+checkOrigin)
	case c.Active < minActive:
		return Idle, "the mount was hardly used", "nothing"
	}
	return explainWaits(c, now)
}

// explainWaits judges a mount that is in use. If processes waited for at least half of the active time, the bottleneck
// is what they waited for longest. Otherwise it is the loader.
func explainWaits(c Counters, now Conditions) (bottleneck, reason, advice string) {
	share := c.waitShare()
	reason = fmt.Sprintf("processes waited %.1fs of %.1fs (%.0f%%)", c.TotalWait().Seconds(), c.Active.Seconds(),
		100*share)
	if share < negligibleShare {
		return Loader, reason, "nothing: storage keeps up"
	}
	worst := slices.MaxFunc(explanations, func(a, b explanation) int {
		return cmp.Compare(c.Waited[a.cause], c.Waited[b.cause])
	})
	if worst.cause == activity.Disk && !canBlameDrive(c, now) {
		bottleneck = CPU
		if share < minWaitShare {
			bottleneck = Loader
		}
		return bottleneck, reason + ", mainly for this node's cache or a CPU", ""
	}
	if 2*c.Drive.Waited >= c.TotalWait() {
		worst = explainDrive(c, now.drive)
	}
	waitsForNetwork := worst.cause == activity.Origin || worst.cause == activity.Peers
	mostlyUncached := 2*c.Bytes[activity.FromOrigin] > c.servedBytes()
	if waitsForNetwork && mostlyUncached {
		worst = explainUncached(worst, c, now)
	}
	reason += ", mainly for " + worst.what
	bottleneck = worst.bottleneck
	advice = worst.advise(c, now)
	if now.DiskFailed && (worst.cause == activity.Origin || worst.cause == activity.Disk) {
		advice = "repair this node's cache disk; if that is not enough, " + advice
	}
	if share < minWaitShare {
		bottleneck = Loader
		advice = "nothing if the GPUs are busy; otherwise " + advice
	}
	if worst.cause == activity.Origin && now.onlyHits && now.adviseOnSize() == "" {
		advice = "nothing: the data now comes from the cache"
	}
	return bottleneck, reason, advice
}

// advise returns e.advice, unless the circumstances call for something else.
func (e explanation) advise(c Counters, now Conditions) string {
	if e.cause == activity.Origin && now.OriginDownSince.IsZero() {
		if advice := now.adviseOnSize(); advice != "" {
			return advice
		}
	}
	meanBytes := c.OpenedBytes / max(1, c.Opens)
	readsManyFiles := c.Opens >= manyFiles && c.OpenedBytes > c.WrittenBytes && !now.servesModel() // polls are opens
	switch {
	case e.bottleneck == Origin && !now.OriginDownSince.IsZero():
		return checkOrigin
	case e.cause == activity.Metadata && now.Names.followsChanges():
		return pollAdvice
	case e.cause == activity.Metadata && readsManyFiles:
		return cmp.Or(now.Names.advise(c), now.Names.adviseOnLookups())
	case e.cause == activity.Metadata:
		return now.Names.adviseOnLookups()
	case e.cause == activity.Upload && now.PeerDurability:
		return "save in the background, and check the network and the staging disks"
	case e.cause == activity.Origin && time.Since(now.LastWarmUp) < maxPause:
		return "let the running warm-up finish first or, if it loads other data, limit its --max-origin-rate"
	case e.cause == activity.Origin && now.Sizes != nil && now.Sizes().Contended:
		return makeRoom
	case e.cause == activity.Origin && readsManyFiles && c.maxReadBytes() < c.OpenedBytes/3:
		return "run `shardwell warm` if the job will read the rest of its files; " +
			"otherwise use more workers, unless the origin is at its limit"
	case e.cause != activity.Upload && readsManyFiles && meanBytes < smallFileBytes:
		advice := fmt.Sprintf("%s; files of %s are faster in tar shards", e.advice, humanize.IBytes(uint64(meanBytes)))
		if e.bottleneck == Origin || e.bottleneck == Peers { // workers hide latency, but add no CPU or disk
			advice += ", or with more workers"
		}
		return advice
	}
	return e.advice
}

// adviseOnSize names the limits that keep the mount's files from being cached, or returns "" if they fit.
func (c Conditions) adviseOnSize() string {
	if c.Sizes == nil {
		return ""
	}
	s := c.Sizes()
	exceeds := func(change string, limit int64) string {
		return fmt.Sprintf("%s, which holds only %s of the dataset's %s; if the job reads only a part, warm that part"+
			" with `shardwell warm --force DIR`",
			change, humanize.IBytes(uint64(limit)), humanize.IBytes(uint64(s.Listed)))
	}
	overQuota := s.Quota > 0 && s.Listed > s.Quota
	switch {
	case s.CachesNothing:
		return "mount without `--cache-policy none` if the data is read more than once"
	case s.Listed > s.Cache && overQuota:
		return exceeds("raise the mount's --quota and enlarge the cache", s.Cache)
	case s.Listed > s.Cache:
		return exceeds("enlarge the cache", s.Cache)
	case overQuota:
		return exceeds("raise the mount's --quota", s.Quota)
	}
	return ""
}

// uploadRemedy returns what to do about a stuck upload, or "" if there is none.
func (c Conditions) uploadRemedy() string {
	if c.Upload.GetError() == "" {
		return ""
	}
	return cmp.Or(c.UploadRemedy, "correct the error that the stuck upload reports")
}

// checksMostOpens reports whether most opens have asked the origin for permission.
func (n Names) checksMostOpens(c Counters) bool {
	return n.Authorizes && 2*c.OriginRequests[objstore.OpHead] > c.Opens
}

// paysForRenewal reports whether small files are being authorized again because of new keys. The requests cost money
// even if the job does not wait for them.
func (n Names) paysForRenewal(c Counters) bool {
	remembers := !n.StrictAuth && !n.Writable && n.Consistency != "open"
	manySmallFiles := c.Opens >= manyFiles && c.OpenedBytes/c.Opens <= objstore.SmallObjectBytes
	return n.KeysRenewed && remembers && manySmallFiles && n.checksMostOpens(c)
}

// rechecksNames reports whether metadata expires several times in a job.
func (n Names) rechecksNames() bool {
	return !n.Snapshot && (n.Consistency == "auto" || (n.Consistency == "ttl" && n.TTL < longTTL))
}

// advise names the setting that makes opens wait for the origin's metadata, or returns "" if there is none.
func (n Names) advise(c Counters) string {
	checksMostOpens := n.checksMostOpens(c)
	switch {
	case n.Writable:
		return "read the dataset through a read-only mount, which caches names"
	case checksMostOpens && c.OpenedBytes/c.Opens > objstore.SmallObjectBytes:
		return "use more workers or submit a plan, because the origin must authorize each open of a large file"
	case checksMostOpens && n.StrictAuth:
		return "submit a plan, as shardwell.Sampler does, so that the origin authorizes each file ahead of its open; " +
			"if policies go by directory, an administrator can start the nodes with --strict-auth=false"
	case checksMostOpens:
		return "wait for the second epoch, because the origin authorizes each file once; if this goes on, " +
			"check for denied opens, use credentials that do not rotate, or raise the nodes' --memory"
	case n.rechecksNames():
		return "if the dataset does not change, mount it with `--consistency immutable` or as a snapshot, " +
			"so that its files are not checked again"
	}
	return ""
}

// adviseOnLookups returns the advice for metadata waits that no setting explains.
func (n Names) adviseOnLookups() string {
	if n.Writable || n.Snapshot {
		return "list and look up fewer names"
	}
	return "list and look up fewer names, or mount a snapshot"
}
