package admin

import (
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/objstore"
)

// volumeMetrics describe the mounts with the same namespace and dataset. The ledger bounds their number.
var volumeMetrics = []Metric{
	counter("volume_active_seconds_total", "Time in which programs used a mount.", "namespace", "dataset").
		perVolume(func(s *scrape, g *accounting.Group) { s.emitSeconds(g.Active, g.Namespace, g.Dataset) }),
	counter("volume_wait_seconds_total",
		"Active time that the average process waited for: origin, metadata, upload, peers, disk or cpu.",
		"namespace", "dataset", "cause").
		perVolume(func(s *scrape, g *accounting.Group) {
			for cause := range activity.NumCauses {
				s.emitSeconds(g.Waited[cause], g.Namespace, g.Dataset, cause.String())
			}
		}),
	counter("volume_read_bytes_total",
		"Bytes read. page_cache and passthrough are only the sizes of opened files.",
		"namespace", "dataset", "source").
		perVolume(func(s *scrape, g *accounting.Group) {
			for from := range activity.NumSources {
				s.emit(g.Bytes[from], g.Namespace, g.Dataset, from.String())
			}
		}),
	counter("volume_estimated_read_bytes_total", "Estimate of the bytes read by passthrough or from the page cache.",
		"namespace", "dataset").
		perVolume(func(s *scrape, g *accounting.Group) { s.emit(g.EstimatedBytes, g.Namespace, g.Dataset) }),
	counter("volume_origin_bytes_total", "Bytes that any node downloaded for a mount, including prefetched data.",
		"namespace", "dataset").
		perVolume(func(s *scrape, g *accounting.Group) { s.emit(g.OriginBytes, g.Namespace, g.Dataset) }),
	histogram("volume_read_seconds", "Latency of the reads that reach the daemon.", "namespace", "dataset").
		perVolume(func(s *scrape, g *accounting.Group) {
			h := mount.Histogram{Buckets: g.Reads, Count: g.ReadCount(), Nanos: int64(g.ReadTime)}
			s.emitHistogram(&h, g.Namespace, g.Dataset)
		}),
	counter("volume_written_bytes_total", "Bytes that programs wrote.", "namespace", "dataset").
		perVolume(func(s *scrape, g *accounting.Group) { s.emit(g.WrittenBytes, g.Namespace, g.Dataset) }),
	counter("volume_opens_total", "Opens of existing files.", "namespace", "dataset").
		perVolume(func(s *scrape, g *accounting.Group) { s.emit(g.Opens, g.Namespace, g.Dataset) }),
	counter("volume_origin_requests_total",
		"Origin requests of any node for reads, and for the lookups of read-only mounts, without retries.",
		"namespace", "dataset", "op").
		perVolume(func(s *scrape, g *accounting.Group) {
			for op := range objstore.NumOps {
				s.emit(g.OriginRequests[op], g.Namespace, g.Dataset, op.String())
			}
		}),
	counter("volume_cached_opens_total", "Opens that the kernel served by passthrough or from its page cache.",
		"namespace", "dataset").
		perVolume(func(s *scrape, g *accounting.Group) { s.emit(g.CachedOpens, g.Namespace, g.Dataset) }),
	counter("volume_errors_total", "Requests that failed with EIO, EACCES, ENOSPC, EDQUOT, ENFILE or ENOMEM.",
		"namespace", "dataset").
		perVolume(func(s *scrape, g *accounting.Group) { s.emit(g.Errors, g.Namespace, g.Dataset) }),
	gauge("volume_error_age_seconds", "Time since the latest such error, except for files denied to tenants.",
		"namespace", "dataset").
		perVolume(func(s *scrape, g *accounting.Group) {
			if age, failed := g.FaultAge(); failed {
				s.emitSeconds(age, g.Namespace, g.Dataset)
			}
		}),
	gauge("volume_upload_backlog_bytes", "Acknowledged data of all nodes that awaits upload. Aggregate with max.",
		"namespace", "dataset").
		perVolume(func(s *scrape, g *accounting.Group) { s.emit(g.UploadBytes, g.Namespace, g.Dataset) }),
	gauge("waiting_closes", "Closes that wait because a store has failed. The labels describe a mount's oldest.",
		"namespace", "file", "cause", "remedy").
		from((*scrape).emitWaits),
}

func (s *scrape) emitWaits() {
	counts := make(map[[4]string]int64) // two mounts can have the same labels
	for _, m := range s.Mounts.All() {
		if w := m.Session.Waiting(); w.Files > 0 {
			namespace, file := "", "a file"
			if s.named {
				namespace = m.Namespace()
				file = strings.TrimSuffix(m.URI, "/") + "/" + strings.TrimPrefix(w.Key, m.Prefix)
			}
			cause, remedy := w.Advice()
			counts[[4]string{namespace, strings.ToValidUTF8(file, "?"), cause, remedy}] += int64(w.Files)
		}
	}
	for labels, n := range counts {
		s.emit(n, labels[:]...)
	}
}

// perVolume sets the function that emits m's samples for one group of mounts.
func (m Metric) perVolume(collect func(*scrape, *accounting.Group)) Metric {
	return m.from(func(s *scrape) {
		for i := range s.volumes {
			collect(s, &s.volumes[i])
		}
	})
}

func (s *scrape) emitSeconds(d time.Duration, labels ...string) {
	s.ch <- prometheus.MustNewConstMetric(s.desc, s.valueType, d.Seconds(), escaped(labels)...)
}
