# Run with `promtool test rules alerts.test.yml`.
rule_files:
  - alerts.yml

tests:
  - name: one node is cut off, then the quorum is lost, then all nodes die
    interval: 1m
    input_series:
      - { series: 'up{job="kvd",instance="a"}', values: 1x19 0x10 }
      - { series: 'up{job="kvd",instance="b"}', values: 1x19 0x10 }
      - { series: 'kvd_ready{job="kvd",instance="a"}', values: 1x9 0x9 stale }
      - { series: 'kvd_ready{job="kvd",instance="b"}', values: 0x19 stale }
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="KvdNodeNotReady"}', value: 1 }
      - expr: *firing
        eval_time: 19m
        exp_samples:
          - { labels: '{alertname="KvdNoQuorum"}', value: 1 }
      - expr: *firing
        eval_time: 29m
        exp_samples:
          - { labels: '{alertname="KvdNoQuorum"}', value: 1 }
          - { labels: '{alertname="KvdNodeDown"}', value: 2 }

  - name: a hung disk alerts at once, and a short hang does not
    interval: 1m
    input_series:
      - { series: 'kvd_disk_hang_seconds{instance="a"}', values: 0 20 80 }
      - { series: 'kvd_disk_hang_seconds{instance="b"}', values: 0 2 0 }
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="KvdDiskHangs"}', value: 1 }

  - name: lag counts in seconds, and that of a paced follower raises no alert
    interval: 1m
    input_series:
      - { series: 'kvd_raft_lag_seconds{instance="a"}', values: 16x4 }
      - { series: 'kvd_raft_lag_seconds{instance="b"}', values: 2x4 }
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - { labels: '{alertname="KvdPeerLagging"}', value: 1 }

  - name: the alert on lag names both the member and its instance
    interval: 1m
    input_series:
      - { series: 'kvd_raft_lag_seconds{job="kvd",instance="a"}', values: 16x4 }
      - { series: 'kvd_build_info{job="kvd",instance="a",name="node0",engine="redb"}', values: 1x4 }
      - { series: 'kvd_build_info{job="kvd",instance="b",name="node1",engine="redb"}', values: 1x4 }
    alert_rule_test:
      - alertname: KvdPeerLagging
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, job: kvd, instance: a, peer: node0 }
            exp_annotations: { summary: a is 16 s behind }

  - name: an archive that is down is behind, then failing, and then has a gap
    interval: 1m
    input_series:
      - { series: 'kvd_archive_lag_seconds{instance="a"}', values: 0+60x20 4x10 }
      - { series: 'kvd_archive_max_lag_seconds{instance="a"}', values: 10x31 }
      - { series: 'kvd_archive_failures_total{instance="a"}', values: 0+60x20 1200x10 }
      - { series: 'kvd_archive_gaps{instance="a"}', values: 1x20 2x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 19m
        exp_samples:
          - { labels: '{alertname="KvdArchiveBehind"}', value: 1 }
          - { labels: '{alertname="KvdArchiveFailing"}', value: 1 }
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdArchiveGap"}', value: 1 }

  - name: lasting throttling raises an alert, and a burst does not
    interval: 1m
    input_series:
      - { series: 'kvd_write_throttled_seconds_total{instance="a"}', values: 0+20x20 }
      - { series: 'kvd_write_throttled_seconds_total{instance="b"}', values: 0x14 50+50x2 150x2 }
    promql_expr_test:
      - expr: *firing
        eval_time: 19m
        exp_samples:
          - { labels: '{alertname="KvdWritesThrottled"}', value: 1 }

  - name: only a scheduled backup is overdue, and only a certificate near its end expires
    interval: 1m
    input_series:
      - { series: 'kvd_backup_age_seconds{instance="a"}', values: 9000x10 }
      - { series: 'kvd_backup_age_seconds{instance="b"}', values: 9000x10 }
      - { series: 'kvd_backup_interval_seconds{instance="a"}', values: 3600x10 }
      - { series: 'kvd_backup_interval_seconds{instance="b"}', values: 0x10 }
      - { series: 'kvd_tls_cert_expiry_timestamp_seconds{instance="a"}', values: 86400x10 }
      - { series: 'kvd_tls_cert_expiry_timestamp_seconds{instance="b"}', values: 8640000x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="KvdBackupOverdue"}', value: 1 }
          - { labels: '{alertname="KvdCertificateExpiring"}', value: 1 }

  - name: eviction is held during a rolling restart, and later for good
    interval: 1m
    input_series:
      - { series: 'kvd_eviction_held{instance="a"}', values: 1x5 0x4 1x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples: []
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="KvdEvictionHeld"}', value: 1 }

  - name: a long rebalance is fine, until a shard dies in a move and its copy lacks slots
    interval: 1m
    input_series:
      - { series: 'kvd_shard_move_id{job="kvd0"}', values: 1+50x10 501x10 0x20 }
      - { series: 'kvd_shards_down{job="kvd0"}', values: 0x10 1x20 0x10 }
      - { series: 'kvd_shards_lost_slots{job="kvd0"}', values: 0x31 7x10 }
      - { series: 'kvd_shard_fenced{job="kvd1"}', values: 0x21 1x9 0x10 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="KvdShardDown"}', value: 1 }
          - { labels: '{alertname="KvdMoveStuck"}', value: 1 }
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="KvdShardDown"}', value: 1 }
          - { labels: '{alertname="KvdShardFenced"}', value: 1 }
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="KvdSlotsLost"}', value: 1 }
