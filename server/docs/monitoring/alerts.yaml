# Alerting rules for Prometheus. Most use metrics that etcd has too, so they also work for etcd.
# alerts_test.yaml has a case for each alert; tests/peers/prometheus.rs runs them with a real Prometheus.
groups:
  - name: kvd
    rules:
      - alert: KvdMemberDown
        expr: up{job=~".*(kvd|etcd).*"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          description: The cluster can tolerate one failure less. Start the member again, or replace it with `kvctl member replace`.
      - alert: KvdNoQuorum
        expr: >-
          sum by (job) (up{job=~".*(kvd|etcd).*"})
          < floor(count by (job) (up{job=~".*(kvd|etcd).*"}) / 2) + 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has lost its quorum"
          description: The cluster accepts no writes. Start the members again. If they are lost for good, see "Quorum loss" in recover.md.
      - alert: KvdNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: It accepts no writes, and answers only serializable reads.
      - alert: KvdLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value }} leader changes in 15 minutes"
          description: Usual causes are a slow disk, a network that loses packets, or too little CPU.
      - alert: KvdSlowLog
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value }} s to sync its log"
          description: Every write waits until a quorum of members have synced their logs. Check the disk.
      - alert: KvdSlowPeers
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value }} s for a round trip to {{ $labels.To }}"
          description: If heartbeats are late, members start elections. Check the network.
      - alert: KvdProposalsFail
        expr: rate(etcd_server_proposals_failed_total[15m]) * 900 > 50
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} writes failed on {{ $labels.instance }} in 15 minutes"
          description: The clients received an error, or were told that the outcome is unknown.
      - alert: KvdCallsFail
        expr: >-
          sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{
          grpc_code=~"Unknown|Internal|Unavailable|DataLoss|DeadlineExceeded|ResourceExhausted"}[5m]))
          / sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.grpc_method }} calls fail on {{ $labels.instance }}"
          description: This counts only errors that the client did not cause.
      - alert: KvdQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          description: At the quota, kvd refuses writes that add data. Compact history, delete keys, or raise the quota.
      - alert: KvdStateDiffers
        expr: kvd_state_hash_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: "The state of {{ $labels.member }} differs from the majority's"
          description: The member rebuilds its state by itself. Check its memory and CPU for hardware faults.
      - alert: KvdValuesUnreadable
        expr: kvd_damage_lost_values + kvd_damage_blocks > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has values that are damaged or lost"
          description: Start the members that are down. `kvctl endpoint damage` names the keys; put or delete lost ones, then compact.
      - alert: KvdMemberLags
        expr: kvd_member_lag_entries > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} is {{ $value }} log entries behind"
          description: The member cannot keep up with the writes. Check its disk, CPU and network.
      - alert: KvdWatchesLag
        expr: kvd_watch_lag_revisions > 100000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A watch on {{ $labels.instance }} is {{ $value }} revisions behind"
          description: Its client does not read the events, or reads them too slowly.
      - alert: KvdCompactionBlocked
        expr: kvd_compaction_blocked_seconds > 600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not compacted for {{ $value }} s"
          description: A client has been reading old data for this long, for example a backup.
      - alert: KvdBackupOld
        expr: >-
          time() - max by (job) (kvd_backup_newest_timestamp_seconds > 0) > 900
          or max by (job) (kvd_backup_behind_seconds) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.job }} lacks the writes of the last {{ $value }} s"
          description: It normally lacks a few seconds. The leader's log says why.
      - alert: KvdBackupFails
        expr: >-
          sum by (job) (increase(kvd_backup_failures_total[15m])) > 5
          or sum by (job) (min_over_time(kvd_backup_failing{step!="cleanup"}[15m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} backups of {{ $labels.job }} could not be written or checked in 15 minutes"
          description: The leader's log says why, for example that the object store refuses the credentials.
      - alert: KvdBackupGap
        expr: max by (job) (kvd_backup_gaps) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.job }} has {{ $value }} gaps"
          description: No restore can go back to these periods. `kvctl snapshot list` shows them.
      - alert: KvdAlarm
        expr: max by (job, alarm, member) (kvd_alarm) == 1
        labels: {severity: critical}
        annotations:
          summary: "Alarm {{ $labels.alarm }} is active in {{ $labels.job }}"
          description: NOSPACE means that the quota is used up, and kvd refuses writes that add data. CORRUPT means that the states of members differ. See size.md and recover.md.
      - alert: KvdDiskNearlyFull
        expr: kvd_disk_nearly_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: While this member is the leader, it refuses writes that add data. Free some space on the disk.
      - alert: KvdFilesNearlyUsedUp
        expr: process_open_fds{job=~".*(kvd|etcd).*"} / process_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          description: At the limit, the member refuses new connections. Raise the limit; for a systemd service, set LimitNOFILE.
