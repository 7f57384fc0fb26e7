package accounting

import (
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/objstore"
)

// Counters are the totals of one or more mounts. They never decrease.
type Counters struct {
	// Active is how long programs have used the mount. Waited is how long the average process waited during that time,
	// indexed by the cause of the wait.
	Active time.Duration
	Waited [activity.NumCauses]time.Duration
	Drive  DriveWaits

	Bytes                                    [activity.NumSources]int64
	WrittenBytes, OpenedBytes, Opens, Errors int64
	CachedOpens                              int64 // the Opens whose data the kernel served itself
	// EstimatedBytes is how much programs have probably read from the kernel without the daemon.
	EstimatedBytes int64
	// OriginBytes counts the bytes that the origin has sent to any node for these mounts. DownloadedBytes is the part
	// of OriginBytes that was downloaded speculatively.
	OriginBytes, DownloadedBytes int64
	OriginRequests               [objstore.NumOps]int64 // from any node

	Reads    [kernel.NumBuckets]int64 // READ requests by duration; see [kernel.Histogram]
	ReadTime time.Duration            // the total duration of those requests

	lastFault int64 // in Unix nanoseconds; see FaultAge
}

// load sets the counters that a session keeps.
func (c *Counters) load(s *kernel.RequestStats) {
	for from := range c.Bytes {
		c.Bytes[from] = s.Bytes[from].Load()
	}
	c.WrittenBytes = s.WrittenBytes.Load()
	c.DownloadedBytes = s.DownloadedBytes.Load()
	c.OriginBytes = s.FetchedBytes.Load() + c.DownloadedBytes
	c.OpenedBytes = s.OpenedBytes.Load()
	c.Opens = s.Ops[kernel.OpOpen].Count.Load()
	for op := range c.OriginRequests {
		c.OriginRequests[op] = s.OriginRequests[op].Load()
	}
	c.CachedOpens = s.CachedOpens.Load()
	c.Errors = 0
	for _, errno := range failures {
		c.Errors += s.Errors[errno].Load()
	}
	for i := range c.Reads {
		c.Reads[i] = s.Ops[kernel.OpRead].Buckets[i].Load()
	}
	c.ReadTime = time.Duration(s.Ops[kernel.OpRead].Nanos.Load())
}

// add adds other to c if sign is 1, and subtracts it if sign is -1.
func (c *Counters) add(other Counters, sign int64) {
	c.Active += time.Duration(sign) * other.Active
	for cause := range c.Waited {
		c.Waited[cause] += time.Duration(sign) * other.Waited[cause]
	}
	for from := range c.Bytes {
		c.Bytes[from] += sign * other.Bytes[from]
	}
	c.Drive.Waited += time.Duration(sign) * other.Drive.Waited
	c.Drive.Elapsed += time.Duration(sign) * other.Drive.Elapsed
	c.Drive.Bytes += sign * other.Drive.Bytes
	c.EstimatedBytes += sign * other.EstimatedBytes
	c.WrittenBytes += sign * other.WrittenBytes
	c.OriginBytes += sign * other.OriginBytes
	c.DownloadedBytes += sign * other.DownloadedBytes
	c.OpenedBytes += sign * other.OpenedBytes
	c.Opens += sign * other.Opens
	for op := range c.OriginRequests {
		c.OriginRequests[op] += sign * other.OriginRequests[op]
	}
	c.CachedOpens += sign * other.CachedOpens
	c.Errors += sign * other.Errors
	c.lastFault = max(c.lastFault, other.lastFault)
	for i := range c.Reads {
		c.Reads[i] += sign * other.Reads[i]
	}
	c.ReadTime += time.Duration(sign) * other.ReadTime
}

// ReadCount returns the number of READ requests.
func (c *Counters) ReadCount() (n int64) {
	for _, count := range c.Reads {
		n += count
	}
	return n
}

// ReadBytes returns the number of bytes that programs have read, including EstimatedBytes.
func (c *Counters) ReadBytes() int64 { return c.servedBytes() + c.EstimatedBytes }

// servedBytes returns the number of bytes that the daemon has delivered or fetched for programs' reads.
func (c *Counters) servedBytes() int64 {
	return c.maxReadBytes() - c.Bytes[activity.FromPassthrough] - c.Bytes[activity.FromPageCache]
}

// maxReadBytes returns servedBytes plus the size of the file for each open that the kernel served.
func (c *Counters) maxReadBytes() (n int64) {
	for _, bytes := range c.Bytes {
		n += bytes
	}
	return n
}

// TotalWait returns the time that was lost to any cause.
func (c *Counters) TotalWait() (sum time.Duration) {
	for _, waited := range c.Waited {
		sum += waited
	}
	return sum
}

// waitShare returns TotalWait as a fraction of the active time.
func (c *Counters) waitShare() float64 {
	return min(1, float64(c.TotalWait())/float64(max(1, c.Active)))
}

// readQuantile returns the upper bound of the bucket that holds quantile q, or 0 without reads.
func (c *Counters) readQuantile(q float64) time.Duration {
	rank := q * float64(c.ReadCount())
	var seen int64
	for i, count := range c.Reads {
		seen += count
		if count > 0 && float64(seen) >= rank {
			return kernel.BucketBound(i)
		}
	}
	return 0
}
