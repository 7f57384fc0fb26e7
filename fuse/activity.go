package fuse

import (
	"context"
	"sync/atomic"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// StatusXattr is the extended attribute that holds the result of [Config.Status]. Every file and directory has it, but
// listxattr omits it.
const StatusXattr = "user.shardwell.status"

// A statusFS adds StatusXattr to a file system.
type statusFS struct {
	kernel.FileSystem
	status func() string
}

func (f statusFS) GetXAttr(
	cancel <-chan struct{}, h *gofuse.InHeader, attr string, dest []byte,
) (uint32, gofuse.Status) {
	if attr != StatusXattr || f.status == nil {
		return f.FileSystem.GetXAttr(cancel, h, attr, dest)
	}
	return copyXattr(dest, f.status())
}

// maxSampledHandles bounds the time for which [Session.Sample] delays opens.
const maxSampledHandles = 256

// A Sample lists the threads that are using a mount at one instant. A thread in another PID namespace has the ID 0.
type Sample struct {
	Waits       map[uint32]kernel.Wait // by thread
	Callers     []uint32               // threads that have sent requests since the previous sample
	Passthrough []uint32               // threads that opened a file that is still open with passthrough
	OpenFiles   int64
}

// Sample returns the current users of the mount. The lists of threads may be incomplete.
func (s *Session) Sample() Sample {
	sample := Sample{Waits: s.conn.Waits(), Callers: s.conn.TakeCallers(), OpenFiles: s.stats.OpenFiles.Load()}
	if s.stats.OpenBacking.Load() == 0 {
		return sample
	}
	left := maxSampledHandles
	for h := range s.reads.handles.all {
		if h.Backing != 0 {
			sample.Passthrough = append(sample.Passthrough, h.thread)
		}
		left--
		if left == 0 {
			break
		}
	}
	return sample
}

// Requests returns the live counters of the session's requests. They remain valid after Close.
func (s *Session) Requests() *kernel.RequestStats { return &s.stats.RequestStats }

// An OriginCounter is a [File] that can count the origin traffic that it causes.
type OriginCounter interface {
	// CountOriginTraffic sets the counters to which the file adds its origin traffic: the bytes fetched for reads, the
	// bytes of speculative downloads, and the number of GET requests. See [kernel.RequestStats].
	CountOriginTraffic(reads, downloads, requests *atomic.Int64)
}

// countedData charges the origin traffic of its files to a mount.
type countedData struct {
	Data
	stats *Stats
}

func (d countedData) Open(obj chunk.Object) (File, error) {
	file, err := d.Data.Open(obj)
	if counter, ok := file.(OriginCounter); ok {
		gets := &d.stats.OriginRequests[objstore.OpGet]
		counter.CountOriginTraffic(&d.stats.FetchedBytes, &d.stats.DownloadedBytes, gets)
	}
	return file, err
}

// countedMetadata charges the origin requests of its queries to a mount.
type countedMetadata struct {
	objstore.Metadata
	stats *Stats
}

func (m countedMetadata) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	q.Requests = &m.stats.OriginRequests[objstore.OpHead]
	return m.Metadata.Head(ctx, q, key)
}

func (m countedMetadata) List(
	ctx context.Context, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	q.Requests = &m.stats.OriginRequests[objstore.OpList]
	return m.Metadata.List(ctx, q, req)
}

// A PassthroughCounter is a [File] that can report where its data came from when it is read with passthrough. The
// daemon does not see such reads, so it cannot count them one by one.
type PassthroughCounter interface {
	// CountPassthrough records a read of the whole file in t. Bytes that were fetched but not yet read are attributed
	// to the source that delivered them. All other bytes are attributed to [activity.FromPassthrough].
	CountPassthrough(t *activity.Trace)
}

// EstimateReads returns how many bytes programs have probably read without the daemon; see [process.ReadMeter]. Call it
// several times a second.
func (s *Session) EstimateReads() int64 {
	s.reads.handles.meter.Estimate()
	return s.stats.estimatedBytes.Load()
}

// addEstimate records reads that the daemon has not seen. Blocks that were fetched for them count for their source.
func (s *Stats) addEstimate(from activity.Source, bytes int64) {
	if from == activity.FromPassthrough || from == activity.FromPageCache {
		s.estimatedBytes.Add(bytes)
	} else {
		s.Bytes[from].Add(bytes)
	}
}

// countOpen accounts for a new handle, whose reads the daemon may not see. reader is nil if the process is unknown.
func (t *handleTable) countOpen(h *handle, reader *process.Reader) {
	h.estimate.Reader = reader
	counter, ok := h.file.(PassthroughCounter)
	if ok && h.Backing != 0 && !h.Direct {
		h.estimate.Passthrough = t.countPassthrough(counter, reader != nil)
	} else {
		h.estimate.Buffered = h.object.Size
	}
	t.meter.Open(&h.estimate)
}

// countPassthrough counts an open with passthrough, and returns the file's size by source. Without an estimate, the
// blocks that were fetched for the open count as read.
func (t *handleTable) countPassthrough(counter PassthroughCounter, isEstimated bool) (size process.Amounts) {
	var sources activity.Trace
	counter.CountPassthrough(&sources)
	t.stats.CachedOpens.Add(1)
	for from := range activity.NumSources {
		size[from] = sources.Bytes(from)
		if from == activity.FromPassthrough || !isEstimated {
			t.stats.Bytes[from].Add(size[from])
		}
	}
	return size
}

// A pageCacheUse infers that the kernel served a handle from its page cache: the handle was closed without
// a READ request, although its file is small or on the local disk. A small file from another node is often in
// the page cache only.
type pageCacheUse struct {
	onDisk, read atomic.Bool
}

func (u *pageCacheUse) noteRead() {
	if !u.read.Load() {
		u.read.Store(true)
	}
}

// countClose accounts for a handle that is being closed.
func (t *handleTable) countClose(h *handle) {
	use := &h.pageCache
	t.meter.Close(&h.estimate, use.read.Load())
	if h.Backing == 0 && !use.read.Load() && (h.object.Size <= objstore.SmallObjectBytes || use.onDisk.Load()) {
		t.stats.CachedOpens.Add(1)
		t.stats.Bytes[activity.FromPageCache].Add(h.object.Size)
	}
}
