# Prometheus alert rules. They assume one scrape job per cluster. `make e2e-alerts` fires each with a real fault.
#
# A rule for an event has no `for`, so that one event fires it. It also checks the whole count of a new process, because
# increase() misses what precedes the first scrape. A rule whose `for` exceeds its window ignores bursts, which suits
# only conditions that do no harm unless they last.
groups:
  - name: shardwell
    rules:
      - alert: ShardwellUploadBacklogOld
        expr: shardwell_upload_backlog_age_seconds > 900
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Saved files have not reached the bucket for 15 minutes. Check the origin and do not remove nodes.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelluploadbacklogold
      - alert: ShardwellUploadStuck
        expr: shardwell_upload_stuck_prefixes > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A volume cannot upload its saved files. Do not remove nodes or restart the job.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelluploadstuck
      - alert: ShardwellCloseWaiting
        expr: shardwell_waiting_closes > 0
        labels: {severity: warning}
        annotations:
          summary: 'A job waits to save {{ $labels.file }} ({{ $labels.cause }}): {{ $labels.remedy }}.'
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellclosewaiting
      - alert: ShardwellSavesDiscarded
        expr: |
          increase(shardwell_discarded_files_total[10m]) > 0
            or (shardwell_discarded_files_total > 0 and on (job, instance) time() - process_start_time_seconds < 600)
        labels: {severity: warning}
        annotations:
          summary: Changes to a file were dropped after an error, a killed writer or a restart.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellsavesdiscarded
      - alert: ShardwellDurabilityFallback
        expr: |
          increase(shardwell_durability_fallbacks_total[10m]) > 0
            or (shardwell_durability_fallbacks_total > 0 and on (job, instance) time() - process_start_time_seconds < 600)
        labels: {severity: warning}
        annotations:
          summary: Saves with peer durability waited for the bucket, because no peer took a second copy.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelldurabilityfallback
      - alert: ShardwellPinnedDataEvicted
        expr: |
          increase(shardwell_cache_evicted_pinned_bytes_total[1h]) > 0
            or (shardwell_cache_evicted_pinned_bytes_total > 0 and on (job, instance) time() - process_start_time_seconds < 600)
        labels: {severity: warning}
        annotations:
          summary: A cache disk ran out of space and evicted pinned data, which must be downloaded again.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellpinneddataevicted
      - alert: ShardwellNodeDown
        expr: up == 0 and on (job, instance) last_over_time(shardwell_mounts[1d])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The daemon is down, so reads on its node block or fail.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellnodedown
      - alert: ShardwellNodeDown
        # The rule above knows only nodes that have answered.
        expr: |
          up == 0 unless on (job, instance) last_over_time(shardwell_mounts[1d])
            and on (job) shardwell_mounts
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape this node, so its other alerts cannot fire. Check its password and port.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellnodedown
      - alert: ShardwellMountsNotResumed
        expr: shardwell_mounts_resuming > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Mounts are blocked after a daemon restart.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellmountsnotresumed
      - alert: ShardwellKeeperDisconnected
        expr: shardwell_keeper_connected == 0 and max_over_time(shardwell_keeper_connected[1d]) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The node lost its keeper, so a daemon restart would break its mounts.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellkeeperdisconnected
      - alert: ShardwellClusterSplit
        # The second comparison selects the smaller side, which is where the fault shows.
        expr: |
          shardwell_ring_members < on (job) group_left count by (job) (shardwell_ring_members)
            <= on (job) group_left avg by (job) (shardwell_ring_members)
        for: 15m
        labels: {severity: warning, port: gossip}
        annotations:
          summary: "{{ $labels.instance }} has no gossip with other members, so data is fetched more than once."
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellclustersplit
      - alert: ShardwellClusterSplit
        expr: count by (job, member) (shardwell_peer_unreachable)
        for: 5m
        labels: {severity: warning, port: peer}
        annotations:
          summary: "The peer port of {{ $labels.member }} is unreachable from {{ $value }} of the nodes, so data is fetched more than once."
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellclustersplit
      - alert: ShardwellCrossZoneTraffic
        # Less than 1 MB/s costs too little to matter.
        expr: |
          sum by (job) (rate(shardwell_cross_zone_bytes_total[5m])) > 1e6
            > 0.05 * sum by (job) (rate(shardwell_peer_received_bytes_total[5m]) + rate(shardwell_origin_bytes_total[5m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Over 5% of the data crosses zones, which clouds charge for. Check that each zone has owners that reach the origin.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellcrosszonetraffic
      - alert: ShardwellMemberSlow
        # An exclusion expires within 10 minutes. The window lasts until readers have found the member slow again.
        expr: max by (job, member) (max_over_time(shardwell_peer_slow_factor[5m]))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} is {{ $value }} times slower than the other members. Run shardwell doctor."
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellmemberslow
      - alert: ShardwellDiskUnhealthy
        expr: max without (state) (shardwell_disk_state{state="normal"}) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A cache directory is unstable, read-only or down.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelldiskunhealthy
      - alert: ShardwellDiskUnhealthy
        expr: |
          max without (state) (shardwell_disk_state{state="normal"}) == 0
            and on (job, instance) shardwell_staging_unavailable == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The node has no working cache disk, so saves fail and nothing more is cached.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelldiskunhealthy
      - alert: ShardwellCorruptBlocks
        expr: |
          increase(shardwell_corrupt_blocks_total[1h]) > 0
            or (shardwell_corrupt_blocks_total > 0 and on (job, instance) time() - process_start_time_seconds < 600)
        labels: {severity: warning}
        annotations:
          summary: Blocks failed their checksums. Check the disks, memory and network.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellcorruptblocks
      - alert: ShardwellOriginErrors
        expr: |
          sum without (op, code) (rate(shardwell_origin_requests_total{code=~"transient|throttled|clock_skew"}[5m]))
            / sum without (op, code) (rate(shardwell_origin_requests_total[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 10% of origin requests fail or are throttled.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelloriginerrors
      - alert: ShardwellOriginErrors
        expr: |
          increase(shardwell_origin_credential_failures_total[10m]) > 0
            or (shardwell_origin_credential_failures_total > 0 and on (job, instance) time() - process_start_time_seconds < 600)
        labels: {severity: critical}
        annotations:
          summary: The node's own credentials are invalid, so it cannot read the origin.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelloriginerrors
      - alert: ShardwellOriginDown
        expr: shardwell_origin_buckets_down > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A bucket has given this node no answers for 5 minutes. Uncached data may be unreadable.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellorigindown
      - alert: ShardwellJobWaiting
        # The second condition ignores mounts that are rarely used.
        expr: |
          sum by (job, namespace, dataset, cause) (rate(shardwell_volume_wait_seconds_total[5m]))
            / on (job, namespace, dataset) group_left
              sum by (job, namespace, dataset) (rate(shardwell_volume_active_seconds_total[5m])) > 0.5
          and on (job, namespace, dataset)
            max by (job, namespace, dataset) (rate(shardwell_volume_active_seconds_total[5m])) > 0.5
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A job has waited for one resource for most of 30 minutes. Run shardwell status on its mount.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelljobwaiting
      - alert: ShardwellVolumeErrors
        # increase() would miss the errors that precede a mount's first scrape.
        expr: shardwell_volume_error_age_seconds < 600
        labels: {severity: warning}
        annotations:
          summary: A program got an error from a mount. The log of the node has the cause.
          runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellvolumeerrors
