# Run with `make check-release`. Each alert must fire only for the instance "bad", and not early.
rule_files: [../helm/shardwell/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'shardwell_upload_backlog_age_seconds{instance="bad"}', values: '0+60x30'}
      - {series: 'shardwell_upload_backlog_age_seconds{instance="good"}', values: '0+60x14 0+60x14'}
    alert_rule_test:
      - {alertname: ShardwellUploadBacklogOld, eval_time: 15m}
      - alertname: ShardwellUploadBacklogOld
        eval_time: 18m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations:
              summary: Saved files have not reached the bucket for 15 minutes. Check the origin and do not remove nodes.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelluploadbacklogold
  - interval: 1m
    input_series:
      - {series: 'shardwell_upload_stuck_prefixes{instance="bad"}', values: '1x10'}
      - {series: 'shardwell_upload_stuck_prefixes{instance="good"}', values: '1 1 0x8'}
    alert_rule_test:
      - {alertname: ShardwellUploadStuck, eval_time: 4m}
      - alertname: ShardwellUploadStuck
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations:
              summary: A volume cannot upload its saved files. Do not remove nodes or restart the job.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelluploadstuck
  - interval: 1m
    input_series:
      - {series: 'shardwell_waiting_closes{file="s3://b/f",cause="no space",remedy="free space"}', values: '_ _ 1'}
    alert_rule_test:
      - {alertname: ShardwellCloseWaiting, eval_time: 1m}
      - alertname: ShardwellCloseWaiting
        eval_time: 2m
        exp_alerts:
          - exp_labels: {file: 's3://b/f', cause: no space, remedy: free space, severity: warning}
            exp_annotations:
              summary: 'A job waits to save s3://b/f (no space): free space.'
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellclosewaiting
  - interval: 1m
    input_series:
      - {series: 'shardwell_discarded_files_total{instance="bad"}', values: '0x5 1x5'}
      - {series: 'shardwell_discarded_files_total{instance="good"}', values: '3x5 0x5'}
    alert_rule_test:
      - {alertname: ShardwellSavesDiscarded, eval_time: 5m}
      - alertname: ShardwellSavesDiscarded
        eval_time: 7m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations:
              summary: Changes to a file were dropped after an error, a killed writer or a restart.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellsavesdiscarded
  - interval: 1m
    input_series:
      - {series: 'up{instance="bad"}', values: '1 0x20'}
      - {series: 'shardwell_mounts{instance="bad"}', values: '1 stale'}
      - {series: 'up{instance="unrelated"}', values: '0x20'}
    alert_rule_test:
      - {alertname: ShardwellNodeDown, eval_time: 4m}
      - alertname: ShardwellNodeDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations:
              summary: The daemon is down, so reads on its node block or fail.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellnodedown
  - interval: 1m
    input_series:
      - {series: 'up{job="shardwell",instance="good"}', values: '1x20'}
      - {series: 'shardwell_mounts{job="shardwell",instance="good"}', values: '1x20'}
      - {series: 'up{job="shardwell",instance="no-password"}', values: '0x20'}
      - {series: 'up{job="unrelated",instance="other"}', values: '0x20'}
    alert_rule_test:
      - {alertname: ShardwellNodeDown, eval_time: 14m}
      - alertname: ShardwellNodeDown
        eval_time: 20m
        exp_alerts:
          - exp_labels: {job: shardwell, instance: no-password, severity: warning}
            exp_annotations:
              summary: Prometheus cannot scrape this node, so its other alerts cannot fire. Check its password and port.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellnodedown
  - interval: 1m
    input_series:
      - {series: 'shardwell_mounts_resuming{instance="bad"}', values: '2x5'}
      - {series: 'shardwell_mounts_resuming{instance="good"}', values: '2 0x4'}
    alert_rule_test:
      - {alertname: ShardwellMountsNotResumed, eval_time: 1m}
      - alertname: ShardwellMountsNotResumed
        eval_time: 3m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations:
              summary: Mounts are blocked after a daemon restart.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellmountsnotresumed
  - interval: 1m
    input_series:
      - {series: 'shardwell_keeper_connected{instance="bad"}', values: '1 0x15'}
      - {series: 'shardwell_keeper_connected{instance="good"}', values: '0x15'}
    alert_rule_test:
      - {alertname: ShardwellKeeperDisconnected, eval_time: 9m}
      - alertname: ShardwellKeeperDisconnected
        eval_time: 12m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations:
              summary: The node lost its keeper, so a daemon restart would break its mounts.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellkeeperdisconnected
  - interval: 1m
    input_series:
      - {series: 'shardwell_ring_members{instance="bad"}', values: '1x20'}
      - {series: 'shardwell_ring_members{instance="good"}', values: '2x20'}
      - {series: 'shardwell_ring_members{instance="also good"}', values: '2x20'}
    alert_rule_test:
      - {alertname: ShardwellClusterSplit, eval_time: 14m}
      - alertname: ShardwellClusterSplit
        eval_time: 16m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning, port: gossip}
            exp_annotations:
              summary: bad has no gossip with other members, so data is fetched more than once.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellclustersplit
  - interval: 1m
    input_series:
      - {series: 'shardwell_disk_state{instance="bad",state="normal"}', values: '0x15'}
      - {series: 'shardwell_disk_state{instance="good",state="normal"}', values: '1x15'}
      - {series: 'shardwell_disk_state{instance="good",state="down"}', values: '0x15'}
    alert_rule_test:
      - {alertname: ShardwellDiskUnhealthy, eval_time: 9m}
      - alertname: ShardwellDiskUnhealthy
        eval_time: 11m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations:
              summary: A cache directory is unstable, read-only or down.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelldiskunhealthy
  - interval: 1m
    input_series:
      - {series: 'shardwell_corrupt_blocks_total{instance="bad"}', values: '0x5 1x5'}
      - {series: 'shardwell_corrupt_blocks_total{instance="good"}', values: '4x10'}
    alert_rule_test:
      - {alertname: ShardwellCorruptBlocks, eval_time: 5m}
      - alertname: ShardwellCorruptBlocks
        eval_time: 7m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations:
              summary: Blocks failed their checksums. Check the disks, memory and network.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellcorruptblocks
  - interval: 1m
    input_series:
      - {series: 'shardwell_origin_requests_total{instance="bad",code="throttled"}', values: '0+20x15'}
      - {series: 'shardwell_origin_requests_total{instance="good",code="throttled"}', values: '0+5x15'}
      - {series: 'shardwell_origin_requests_total{instance="bad",code="not_exist"}', values: '0+80x15'}
      - {series: 'shardwell_origin_requests_total{instance="good",code="not_exist"}', values: '0+95x15'}
    alert_rule_test:
      - {alertname: ShardwellOriginErrors, eval_time: 9m}
      - alertname: ShardwellOriginErrors
        eval_time: 12m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations:
              summary: More than 10% of origin requests fail or are throttled.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelloriginerrors
  - interval: 1m
    input_series:
      - {series: 'shardwell_origin_buckets_down{instance="bad"}', values: '1x10'}
      - {series: 'shardwell_origin_buckets_down{instance="good"}', values: '1 1 0x8'}
    alert_rule_test:
      - {alertname: ShardwellOriginDown, eval_time: 4m}
      - alertname: ShardwellOriginDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: bad, severity: critical}
            exp_annotations:
              summary: A bucket has given this node no answers for 5 minutes. Uncached data may be unreadable.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellorigindown
  - interval: 1m
    input_series:
      - {series: 'shardwell_volume_wait_seconds_total{dataset="bad",cause="peers"}', values: '0+45x40'}
      - {series: 'shardwell_volume_wait_seconds_total{dataset="bad",cause="disk"}', values: '0+5x40'}
      - {series: 'shardwell_volume_active_seconds_total{dataset="bad"}', values: '0+60x40'}
      - {series: 'shardwell_volume_wait_seconds_total{dataset="good",cause="peers"}', values: '0+10x40'}
      - {series: 'shardwell_volume_active_seconds_total{dataset="good"}', values: '0+60x40'}
      - {series: 'shardwell_volume_wait_seconds_total{dataset="rare",cause="origin"}', values: '0+2x40'}
      - {series: 'shardwell_volume_active_seconds_total{dataset="rare"}', values: '0+2x40'}
    alert_rule_test:
      - {alertname: ShardwellJobWaiting, eval_time: 29m}
      - alertname: ShardwellJobWaiting
        eval_time: 36m
        exp_alerts:
          - exp_labels: {dataset: bad, cause: peers, severity: warning}
            exp_annotations:
              summary: A job has waited for one resource for most of 30 minutes. Run shardwell status on its mount.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwelljobwaiting
  - interval: 1m
    input_series:
      - {series: 'shardwell_volume_error_age_seconds{instance="bad"}', values: '_x10 5+60x10'}
      - {series: 'shardwell_volume_error_age_seconds{instance="good"}', values: '600+60x20'}
    alert_rule_test:
      - {alertname: ShardwellVolumeErrors, eval_time: 9m}
      - alertname: ShardwellVolumeErrors
        eval_time: 13m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations:
              summary: A program got an error from a mount. The log of the node has the cause.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellvolumeerrors
  - interval: 1m
    input_series:
      - {series: 'shardwell_cross_zone_bytes_total{job="bad"}', values: '0+600000000x25'}
      - {series: 'shardwell_peer_received_bytes_total{job="bad"}', values: '0+3000000000x25'}
      - {series: 'shardwell_origin_bytes_total{job="bad"}', values: '0+3000000000x25'}
      - {series: 'shardwell_cross_zone_bytes_total{job="good"}', values: '0+600000000x25'}
      - {series: 'shardwell_peer_received_bytes_total{job="good"}', values: '0+30000000000x25'}
      - {series: 'shardwell_origin_bytes_total{job="good"}', values: '0+30000000000x25'}
      - {series: 'shardwell_cross_zone_bytes_total{job="idle"}', values: '0+600x25'}
      - {series: 'shardwell_peer_received_bytes_total{job="idle"}', values: '0+600x25'}
      - {series: 'shardwell_origin_bytes_total{job="idle"}', values: '0+600x25'}
    alert_rule_test:
      - {alertname: ShardwellCrossZoneTraffic, eval_time: 14m}
      - alertname: ShardwellCrossZoneTraffic
        eval_time: 21m
        exp_alerts:
          - exp_labels: {job: bad, severity: warning}
            exp_annotations:
              summary: Over 5% of the data crosses zones, which clouds charge for. Check that each zone has owners that reach the origin.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellcrosszonetraffic
  - interval: 1m
    input_series:
      - {series: 'shardwell_peer_slow_factor{instance="a",member="sick",cause="link"}', values: '9x9 stale 9x9'}
      - {series: 'shardwell_peer_slow_factor{instance="b",member="sick",cause="link"}', values: '9x9 stale 9x9'}
      - {series: 'shardwell_peer_slow_factor{instance="a",member="recovered",cause="disk"}', values: '4x3 stale'}
    alert_rule_test:
      - {alertname: ShardwellMemberSlow, eval_time: 14m}
      - alertname: ShardwellMemberSlow
        eval_time: 16m
        exp_alerts:
          - exp_labels: {member: sick, severity: warning}
            exp_annotations:
              summary: sick is 9 times slower than the other members. Run shardwell doctor.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellmemberslow
  - interval: 1m
    input_series:
      - {series: 'shardwell_discarded_files_total{instance="bad"}', values: '_x20 1x20'}
      - {series: 'process_start_time_seconds{instance="bad"}', values: '_x20 1190x20'}
    alert_rule_test:
      - {alertname: ShardwellSavesDiscarded, eval_time: 31m}
      - alertname: ShardwellSavesDiscarded
        eval_time: 21m
        exp_alerts:
          - exp_labels: {instance: bad, severity: warning}
            exp_annotations:
              summary: Changes to a file were dropped after an error, a killed writer or a restart.
              runbook_url: https://shardwell.github.io/shardwell/alerts/#shardwellsavesdiscarded
