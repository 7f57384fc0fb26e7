package admin

import (
	"slices"
	"strings"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/member"
)

// This file and volumes.go define every metric. Labels must have few values: never use object keys or Pod
// names. Run "make docs" after a change.

var readMetrics = []Metric{
	counter("read_bytes_total", "Bytes returned to local readers, excluding passthrough reads.", "source").
		from(func(s *scrape) {
			for _, src := range cache.Sources() {
				s.emit(s.Cache.Stats().ReadBytes[src].Load(), src.String())
			}
		}),
	counter("read_ops_total", "Block accesses by local readers.", "source").
		from(func(s *scrape) {
			for _, src := range cache.Sources() {
				s.emit(s.Cache.Stats().ReadOps[src].Load(), src.String())
			}
		}),
	counter("fetch_retries_total", "Block fetches that were retried.").
		from(func(s *scrape) { s.emit(s.Cache.Stats().Retries.Load()) }),
	counter("fetch_failures_total", "Block fetches that failed.").
		from(func(s *scrape) { s.emit(s.Cache.Stats().Failures.Load()) }),
	counter("fetch_access_denied_total",
		"Shared fetches that the origin denied for one reader and that continued for the others.").
		from(func(s *scrape) { s.emit(s.Cache.Stats().AccessRetries.Load()) }),
	gauge("cache_bytes", "Cached bytes, on disk or in memory.", "class").
		from(func(s *scrape) {
			s.emit(s.Cache.Stats().MemoryBlocks.Load()*s.Geometry.BlockBytes, "memory")
			usedBytes := func(d *disk.Dir) int64 {
				used, _ := d.Usage()
				return used
			}
			s.emit(s.sumDisks(usedBytes), "disk")
		}),
	counter("cache_omitted_blocks_total", "Blocks of other nodes that were not stored because the disk was behind.").
		from(func(s *scrape) { s.emit(s.Cache.Stats().NotStored.Load()) }),
	counter("corrupt_blocks_total", "Checksum mismatches, by where they were detected: read, arrival or disk.",
		"stage").
		from(
			func(s *scrape) {
				s.emit(s.Cache.Stats().CorruptBlocks.Load(), "read")
				s.emit(s.Transfer.CorruptBlocks.Load(), "arrival")
				s.emit(s.sumDisks(func(d *disk.Dir) int64 { return d.Stats().Lost[disk.LossChecksum].Load() }), "disk")
			},
		),
}

var originMetrics = []Metric{
	counter("origin_bytes_total", "Object bytes received from origins.").
		from(func(s *scrape) { s.emit(s.Origins.Stats().Bytes.Load()) }),
	counter("origin_requests_total", "Origin requests by operation and result.", "op", "code").
		from(func(s *scrape) {
			s.emitRequests(s.Origins.Stats())
		}),
	counter("origin_credential_failures_total", "Origin reads for which the node's own credentials were invalid.").
		from(func(s *scrape) { s.emit(s.Origins.CredentialFailures()) }),
	counter("origin_hedges_total", "Origin requests that repeated a late request.").
		from(func(s *scrape) { s.emit(s.Origins.Stats().Hedges.Load()) }),
	counter("origin_presigned_requests_total", "Origin requests made with a URL that another node presigned.", "op",
		"code").
		from(
			func(s *scrape) {
				s.emitRequests(s.Origins.PresignedStats())
			},
		),
	counter("presigned_urls_total", "URLs presigned for other nodes.").
		from(func(s *scrape) { s.emit(s.Peers.PresignedURLs.Load()) }),
	gauge("origin_buckets_down", "Buckets that give this node no answers.").
		from(func(s *scrape) { s.emit(int64(len(s.Origins.Health().Outages()))) }),
	counter("origin_outages_total", "Times that a bucket was found to be down.").
		from(func(s *scrape) { s.emit(s.Origins.Health().OutageCount()) }),
	counter("metadata_stale_answers_total", "Lookups and listings served from expired metadata during outages.").
		from(func(s *scrape) { s.emit(s.Origins.Health().StaleAnswers()) }),
}

var peerMetrics = []Metric{
	counter("peer_sent_bytes_total", "Block bytes sent to peers.").
		from(func(s *scrape) { s.emit(s.Transfer.SentBytes.Load()) }),
	counter("peer_sendfile_bytes_total", "Block bytes sent to peers with sendfile.").
		from(func(s *scrape) { s.emit(s.Transfer.SendfileBytes.Load()) }),
	counter("peer_speed_test_bytes_total", "Test data sent to peers that are looking for a slow member.").
		from(func(s *scrape) { s.emit(s.Transfer.GeneratedBytes.Load()) }),
	counter("peer_rejected_connections_total", "Connections to the peer port that did not authenticate.").
		from(func(s *scrape) { s.emit(s.Transfer.ConnectionsRejected.Load()) }),
	gauge("cluster_secrets_info", "Always 1. The label lists the fingerprints of the loaded secrets in file order.",
		"fingerprints").
		from(
			func(s *scrape) {
				if s.Keys != nil {
					s.emit(1, s.Keys.Keys().Fingerprints())
				}
			},
		),
	counter("peer_received_bytes_total", "Verified block bytes received from peers.").
		from(func(s *scrape) { s.emit(s.Transfer.ReceivedBytes.Load()) }),
	counter("cross_zone_bytes_total", "Bytes fetched from other zones, or sent there as the second copy of a save.").
		from(func(s *scrape) { s.emit(s.Peers.CrossZoneBytes.Load()) }),
	counter("peer_redirects_total", "Requests redirected to the relay tree (issued) or sent to a relay (followed).",
		"direction").
		from(
			func(s *scrape) {
				s.emit(s.Peers.RedirectsGiven.Load(), "issued")
				s.emit(s.Peers.RedirectsFollowed.Load(), "followed")
			},
		),
	counter("peer_stragglers_total", "Requests abandoned because the peer was slow or unresponsive.").
		from(func(s *scrape) { s.emit(s.Peers.Stragglers.Load()) }),
	counter("peer_breaker_opens_total", "Times that a failing or silent peer was excluded.").
		from(func(s *scrape) { s.emit(s.Peers.BreakerOpens.Load()) }),
	gauge("peer_slow_factor", "How many times slower than the others a member was when readers began to avoid it.",
		"member", "id", "cause").
		from(func(s *scrape) {
			for _, m := range s.SlowMembers(s.Slow.Of) {
				s.emit(int64(m.SlowFactor), m.Name, m.Id, m.SlowCause)
			}
		}),
	gauge("peer_unreachable", "1 for up to 8 members that gossip finds alive, but whose peer port does not answer.",
		"member", "id").
		from(func(s *scrape) {
			listed := 0
			for _, m := range s.Cluster.Group.Members() {
				if listed < maxSlowMembers && m.State == member.Alive && !s.Reachable(m.ID) {
					s.emit(1, strings.ToValidUTF8(m.Name, "?"), m.ID)
					listed++
				}
			}
		}),
	gauge("ring_members", "Members of the ring, including those that are restarting.").
		from(func(s *scrape) { s.emit(int64(s.Cluster.Ring.History().Current().Len())) }),
	gauge("members_lost", "Members that vanished in the last day without leaving, and were not dismissed.").
		from(func(s *scrape) { s.emit(int64(len(s.Lost.Members()))) }),
	gauge("seeds", "Seed addresses, configured or reachable.", "state").
		from(func(s *scrape) {
			s.emit(s.seeds().Configured, "configured")
			s.emit(s.seeds().Reachable, "reachable")
		}),
	counter("members_refused_total", "Join attempts refused because of an incompatible version or configuration.").
		from(func(s *scrape) { s.emit(int64(s.Cluster.Group.Stats().Rejections.Load())) }),
	counter("gossip_dropped_packets_total", "Unauthenticated or malformed gossip packets and streams.").
		from(func(s *scrape) { s.emit(int64(s.Cluster.Group.Stats().DroppedPackets.Load())) }),
}

var diskMetrics = []Metric{
	gauge("disk_used_bytes", "Bytes used by a cache directory.", "path").
		from(func(s *scrape) {
			for _, d := range s.DiskReports() {
				if !d.UsedUnknown {
					s.emit(d.UsedBytes, d.Path)
				}
			}
		}),
	gauge("disk_budget_bytes", "Size limit of a cache directory.", "path").
		from(func(s *scrape) {
			for _, d := range s.DiskReports() {
				s.emit(d.BudgetBytes, d.Path)
			}
		}),
	gauge("disk_state", "1 for a cache directory's current state, otherwise 0.", "path", "state").
		from(func(s *scrape) {
			for _, d := range s.DiskReports() {
				for _, state := range []disk.State{disk.Normal, disk.Unstable, disk.ReadOnly, disk.Down} {
					s.emitBool(d.State == state.String(), d.Path, state.String())
				}
			}
		}),
	counter("disk_timeouts_total", "Disk operations that exceeded --disk-timeout.", "path").
		from(func(s *scrape) {
			for _, d := range s.Disks.Dirs() {
				s.emit(d.Stats().Hung.Load(), d.Path())
			}
		}),
	counter("cache_admissions_rejected_total", "Blocks that were not written to disk.", "reason").
		from(func(s *scrape) {
			for r := range disk.Reject(disk.NumRejects) {
				s.emit(s.sumDisks(func(d *disk.Dir) int64 { return d.Stats().Rejected[r].Load() }), r.String())
			}
		}),
	counter("cache_refused_bytes_total", "Bytes that this node downloaded as their owner, and had no room to keep.").
		from(func(s *scrape) {
			onDisks := s.sumDisks(func(d *disk.Dir) int64 { return d.Stats().RefusedBytes.Load() })
			s.emit(onDisks + s.Cache.Stats().RefusedBytes.Load())
		}),
	counter("cache_evicted_bytes_total", "Bytes evicted from disk.").
		from(func(s *scrape) {
			s.emit(s.sumDisks(func(d *disk.Dir) int64 { return d.Stats().EvictedBytes.Load() }))
		}),
	counter("cache_evicted_pinned_bytes_total", "Pinned bytes evicted to keep a directory's size or --min-free.").
		from(func(s *scrape) {
			s.emit(s.sumDisks(func(d *disk.Dir) int64 { return d.Stats().EvictedPinnedBytes.Load() }))
		}),
	counter("scrubbed_bytes_total", "Bytes verified by the background scrubber.").
		from(func(s *scrape) {
			s.emit(s.sumDisks(func(d *disk.Dir) int64 { return d.Stats().ScrubbedBytes.Load() }))
		}),
}

var mountMetrics = []Metric{
	gauge("mounts", "Mounts that this node serves.").
		from(func(s *scrape) { s.emit(int64(len(s.Mounts.All()))) }),
	counter("mount_read_bytes_total", "The sum of volume_read_bytes_total over all mounts, from the node's start.",
		"source").
		from(func(s *scrape) {
			for from, bytes := range s.Ledger.Total().Bytes {
				s.emit(bytes, activity.Source(from).String())
			}
		}),
	counter("mount_estimated_read_bytes_total", "The same sum of volume_estimated_read_bytes_total.").
		from(func(s *scrape) { s.emit(s.Ledger.Total().EstimatedBytes) }),
	counter("mount_origin_bytes_total", "The same sum of volume_origin_bytes_total.").
		from(func(s *scrape) { s.emit(s.Ledger.Total().OriginBytes) }),
	gauge("mounts_resuming", "Mounts inherited from the previous process that are not served yet.").
		from(func(s *scrape) { s.emit(int64(s.Mounts.Resuming())) }),
	gauge("keeper_connected", "1 if a keeper holds this node's mounts, otherwise 0.").
		from(func(s *scrape) {
			s.emitBool(s.Mounts.KeeperState() == "connected")
		}),
	histogram("fuse_op_seconds", "Latency of FUSE requests.", "op").
		from(func(s *scrape) {
			for op := range kernel.NumOps {
				s.emitHistogram(&s.fuse.Ops[op], op.String())
			}
		}),
	counter("fuse_errors_total", "FUSE requests that returned an error, including lookups of missing files.").
		from(func(s *scrape) { s.emit(s.fuse.Errors) }),
	counter("passthrough_opens_total", "File opens, by whether they use FUSE passthrough.", "result").
		from(func(s *scrape) {
			for result, n := range s.fuse.Passthrough {
				s.emit(n, fuse.PassthroughResult(result).String())
			}
		}),
	counter("prefetched_shards_total", "Files whose prefetch started before they were opened.").
		from(func(s *scrape) { s.emit(s.fuse.NextFiles) }),
}

var writeMetrics = []Metric{
	counter("upload_bytes_total", "Bytes written to origins.").
		from(func(s *scrape) { s.emit(s.Origins.WriteStats().Bytes.Load()) }),
	counter("upload_retries_total", "Write requests to origins that were retried.").
		from(func(s *scrape) { s.emit(s.Origins.WriteStats().Retries.Load()) }),
	counter("uploads_total", "Finished file uploads: stored, conflict or failed.", "result").
		from(func(s *scrape) {
			s.emit(s.Staging.Stored.Load(), "stored")
			s.emit(s.Staging.Conflicts.Load(), "conflict")
			s.emit(s.Staging.Failed.Load(), "failed")
		}),
	gauge("uploads_in_progress", "Files being uploaded.").
		from(func(s *scrape) { s.emit(s.Staging.Uploading.Load()) }),
	gauge("staging_bytes", "Total size of the files being written or awaiting upload.").
		from(func(s *scrape) { s.emit(s.Staging.Bytes.Load()) }),
	gauge("staging_unavailable", "1 if saves need a cache directory and all are down or read-only, otherwise 0.").
		from(func(s *scrape) {
			acceptsWrites := func(d *disk.Dir) bool { return d.State() == disk.Normal || d.State() == disk.Unstable }
			s.emitBool(s.StagesInCache && !slices.ContainsFunc(s.Disks.Dirs(), acceptsWrites))
		}),
	gauge("upload_backlog_bytes",
		"Data that awaits upload: this node's files and second copies, and what its archives lack.").
		from(func(s *scrape) { s.emit(s.backlog().bytes) }),
	gauge("upload_backlog_age_seconds",
		"Age of the oldest change that has not reached the origin or archive, under the prefixes of this node.").
		from(func(s *scrape) { s.emit(s.backlog().seconds) }),
	gauge("upload_stuck_prefixes", "Mounted prefixes whose upload keeps failing; shardwell status shows why.").
		from(func(s *scrape) { s.emit(s.backlog().stuck) }),
	counter("durability_fallbacks_total",
		"Files with peer durability that waited for the origin because no peer took a second copy.").
		from(func(s *scrape) { s.emit(s.Writeback.Fallbacks.Load()) }),
	counter("discarded_files_total", "Files whose changes were dropped after an error, a killed writer or a restart.").
		from(func(s *scrape) { s.emit(s.Staging.Discarded.Load()) }),
	counter("replaced_files_total", "Closes that overwrote a version that was stored while the file was open.").
		from(func(s *scrape) { s.emit(s.Staging.Replaced.Load()) }),
}

func (s *scrape) backlog() (total struct{ bytes, seconds, stuck int64 }) {
	for _, b := range s.Backlogs() {
		total.bytes = total.bytes + b.LocalBytes
		total.seconds = max(total.seconds, int64(b.AgeSeconds))
		if b.Error != "" {
			total.stuck++
		}
	}
	return total
}

var warmMetrics = []Metric{
	gauge("warmups", "Warm-ups of URIs that this node coordinates, and of directories in its mounts.").
		from(func(s *scrape) { s.emit(s.Warm.Running.Load()) }),
	counter("pin_restored_bytes_total", "Pinned bytes that this node found missing from its share, and fetched.").
		from(func(s *scrape) { s.emit(s.Restorer.RestoredBytes.Load()) }),
	counter("warmup_bytes_total", "Warm-up bytes assigned to this node: already cached, fetched or missing.", "result").
		from(func(s *scrape) {
			w := s.Warm
			s.emit(w.CachedBytes.Load(), "cached")
			s.emit(w.FetchedBytes.Load(), "fetched")
			s.emit(w.MissingBytes.Load(), "missing")
		}),
}

func (s *scrape) sumDisks(value func(*disk.Dir) int64) (sum int64) {
	for _, d := range s.Disks.Dirs() {
		sum += value(d)
	}
	return sum
}

func (s *scrape) emitRequests(stats *objstore.Stats) {
	for op := range objstore.NumOps {
		for class := range objstore.NumClasses {
			s.emit(stats.Requests[op][class].Load(), op.String(), class.String())
		}
	}
}
