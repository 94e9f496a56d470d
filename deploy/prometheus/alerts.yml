# Each cluster, and each shard, must be one job, with "kvd" in its name.
groups:
  - name: kvd
    rules:
      - alert: KvdNodeDown
        expr: up{job=~".*kvd.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"

      - alert: KvdNoQuorum
        expr: max by (job) (kvd_ready or up{job=~".*kvd.*"} * 0) == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} is ready, so writes fail"

      - alert: KvdNodeNotReady
        expr: kvd_ready == 0 and on (job) max by (job) (kvd_ready) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is cut off from the leader or still catching up"

      - alert: KvdPeerUnreachable
        expr: max by (job, peer) (kvd_raft_peer_up) == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The leader cannot reach {{ $labels.peer }}"

      - alert: KvdPeerLagging
        # The label `peer` is the member's name. The last line alerts even without kvd_build_info.
        expr: |
          (kvd_raft_lag_seconds >= 5) * on (job, instance) group_left (peer)
            max by (job, instance, peer) (label_replace(kvd_build_info, "peer", "$1", "name", "(.*)"))
          or on (job, instance) kvd_raft_lag_seconds >= 5
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} s behind"

      - alert: KvdMemberDegraded
        expr: kvd_raft_fault == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} makes less progress than the others; see kvd status"

      - alert: KvdFrequentElections
        expr: max by (job) (increase(kvd_raft_leader_changes_total[15m])) > 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} keeps changing its leader; check the network and the disks"

      - alert: KvdShardDown
        expr: min by (job) (kvd_shards_down) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} finds {{ $value }} of the other shards down; see kvd shard list"

      - alert: KvdSlotsLost
        expr: max by (job) (kvd_shards_lost_slots) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No shard serves {{ $value }} slots; see kvd shard list and kvd shard claim"

      - alert: KvdMoveStuck
        expr: max by (job) (kvd_shard_move_id > 0 and changes(kvd_shard_move_id[2m]) == 0)
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: "A move of {{ $labels.job }} does not end, so its slots may be unavailable"

      - alert: KvdShardFenced
        expr: max by (job) (kvd_shard_fenced) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} is fenced, and serves no keys; kvd shard list says why"

      - alert: KvdDiskHangs
        expr: kvd_disk_hang_seconds > 10
        labels:
          severity: critical
        annotations:
          summary: "The data disk of {{ $labels.instance }} has not answered for {{ $value | humanizeDuration }}"

      - alert: KvdSlowFsync
        expr: histogram_quantile(0.99, rate(kvd_log_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 of log syncs on {{ $labels.instance }} is {{ $value | humanizeDuration }}"

      - alert: KvdSlowCommits
        expr: histogram_quantile(0.99, rate(kvd_raft_commit_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 of commits on {{ $labels.instance }} is {{ $value | humanizeDuration }}"

      - alert: KvdWritesThrottled
        expr: rate(kvd_write_throttled_seconds_total[5m]) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Writes on {{ $labels.instance }} wait for the engine {{ $value | humanizePercentage }} of the time; kvd status names the remedy"

      - alert: KvdDiskFillingUp
        expr: predict_linear(kvd_disk_available_bytes[6h], 24 * 3600) < 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} will run out of disk space within a day"

      - alert: KvdDiskFull
        expr: kvd_disk_full == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no room for more data"

      - alert: KvdTooManyConnections
        expr: kvd_connections / kvd_connections_max > 0.9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is close to maxclients"

      - alert: KvdBackupOverdue
        expr: kvd_backup_age_seconds > 2 * (kvd_backup_interval_seconds > 0)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has missed its scheduled backups"

      - alert: KvdBackupFailed
        expr: increase(kvd_backup_failures_total[1h]) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A backup failed on {{ $labels.instance }}; INFO persistence has the error"

      - alert: KvdArchiveBehind
        expr: kvd_archive_lag_seconds > 3 * kvd_archive_max_lag_seconds
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The archive of {{ $labels.instance }} is behind; INFO persistence has the error"

      - alert: KvdArchiveFailing
        expr: increase(kvd_archive_failures_total[5m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write to the archive; INFO persistence has the error"

      - alert: KvdArchiveGap
        expr: kvd_archive_gaps > min_over_time(kvd_archive_gaps[1h])
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The archive of {{ $labels.instance }} has a new gap; see kvd archive list"

      - alert: KvdEvictionHeld
        expr: kvd_eviction_held == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The cache of {{ $labels.instance }} grows without a limit; kvd status has the reason"

      - alert: KvdCertificateExpiring
        expr: kvd_tls_cert_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 14 days"
