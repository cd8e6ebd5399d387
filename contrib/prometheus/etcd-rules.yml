# Alert rules for clusters of retcd or etcd. Scrape /metrics of every member, on a client URL or on
# --listen-metrics-urls. Use one job per cluster, with "etcd" in its name.
#
#   rule_files: [etcd-rules.yml]
#
# For what to do when an alert fires, see "Alerts" in docs/operate/monitoring.md.
groups:
  - name: etcd-availability
    rules:
      - alert: EtcdMemberDown
        expr: up{job=~".*etcd.*"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.instance }} is down or unreachable"
      - alert: EtcdQuorumAtRisk
        expr: sum by (job) (up{job=~".*etcd.*"}) <= floor(count by (job) (up{job=~".*etcd.*"}) / 2) + 1 and count by (job) (up{job=~".*etcd.*"}) > 1 and sum by (job) (up{job=~".*etcd.*"}) < count by (job) (up{job=~".*etcd.*"})
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: only {{ $value }} members are up; quorum is lost, or will be with one more failure"
      - alert: EtcdNoLeader
        expr: etcd_server_has_leader{job=~".*etcd.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has no leader"
      - alert: EtcdLeaderUnstable
        expr: max by (job) (increase(etcd_server_leader_changes_seen_total{job=~".*etcd.*"}[15m])) > 3
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the leader changed {{ $value | humanize }} times in 15 minutes"
      - alert: EtcdAlarmRaised
        expr: max by (job, alarm_type) (etcd_debugging_server_alarms{job=~".*etcd.*"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: alarm {{ $labels.alarm_type }} is raised"
      - alert: EtcdMemberDataDiffers
        expr: max by (job, server_id) (retcd_member_data_differs{job=~".*etcd.*"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.server_id }} holds different data from a quorum of members; choose which data to keep before you replace any member"
      - alert: EtcdMemberDamaged
        expr: max by (job, instance) (retcd_backend_damaged_pages{job=~".*etcd.*"} + retcd_wal_damaged_segments{job=~".*etcd.*"} + retcd_member_quarantined{job=~".*etcd.*"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has damaged data and has not repaired itself; read its server log before you restart it"
      - alert: EtcdMemberRepaired
        expr: increase(retcd_self_repairs_total{job=~".*etcd.*"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has repaired damage to its files; check its disk"
      - alert: EtcdDiskStalled
        expr: retcd_wal_pending_write_age_seconds{job=~".*etcd.*"} > 30
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: a WAL write has been pending for over 30 seconds; the cluster tolerates one failure less"

  - name: etcd-latency
    rules:
      - alert: EtcdLogSyncSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: WAL fsync p99 latency is {{ $value | humanizeDuration }}; the disk is too slow or shared"
      - alert: EtcdDatabaseCommitSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*etcd.*"}[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: backend commit p99 latency is {{ $value | humanizeDuration }}"
      - alert: EtcdPeersSlow
        expr: histogram_quantile(0.99, sum by (job, instance, To, le) (rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*etcd.*"}[5m]))) > 0.15
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the p99 round-trip time to member {{ $labels.To }} is {{ $value | humanizeDuration }}"
      - alert: EtcdAppliesSlow
        expr: rate(etcd_server_slow_apply_total{job=~".*etcd.*"}[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} requests per second take longer than --warning-apply-duration"
      # This alert needs --metrics extensive.
      - alert: EtcdRequestsSlow
        expr: histogram_quantile(0.99, sum by (job, instance, grpc_method, le) (rate(grpc_server_handling_seconds_bucket{job=~".*etcd.*", grpc_type="unary", grpc_method!="Defragment"}[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the p99 latency of {{ $labels.grpc_method }} requests is {{ $value | humanizeDuration }}"

  - name: etcd-failures
    rules:
      - alert: EtcdPeerSendsFail
        expr: sum by (job, instance, To) (rate(etcd_network_peer_sent_failures_total{job=~".*etcd.*"}[5m])) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: sending Raft messages to member {{ $labels.To }} is failing"
      - alert: EtcdProposalsFail
        expr: rate(etcd_server_proposals_failed_total{job=~".*etcd.*"}[15m]) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanize }} proposals per second fail or time out"
      - alert: EtcdProposalsPileUp
        expr: etcd_server_proposals_pending{job=~".*etcd.*"} > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} proposals are pending"
      - alert: EtcdRequestsFail
        expr: sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{job=~".*etcd.*", grpc_code=~"Unknown|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m])) / sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{job=~".*etcd.*"}[5m])) > 0.02
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of {{ $labels.grpc_method }} requests fail"

  - name: etcd-space
    rules:
      - alert: EtcdQuotaNearlyUsed
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"} / (etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0) > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the database uses {{ $value | humanizePercentage }} of its quota; at 100 % the NOSPACE alarm rejects writes"
      - alert: EtcdQuotaUsedSoon
        expr: predict_linear(etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"}[6h], 86400) > (etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 0)
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: at the current growth rate, the database will reach its quota within a day"
      - alert: EtcdFragmented
        expr: etcd_mvcc_db_total_size_in_use_in_bytes{job=~".*etcd.*"} / etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"} < 0.5 and etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"} > 268435456
        for: 1h
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }}: only {{ $value | humanizePercentage }} of the database file is in use; defragment it"
      - alert: EtcdDescriptorsNearlyUsed
        expr: process_open_fds{job=~".*etcd.*"} / process_max_fds{job=~".*etcd.*"} > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: {{ $value | humanizePercentage }} of the file descriptor limit is in use"

  # These alerts apply only to retcd members. See docs/operate/quotas.md.
  - name: etcd-prefix-quotas
    rules:
      - alert: EtcdPrefixQuotaNearlyUsed
        expr: max by (job, prefix, resource) (retcd_prefix_quota_used{job=~".*etcd.*"} / (retcd_prefix_quota_limit{job=~".*etcd.*"} > 0)) > 0.8
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the prefix '{{ $labels.prefix }}' uses {{ $value | humanizePercentage }} of its limit on {{ $labels.resource }}; run etcdctl quota list"
      - alert: EtcdPrefixQuotaRefusing
        expr: sum by (job, prefix) (increase(retcd_prefix_quota_refused_total{job=~".*etcd.*"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the quota rule for '{{ $labels.prefix }}' refused {{ $value | humanize }} writes in 10 minutes; run etcdctl quota list"
      - alert: EtcdPrefixQuotaUnreadable
        expr: max by (job) (retcd_prefix_quota_unreadable_rules{job=~".*etcd.*"}) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: members ignore {{ $value }} quota rules; run etcdctl quota list"

  - name: etcd-consistency
    rules:
      - alert: EtcdVersionsDiffer
        expr: count by (job) (count by (job, server_version) (etcd_server_version{job=~".*etcd.*"})) > 1
        for: 1d
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.job }}: members have run {{ $value }} different versions for a day; finish the upgrade"

  # The thresholds shrink with the validity period, so short-lived certificates that are renewed in time raise nothing.
  - name: etcd-certificates
    rules:
      - alert: EtcdCertificateExpiresSoon
        expr: >-
          retcd_tls_not_after_timestamp_seconds{job=~".*etcd.*"} - time()
          < clamp_max((retcd_tls_not_after_timestamp_seconds - retcd_tls_not_before_timestamp_seconds) / 5, 30 * 86400)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.subject }} ({{ $labels.kind }}) in {{ $labels.file }} is due for renewal"
      - alert: EtcdCertificateExpiryImminent
        expr: >-
          retcd_tls_not_after_timestamp_seconds{job=~".*etcd.*", kind!="crl"} - time()
          < clamp_max((retcd_tls_not_after_timestamp_seconds - retcd_tls_not_before_timestamp_seconds) / 10, 7 * 86400)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: {{ $labels.subject }} ({{ $labels.kind }}) in {{ $labels.file }} is about to expire, or has expired"
      - alert: EtcdClientHandshakesFail
        expr: increase(retcd_tls_client_handshakes_rejected_total{job=~".*etcd.*"}[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: TLS handshakes of clients keep failing; search its log for rejected connection"

  # These alerts apply only to members with --backup-url.
  - name: etcd-backup
    rules:
      - alert: EtcdBackupFailing
        expr: retcd_backup_failing{job=~".*etcd.*"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: continuous backup is failing; run etcdctl backup status"
      - alert: EtcdBackupBehind
        expr: time() - max by (job) (retcd_backup_last_log_timestamp_seconds{job=~".*etcd.*"}) > 60
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the changes of the last {{ $value | humanizeDuration }} are not backed up"
      - alert: EtcdBackupWithoutFullCopy
        expr: time() - max by (job) (retcd_backup_last_full_timestamp_seconds{job=~".*etcd.*"}) > 2 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the newest full backup is {{ $value | humanizeDuration }} old"
      - alert: EtcdBackupHasHole
        expr: sum by (job) (increase(retcd_backup_holes_total{job=~".*etcd.*"}[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the backup archive has a gap; etcdutl backup list shows which times cannot be restored"
