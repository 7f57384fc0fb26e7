package kernel

import (
	"math/bits"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/objstore"
)

// An Op is a request type in [RequestStats].
type Op int

// Request types.
const (
	OpLookup Op = iota
	OpGetattr
	OpOpen
	OpRead
	OpRelease
	OpOpendir
	OpReaddir
	OpReaddirplus
	OpStatfs
	OpXattr
	OpOther
	NumOps
)

var opNames = [NumOps]string{
	"lookup",
	"getattr",
	"open",
	"read",
	"release",
	"opendir",
	"readdir",
	"readdirplus",
	"statfs",
	"xattr",
	"other",
}

func (o Op) String() string { return opNames[o] }

// NumBuckets is the number of buckets in a [Histogram].
const NumBuckets = 24

// A Histogram counts durations. Bucket i ends at [BucketBound](i), except that the last is
// unbounded.
type Histogram struct {
	Buckets [NumBuckets]atomic.Int64 // not cumulative
	Count   atomic.Int64
	Nanos   atomic.Int64 // sum
}

// BucketBound returns the upper bound of bucket i: 2, 4, 8, ... microseconds.
func BucketBound(i int) time.Duration { return time.Microsecond << (i + 1) }

func (h *Histogram) observe(d time.Duration) {
	us := uint64(max(0, d.Microseconds()))
	h.Buckets[min(NumBuckets-1, max(0, bits.Len64(us)-1))].Add(1)
	h.Count.Add(1)
	h.Nanos.Add(int64(d))
}

// maxErrno is one more than the largest Linux error number.
const maxErrno = 134

// RequestStats holds the counters of a Conn.
type RequestStats struct {
	Ops    [NumOps]Histogram
	Errors [maxErrno]atomic.Int64 // by error number; index 0 counts unknown ones
	// FailedAt holds when each error number was last returned, in Unix nanoseconds. ESTALE counts only for a read,
	// because for other requests it may just make the kernel repeat a lookup.
	FailedAt [maxErrno]atomic.Int64
	// CredentialsFailedAt is when a request last failed for lack of valid credentials, which the error number does not
	// tell from a denied file. The file system sets it.
	CredentialsFailedAt atomic.Int64

	Bytes        [activity.NumSources]atomic.Int64 // returned to readers
	WrittenBytes atomic.Int64
	OpenedBytes  atomic.Int64 // size of the files that were opened for reading
	CachedOpens  atomic.Int64 // opens that the kernel served by passthrough or from its page cache
	// OpenedShards and OpenedWeights are set once a large file of that kind has been opened for reading.
	OpenedShards, OpenedWeights atomic.Bool
	// FetchedBytes and DownloadedBytes count the bytes that the origin has sent to any node on behalf of this mount.
	// FetchedBytes covers reads and their lookahead. DownloadedBytes covers speculative downloads.
	FetchedBytes, DownloadedBytes atomic.Int64
	OriginRequests                [objstore.NumOps]atomic.Int64 // from any node

	Interrupts   atomic.Int64 // INTERRUPT requests
	SignalChecks atomic.Int64 // inspections of a caller's pending signals
	Interrupted  atomic.Int64 // requests canceled because of a signal
}

func (s *RequestStats) observe(opcode uint32, start time.Time, errno syscall.Errno) {
	s.Ops[opOf(opcode)].observe(time.Since(start))
	if errno >= maxErrno {
		s.Errors[0].Add(1)
	} else if errno != 0 {
		s.Errors[errno].Add(1)
		if errno != syscall.ESTALE || opcode == opRead {
			s.FailedAt[errno].Store(time.Now().UnixNano())
		}
	}
}
