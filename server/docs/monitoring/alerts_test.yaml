# One case for each alert, with series that must fire it and series that must not. Run by `promtool test rules`.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="kvd",instance="a"}', values: '0+0x10'}
      - {series: 'up{job="kvd",instance="b"}', values: '1+0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdMemberDown", alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="KvdMemberDown"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'up{job="kvd",instance="a"}', values: '0+0x10'}
      - {series: 'up{job="kvd",instance="b"}', values: '0+0x10'}
      - {series: 'up{job="kvd",instance="c"}', values: '1+0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdNoQuorum", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KvdNoQuorum"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{instance="a"}', values: '0+0x10'}
      - {series: 'etcd_server_has_leader{instance="b"}', values: '1+0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdNoLeader", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KvdNoLeader"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{instance="a"}', values: '0+1x30'}
      - {series: 'etcd_server_leader_changes_seen_total{instance="b"}', values: '3+0x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdLeaderChanges", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KvdLeaderChanges"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="a",le="0.512"}', values: '0+1x30'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="a",le="1.024"}', values: '0+9x30'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="a",le="+Inf"}', values: '0+9x30'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="b",le="0.001"}', values: '0+9x30'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{instance="b",le="+Inf"}', values: '0+9x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdSlowLog", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KvdSlowLog"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{instance="a",To="b",le="0.1024"}', values: '0+1x30'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{instance="a",To="b",le="0.4096"}', values: '0+9x30'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{instance="a",To="b",le="+Inf"}', values: '0+9x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdSlowPeers", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KvdSlowPeers"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_failed_total{instance="a"}', values: '0+10x30'}
      - {series: 'etcd_server_proposals_failed_total{instance="b"}', values: '0+1x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdProposalsFail", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KvdProposalsFail"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'grpc_server_handled_total{job="kvd",instance="a",grpc_service="KV",grpc_method="Put",grpc_code="Unavailable"}', values: '0+10x30'}
      - {series: 'grpc_server_handled_total{job="kvd",instance="a",grpc_service="KV",grpc_method="Put",grpc_code="OK"}', values: '0+90x30'}
      - {series: 'grpc_server_handled_total{job="kvd",instance="a",grpc_service="KV",grpc_method="Range",grpc_code="NotFound"}', values: '0+90x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdCallsFail", alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KvdCallsFail"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="a"}', values: '90+0x10'}
      - {series: 'etcd_server_quota_backend_bytes{instance="a"}', values: '100+0x10'}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="b"}', values: '90+0x10'}
      - {series: 'etcd_server_quota_backend_bytes{instance="b"}', values: '-1+0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdQuotaNearlyUsed", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="KvdQuotaNearlyUsed"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kvd_state_hash_diverged{instance="a",member="b"}', values: '1+0x10'}
      - {series: 'kvd_state_hash_diverged{instance="a",member="c"}', values: '0+0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdStateDiffers", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="KvdStateDiffers"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kvd_damage_lost_values{instance="a"}', values: '1+0x10'}
      - {series: 'kvd_damage_blocks{instance="a"}', values: '0+0x10'}
      - {series: 'kvd_damage_lost_values{instance="b"}', values: '0+0x10'}
      - {series: 'kvd_damage_blocks{instance="b"}', values: '0+0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdValuesUnreadable", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KvdValuesUnreadable"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kvd_member_lag_entries{instance="a",member="b"}', values: '20000+0x30'}
      - {series: 'kvd_member_lag_entries{instance="a",member="c"}', values: '3+0x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdMemberLags", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{alertname="KvdMemberLags"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kvd_watch_lag_revisions{instance="a"}', values: '200000+0x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdWatchesLag", alertstate="firing"})
        eval_time: 11m
        exp_samples: [{labels: '{alertname="KvdWatchesLag"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kvd_compaction_blocked_seconds{instance="a"}', values: '700+0x10'}
      - {series: 'kvd_compaction_blocked_seconds{instance="b"}', values: '5+0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdCompactionBlocked", alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{alertname="KvdCompactionBlocked"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kvd_backup_newest_timestamp_seconds{job="old",instance="a"}', values: '60+0x40'}
      - {series: 'kvd_backup_newest_timestamp_seconds{job="old",instance="b"}', values: '0+0x40'}
      - {series: 'kvd_backup_newest_timestamp_seconds{job="new",instance="c"}', values: '0+60x40'}
      - {series: 'kvd_backup_newest_timestamp_seconds{job="none",instance="d"}', values: '0+0x40'}
      - {series: 'kvd_backup_behind_seconds{job="never",instance="e"}', values: '0+60x40'}
      - {series: 'kvd_backup_gaps{job="old",instance="a"}', values: '1+0x40'}
      - {series: 'kvd_backup_gaps{job="new",instance="c"}', values: '0+0x40'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertname="KvdBackupOld", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KvdBackupOld", job="old"}', value: 1}
          - {labels: '{alertname="KvdBackupOld", job="never"}', value: 1}
      - expr: count by (alertname, job) (ALERTS{alertname="KvdBackupGap", alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="KvdBackupGap", job="old"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kvd_backup_failures_total{job="bad",instance="a"}', values: '0+6x40'}
      - {series: 'kvd_backup_failures_total{job="good",instance="b"}', values: '1+0x40'}
      - {series: 'kvd_backup_failing{job="good",instance="b",step="cleanup"}', values: '1+0x40'}
      - {series: 'kvd_backup_failing{job="slow",instance="c",step="snapshot"}', values: '1+0x40'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertname="KvdBackupFails", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KvdBackupFails", job="bad"}', value: 1}
          - {labels: '{alertname="KvdBackupFails", job="slow"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'kvd_alarm{instance="a",member="1",alarm="NOSPACE"}', values: '1+0x10'}
      - {series: 'kvd_alarm{instance="b",member="1",alarm="NOSPACE"}', values: '1+0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdAlarm", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="KvdAlarm"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kvd_disk_nearly_full{instance="a"}', values: '1+0x10'}
      - {series: 'kvd_disk_nearly_full{instance="b"}', values: '0+0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdDiskNearlyFull", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="KvdDiskNearlyFull"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'process_open_fds{job="kvd",instance="a"}', values: '900+0x10'}
      - {series: 'process_max_fds{job="kvd",instance="a"}', values: '1000+0x10'}
      - {series: 'process_open_fds{job="kvd",instance="b"}', values: '90+0x10'}
      - {series: 'process_max_fds{job="kvd",instance="b"}', values: '1000+0x10'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdFilesNearlyUsedUp", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="KvdFilesNearlyUsedUp"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'up{job="kvd",namespace="a",instance="0"}', values: '1x9'}
      - {series: 'up{job="kvd",namespace="a",instance="1"}', values: '0x9'}
      - {series: 'up{job="kvd",namespace="a",instance="2"}', values: '0x9'}
      - {series: 'up{job="kvd",namespace="b",instance="0"}', values: '1x9'}
      - {series: 'up{job="kvd",namespace="b",instance="1"}', values: '1x9'}
      - {series: 'up{job="kvd",namespace="b",instance="2"}', values: '1x9'}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertname="KvdNoQuorum", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KvdNoQuorum", namespace="a"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'up{job="kvd",namespace="a",instance="0"}', values: '1x30'}
      - {series: 'up{job="kvd",namespace="a",instance="1"}', values: '1x5 stale'}
      - {series: 'up{job="kvd",namespace="b",instance="0"}', values: '1x30'}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertname="KvdMemberAbsent", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KvdMemberAbsent", namespace="a"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'up{job="kvd",namespace="a",instance="0"}', values: '1x30'}
      - {series: 'kvd_member_reachable{job="kvd",namespace="a",member="1"}', values: '0x30'}
      - {series: 'up{job="kvd",namespace="b",instance="0"}', values: '0x30'}
      - {series: 'kvd_member_reachable{job="kvd",namespace="b",member="1"}', values: '0x30'}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertname="KvdMemberAbsent", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KvdMemberAbsent", namespace="a"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'up{job="kvd",namespace="a",instance="0"}', values: '1x5 stale'}
      - {series: 'up{job="kvd",namespace="b",instance="0"}', values: '1x30'}
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertname="KvdClusterAbsent", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KvdClusterAbsent", namespace="a"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kvd_sick{instance="a"}', values: '1x9'}
      - {series: 'kvd_sick{instance="b"}', values: '0x9'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdMemberSick", alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KvdMemberSick"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kvd_damage_repaired_blocks_total{instance="a"}', values: '0x3 1x6'}
      - {series: 'kvd_damage_repaired_blocks_total{instance="b"}', values: '4x9'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdDamageRepaired", alertstate="firing"})
        eval_time: 8m
        exp_samples: [{labels: '{alertname="KvdDamageRepaired"}', value: 1}]
  - interval: 1m
    input_series:
      - {series: 'kvd_tls_certificate_expires_seconds{instance="a"}', values: '86400x9'}
      - {series: 'kvd_tls_certificate_expires_seconds{instance="b"}', values: '9000000x9'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertname="KvdCertificateExpires", alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{alertname="KvdCertificateExpires"}', value: 1}]
