# Alerting rules for Prometheus. Most use metrics that etcd has too, so they also work for etcd.
# The labels `cluster`, `namespace` and `job` tell clusters apart. `runbook_url` leads to the manual as kvd's package
# installs it; if you publish the manual, replace file:///usr/share/doc/kvd with its address.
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
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdmemberdown
      # A pod without an address is no target, so it has no `up`.
      - alert: KvdMemberAbsent
        expr: >-
          count by (cluster, namespace, job) (up{job=~".*(kvd|etcd).*"})
          < max_over_time(count by (cluster, namespace, job) (up{job=~".*(kvd|etcd).*"})[1h:1m])
          or count by (cluster, namespace, job) (kvd_member_reachable == 0) unless count by (cluster, namespace, job) (up == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A member of {{ $labels.job }} is absent"
          description: Prometheus has lost it as a target, or other members do not reach it.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdmemberabsent
      - alert: KvdClusterAbsent
        expr: >-
          max_over_time(count by (cluster, namespace, job) (up{job=~".*(kvd|etcd).*"})[1d:1m])
          unless count by (cluster, namespace, job) (up{job=~".*(kvd|etcd).*"})
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "All members of {{ $labels.job }} are absent"
          description: Prometheus has lost all of them as targets.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdclusterabsent
      - alert: KvdMemberSick
        expr: kvd_sick == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is sick"
          description: It runs, but sends its clients to other members. `kvctl doctor` names the cause.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdmembersick
      - alert: KvdNoQuorum
        expr: >-
          sum by (cluster, namespace, job) (up{job=~".*(kvd|etcd).*"})
          < floor(count by (cluster, namespace, job) (up{job=~".*(kvd|etcd).*"}) / 2) + 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has lost its quorum"
          description: The cluster accepts no writes. Start the members again. If they are lost for good, see "Quorum loss" in recover.md.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdnoquorum
      - alert: KvdNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader"
          description: It accepts no writes, and answers only serializable reads.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdnoleader
      - alert: KvdLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value }} leader changes in 15 minutes"
          description: Usual causes are a slow disk, a network that loses packets, or too little CPU.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdleaderchanges
      - alert: KvdSlowLog
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value }} s to sync its log"
          description: Every write waits until a quorum of members have synced their logs. Check the disk.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdslowlog
      - alert: KvdSlowPeers
        expr: histogram_quantile(0.99, rate(etcd_network_peer_round_trip_time_seconds_bucket[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value }} s for a round trip to {{ $labels.To }}"
          description: If heartbeats are late, members start elections. Check the network.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdslowpeers
      - alert: KvdProposalsFail
        expr: rate(etcd_server_proposals_failed_total[15m]) * 900 > 50
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} writes failed on {{ $labels.instance }} in 15 minutes"
          description: The clients received an error, or were told that the outcome is unknown.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdproposalsfail
      - alert: KvdCallsFail
        expr: >-
          sum by (cluster, namespace, job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{
          grpc_code=~"Unknown|Internal|Unavailable|DataLoss|DeadlineExceeded|ResourceExhausted"}[5m]))
          / sum by (cluster, namespace, job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.grpc_method }} calls fail on {{ $labels.instance }}"
          description: This counts only errors that the client did not cause.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdcallsfail
      - alert: KvdQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota"
          description: At the quota, kvd refuses writes that add data. Compact history, delete keys, or raise the quota.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdquotanearlyused
      - alert: KvdStateDiffers
        expr: kvd_state_hash_diverged == 1
        labels: {severity: critical}
        annotations:
          summary: "The state of {{ $labels.member }} differs from the majority's"
          description: The member rebuilds its state by itself. Check its memory and CPU for hardware faults.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdstatediffers
      - alert: KvdValuesUnreadable
        expr: kvd_damage_lost_values + kvd_damage_blocks > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has values that are damaged or lost"
          description: Start the members that are down. `kvctl endpoint damage` names the keys; put or delete lost ones, then compact.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdvaluesunreadable
      - alert: KvdDamageRepaired
        expr: increase(kvd_damage_repaired_blocks_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged values"
          description: Nothing is lost, but its disk may be failing.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvddamagerepaired
      - alert: KvdCertificateExpires
        expr: kvd_tls_certificate_expires_seconds < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.file }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Members read new files without a restart.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdcertificateexpires
      - alert: KvdMemberLags
        expr: kvd_member_lag_entries > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.member }} is {{ $value }} log entries behind"
          description: The member cannot keep up with the writes. Check its disk, CPU and network.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdmemberlags
      - alert: KvdWatchesLag
        expr: kvd_watch_lag_revisions > 100000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A watch on {{ $labels.instance }} is {{ $value }} revisions behind"
          description: Its client does not read the events, or reads them too slowly.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdwatcheslag
      - alert: KvdCompactionBlocked
        expr: kvd_compaction_blocked_seconds > 600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not compacted for {{ $value }} s"
          description: A client has been reading old data for this long, for example a backup.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdcompactionblocked
      - alert: KvdBackupOld
        expr: >-
          time() - max by (cluster, namespace, job) (kvd_backup_newest_timestamp_seconds > 0) > 900
          or max by (cluster, namespace, job) (kvd_backup_behind_seconds) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.job }} lacks the writes of the last {{ $value }} s"
          description: It normally lacks a few seconds. The leader's log says why.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdbackupold
      - alert: KvdBackupFails
        expr: >-
          sum by (cluster, namespace, job) (increase(kvd_backup_failures_total[15m])) > 5
          or sum by (cluster, namespace, job) (min_over_time(kvd_backup_failing{step!="cleanup"}[15m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} backups of {{ $labels.job }} could not be written or checked in 15 minutes"
          description: The leader's log says why, for example that the object store refuses the credentials.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdbackupfails
      - alert: KvdBackupGap
        expr: max by (cluster, namespace, job) (kvd_backup_gaps) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup of {{ $labels.job }} has {{ $value }} gaps"
          description: No restore can go back to these periods. `kvctl snapshot list` shows them.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdbackupgap
      - alert: KvdAlarm
        expr: max by (cluster, namespace, job, alarm, member) (kvd_alarm) == 1
        labels: {severity: critical}
        annotations:
          summary: "Alarm {{ $labels.alarm }} is active in {{ $labels.job }}"
          description: NOSPACE means that the quota is used up, and kvd refuses writes that add data. CORRUPT means that the states of members differ. See size.md and recover.md.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdalarm
      - alert: KvdDiskNearlyFull
        expr: kvd_disk_nearly_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
          description: Writes that add data are refused once no quorum has room. Free some space on the disk.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvddisknearlyfull
      - alert: KvdFilesNearlyUsedUp
        expr: process_open_fds{job=~".*(kvd|etcd).*"} / process_max_fds > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          description: At the limit, the member refuses new connections. Raise the limit; for a systemd service, set LimitNOFILE.
          runbook_url: file:///usr/share/doc/kvd/runbooks.md#kvdfilesnearlyusedup
