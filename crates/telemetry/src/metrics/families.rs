//! The metric families of etcd 3.7 that apply to retcd, and retcd's own families (`retcd_*`). Members and proxies both
//! export this set.
//!
//! Metric names are part of the compatibility promise. The help texts are written for retcd and are not etcd's.
//!
//! Go runtime metrics (`go_*`) are not exported, except for `go_threads`. The families with series per peer, per gRPC
//! call or per operation are not defined here. The code that counts those events exports them.

use super::description::Description;
use super::grpc::MethodCounts;
use super::kinds::{self, Counter, Gauge, Histogram};
use super::labelled::{Labelled, Print};
use super::process;
use super::text::{Exposition, Kind};

macro_rules! families {
    (
        counters { $($counter:ident $counter_name:literal $counter_help:literal;)* }
        gauges { $($gauge:ident $gauge_name:literal $gauge_help:literal;)* }
        histograms { $($histogram:ident $bounds:ident $histogram_name:literal $histogram_help:literal;)* }
        labelled { $($labelled:ident: $kind:ty, [$($label:literal),*] $labelled_name:literal $labelled_help:literal;)* }
    ) => {
        /// The metrics of a process. Most families are always exported. A [`Labelled`] family is exported only after
        /// its first series has been created.
        #[derive(Debug)]
        pub struct Families {
            $(#[doc = $counter_help] pub $counter: Counter,)*
            $(#[doc = $gauge_help] pub $gauge: Gauge,)*
            $(#[doc = $histogram_help] pub $histogram: Histogram,)*
            $(#[doc = $labelled_help] pub $labelled: $kind,)*
        }

        impl Default for Families {
            fn default() -> Self {
                Self {
                    $($counter: Counter::default(),)*
                    $($gauge: Gauge::default(),)*
                    $($histogram: Histogram::new(&kinds::$bounds),)*
                    $($labelled: Default::default(),)*
                }
            }
        }

        impl Families {
            /// Describes every family in this set, including those that have no series yet.
            pub const DESCRIPTIONS: &[Description] = &[
                $(Description { name: $counter_name, kind: Kind::Counter, labels: &[], help: $counter_help },)*
                $(Description { name: $gauge_name, kind: Kind::Gauge, labels: &[], help: $gauge_help },)*
                $(Description { name: $histogram_name, kind: Kind::Histogram, labels: &[], help: $histogram_help },)*
                $(Description { name: $labelled_name, kind: <$kind>::KIND, labels: &[$($label),*], help: $labelled_help },)*
                Self::WAL_PENDING_WRITE_AGE,
                Self::KEPT_DAMAGED_BYTES,
                Self::CATCH_UP[0],
                Self::CATCH_UP[1],
                Self::CATCH_UP[2],
                Self::REDIRECTING_CLIENTS,
                Self::REDIRECTED_CALLS,
                Self::LAST_COMPARED,
                Self::LAST_COMPARED_REVISION,
                Self::ROLLBACK_SETTING,
                Self::IGNORED_SETTING,
                Self::TLS_NOT_AFTER,
                Self::TLS_NOT_BEFORE,
            ];

            fn print(&self, out: &mut Exposition) {
                $(out.value($counter_name, Kind::Counter, $counter_help, &[], self.$counter.get() as f64);)*
                $(out.value($gauge_name, Kind::Gauge, $gauge_help, &[], self.$gauge.get() as f64);)*
                $(out.histogram($histogram_name, $histogram_help, &[], &self.$histogram);)*
                $(self.$labelled.print(out, $labelled_name, $labelled_help, [$($label),*]);)*
            }
        }
    };
}

families! {
    counters {
        leader_changes_seen "etcd_server_leader_changes_seen_total" "Number of leader changes that this member has observed.";
        heartbeat_send_failures "etcd_server_heartbeat_send_failures_total" "Number of heartbeats that this member sent late while it was the leader.";
        slow_apply "etcd_server_slow_apply_total" "Number of requests that were slow to apply.";
        proposals_failed "etcd_server_proposals_failed_total" "Number of Raft proposals that failed or timed out.";
        slow_read_indexes "etcd_server_slow_read_indexes_total" "Number of read index requests for linearizable reads that were answered late or timed out.";
        read_indexes_failed "etcd_server_read_indexes_failed_total" "Number of read index requests for linearizable reads that failed.";
        learner_promote_successes "etcd_server_learner_promote_successes" "Number of learners that this member promoted while it was the leader.";
        health_success "etcd_server_health_success" "Number of health check requests that reported this member as healthy.";
        health_failures "etcd_server_health_failures" "Number of health check requests that reported this member as unhealthy.";
        client_received_bytes "etcd_network_client_grpc_received_bytes_total" "Number of message bytes received from gRPC clients.";
        client_sent_bytes "etcd_network_client_grpc_sent_bytes_total" "Number of message bytes sent to gRPC clients.";
        mvcc_range "etcd_mvcc_range_total" "Number of range operations that this member has executed.";
        mvcc_put "etcd_mvcc_put_total" "Number of put operations that this member has executed.";
        mvcc_delete "etcd_mvcc_delete_total" "Number of delete operations that this member has executed.";
        mvcc_txn "etcd_mvcc_txn_total" "Number of transactions with more than one operation that this member has executed.";
        events "etcd_debugging_mvcc_events_total" "Number of events that this member has delivered to watch streams.";
        compaction_keys "etcd_debugging_mvcc_db_compaction_keys_total" "Number of key revisions that compactions have removed from the database.";
        lease_granted "etcd_debugging_lease_granted_total" "Number of leases granted.";
        lease_revoked "etcd_debugging_lease_revoked_total" "Number of leases revoked.";
        lease_renewed "etcd_debugging_lease_renewed_total" "Number of lease renewals that this member handled while it was the leader.";
        leases_expired "etcd_debugging_server_lease_expired_total" "Number of leases that expired while this member was the leader.";
        log_records_dropped "retcd_log_records_dropped_total" "Number of server log records dropped because the log output (a pipe, socket, terminal or the systemd journal) accepted them too slowly.";
        store_expires "etcd_debugging_store_expires_total" "Number of expired keys in the v2 store. Always 0, because there is no v2 store.";
        store_watch_requests "etcd_debugging_store_watch_requests_total" "Number of watch requests to the v2 store. Always 0, because there is no v2 store.";
        proxy_events_coalescing "etcd_grpc_proxy_events_coalescing_total" "Number of events that the gRPC proxy has delivered to watchers that share one upstream watch.";
        apply_batch_entries "retcd_apply_batch_entries_total" "Number of Raft log entries that this member has applied since it started. Divide by retcd_apply_batch_duration_seconds_count for the average number of entries per batch.";
        early_elections "retcd_early_elections_total" "Number of times that this member stopped following the leader without waiting for the election timeout, because the leader's connections closed and new ones were refused (see --fast-failover). It also counts cases in which the other members kept the leader.";
        slow_disk_transfers "retcd_slow_disk_leader_transfers_total" "Number of leadership transfers that this member has started because its WAL was stalled or lastingly slower than the quorum.";
        memory_delayed_requests "retcd_memory_delayed_requests_total" "Number of times that a large request or response has waited for memory (see --memory-limit).";
        memory_refused_requests "retcd_memory_refused_requests_total" "Number of requests that this member has refused, aborted or dropped to stay within its memory limit (see --memory-limit).";
        space_recovery_compactions "retcd_space_recovery_compactions_total" "Number of automatic compactions that this member has started because the data in use was close to the backend quota (see --space-recovery).";
        self_repairs "retcd_self_repairs_total" "Number of times that this member has repaired its database or its WAL automatically (see --self-repair). The count is stored in the data directory, so it continues across restarts.";
        quota_changes_refused "retcd_quota_changes_refused_total" "Number of times that this member refused to lower its backend quota after quota-backend-bytes was changed in its configuration file. A lower quota is refused if the data in use would exceed it.";
    }
    gauges {
        wal_unsynced_bytes "retcd_wal_unsynced_bytes" "Size in bytes of the committed Raft entries that are not yet durable in this member's WAL. It is limited by --max-unsynced-bytes. A value that keeps growing means that the disk is stalled.";
        wal_stalled "retcd_wal_stalled" "1 while this member refuses requests because its WAL is stalled and it cannot apply further entries, otherwise 0.";
        space_recovery_blocked "retcd_space_recovery_blocked" "1 while the data in use is close to the backend quota and automatic compaction is blocked, otherwise 0. Compaction is blocked if, for example, a member has --space-recovery=off or has not reported its settings. The server log gives the cause.";
        db_damaged_pages "retcd_backend_damaged_pages" "Number of damaged pages that this member has found in its current database file, up to 100. The server log lists them.";
        quarantined "retcd_member_quarantined" "1 while this member serves no data because its database is damaged or differs from those of a quorum, otherwise 0.";
        db_checksums_complete "retcd_backend_checksums_complete" "1 if every page of the database has a checksum, otherwise 0. The value is 0 for a short time after etcd or an older retcd has written the file, and always with --backend-checksums=off.";
        wal_damaged_segments "retcd_wal_damaged_segments" "Number of WAL files in which the last or the current scrub found damage. The server log lists them.";
        scrub_last_completed "retcd_scrub_last_completed_timestamp_seconds" "Unix time in seconds at which this member last finished reading its database and WAL from the disk (see --scrub-interval). 0 until the first scrub since the member started has finished.";
        prefix_quota_unreadable "retcd_prefix_quota_unreadable_rules" "Number of prefix quota rules that this member ignores because it cannot read them or because there are too many. Run etcdctl quota list to see the reasons.";
        memory_limit "retcd_memory_limit_bytes" "Memory limit in bytes from which this member has sized its buffers, or 0 if it has none (see --memory-limit).";
        memory_index "retcd_memory_index_bytes" "Estimated size in bytes of the in-memory key index. It is 0 on a member without a memory limit.";
        has_leader "etcd_server_has_leader" "1 if this member knows of a leader, otherwise 0.";
        is_leader "etcd_server_is_leader" "1 if this member is the leader, otherwise 0.";
        is_learner "etcd_server_is_learner" "1 if this member is a learner, otherwise 0.";
        snapshot_apply_in_progress "etcd_server_snapshot_apply_in_progress_total" "1 while this member applies a snapshot from the leader, otherwise 0.";
        proposals_committed "etcd_server_proposals_committed_total" "Raft index of the last entry that this member knows to be committed.";
        proposals_applied "etcd_server_proposals_applied_total" "Raft index of the last entry that this member has applied.";
        proposals_pending "etcd_server_proposals_pending" "Number of Raft proposals of this member that are waiting to be committed and applied.";
        quota_backend_bytes "etcd_server_quota_backend_bytes" "Backend quota in bytes: the database size at which writes are refused.";
        wal_write_bytes "etcd_disk_wal_write_bytes_total" "Number of bytes written to the WAL.";
        defrag_inflight "etcd_disk_defrag_inflight" "1 while this member defragments its database, otherwise 0.";
        db_total_size "etcd_mvcc_db_total_size_in_bytes" "Size of the database file in bytes.";
        db_in_use_size "etcd_mvcc_db_total_size_in_use_in_bytes" "Size in bytes of the part of the database file that is in use, without free pages.";
        db_open_reads "etcd_mvcc_db_open_read_transactions" "Number of open read transactions on the database.";
        keys "etcd_debugging_mvcc_keys_total" "Number of keys in the key-value store.";
        pending_events "etcd_debugging_mvcc_pending_events_total" "Number of watch events that are waiting to be sent.";
        watchers "etcd_debugging_mvcc_watcher_total" "Number of active watchers on this member.";
        watch_streams "etcd_debugging_mvcc_watch_stream_total" "Number of open watch streams on this member.";
        slow_watchers "etcd_debugging_mvcc_slow_watcher_total" "Number of watchers that have not caught up with the current revision.";
        put_size_bytes "etcd_debugging_mvcc_total_put_size_in_bytes" "Total size in bytes of the keys and values that put operations have written on this member.";
        current_revision "etcd_debugging_mvcc_current_revision" "Current revision of the key-value store.";
        compact_revision "etcd_debugging_mvcc_compact_revision" "Revision of the last compaction.";
        compaction_last_seconds "etcd_debugging_mvcc_db_compaction_last" "Unix time in seconds at which the last compaction finished.";
        auth_revision "etcd_debugging_auth_revision" "Current revision of the authentication store, which holds users and roles.";
        store_watchers "etcd_debugging_store_watchers" "Number of watchers on the v2 store. Always 0, because there is no v2 store.";
        proxy_cache_hits "etcd_grpc_proxy_cache_hits_total" "Number of range requests that the gRPC proxy answered from its cache.";
        proxy_cache_misses "etcd_grpc_proxy_cache_misses_total" "Number of range requests that the gRPC proxy did not find in its cache.";
        proxy_cache_keys "etcd_grpc_proxy_cache_keys_total" "Number of range responses in the cache of the gRPC proxy.";
        proxy_watchers_coalescing "etcd_grpc_proxy_watchers_coalescing_total" "Number of watchers on the gRPC proxy that share an upstream watch with another watcher.";
        fd_used "os_fd_used" "Number of file descriptors that the process has open.";
        fd_limit "os_fd_limit" "Limit on the number of file descriptors that the process can open.";
    }
    histograms {
        wal_fsync_duration DISK "etcd_disk_wal_fsync_duration_seconds" "Latency of WAL fsync calls in seconds.";
        wal_write_duration DISK "etcd_disk_wal_write_duration_seconds" "Latency of WAL writes in seconds.";
        backend_commit_duration DISK "etcd_disk_backend_commit_duration_seconds" "Latency of database commits in seconds.";
        backend_defrag_duration DEFRAG "etcd_disk_backend_defrag_duration_seconds" "Time in seconds taken to defragment the database.";
        backend_snapshot_duration SNAPSHOT "etcd_disk_backend_snapshot_duration_seconds" "Time in seconds taken to stream a snapshot of the database.";
        commit_rebalance_duration DISK "etcd_debugging_disk_backend_commit_rebalance_duration_seconds" "Time in seconds that a database commit spent rebalancing pages.";
        commit_spill_duration DISK "etcd_debugging_disk_backend_commit_spill_duration_seconds" "Time in seconds that a database commit spent splitting nodes and allocating pages (the spill phase).";
        commit_write_duration DISK "etcd_debugging_disk_backend_commit_write_duration_seconds" "Time in seconds that a database commit spent writing pages to disk.";
        snap_db_fsync_duration DISK "etcd_snap_db_fsync_duration_seconds" "Latency in seconds of the fsync of a database snapshot received from the leader.";
        snap_db_save_duration TRANSFER "etcd_snap_db_save_total_duration_seconds" "Time in seconds taken to save a database snapshot received from the leader.";
        snap_fsync_duration DISK "etcd_snap_fsync_duration_seconds" "Latency in seconds of the fsync of a Raft snapshot file.";
        snap_marshalling_duration DISK "etcd_debugging_snap_save_marshalling_duration_seconds" "Time in seconds taken to encode a Raft snapshot.";
        snap_save_duration DISK "etcd_debugging_snap_save_total_duration_seconds" "Time in seconds taken to save a Raft snapshot file.";
        hash_duration HASH "etcd_mvcc_hash_duration_seconds" "Time in seconds taken to hash the whole database.";
        hash_rev_duration HASH "etcd_mvcc_hash_rev_duration_seconds" "Time in seconds taken to hash the key-value data up to a revision.";
        compaction_pause COMPACTION_PAUSE "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds" "Duration in milliseconds of one batch of a database compaction.";
        compaction_total COMPACTION_TOTAL "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds" "Duration in milliseconds of a whole database compaction.";
        index_compaction_pause INDEX_PAUSE "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds" "Time in milliseconds taken to compact the in-memory key index.";
        lease_ttl TTL "etcd_debugging_lease_ttl_total" "TTLs of granted leases in seconds.";
        watch_events_duration DISK "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds" "Time in seconds taken to send a batch of watch events.";
        watch_per_event_duration DISK "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds" "Time in seconds taken to send a batch of watch events, divided by the number of events in it.";
        watch_control_duration DISK "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds" "Time in seconds taken to send a watch control response, such as the confirmation of a new or canceled watch.";
        watch_progress_duration DISK "etcd_debugging_server_watch_send_loop_progress_duration_seconds" "Time in seconds taken to send watch progress notifications.";
        apply_batch_duration APPLY "retcd_apply_batch_duration_seconds" "Time in seconds that this member took to apply one batch of committed Raft log entries.";
    }
    labelled {
        cluster_version: Labelled<Gauge, 1>, ["cluster_version"] "etcd_cluster_version" "1 for the current cluster version, which is in the cluster_version label.";
        server_version: Labelled<Gauge, 1>, ["server_version"] "etcd_server_version" "Always 1. The server_version label is the etcd version that this member emulates.";
        server_runtime: Labelled<Gauge, 1>, ["server_go_version"] "etcd_server_go_version" "Always 1. The server_go_version label names the toolchain that this binary was built with.";
        build_info: Labelled<Gauge, 2>, ["commit", "version"] "retcd_build_info" "Always 1. The version label is the version of retcd itself, and the commit label is the commit that it was built from, or unknown.";
        server_id: Labelled<Gauge, 1>, ["server_id"] "etcd_server_id" "Always 1. The server_id label is the ID of this member in hexadecimal.";
        feature_enabled: Labelled<Gauge, 2>, ["name", "stage"] "etcd_server_feature_enabled" "1 if the feature gate in the name label is enabled, otherwise 0.";
        client_requests: Labelled<Counter, 2>, ["client_api_version", "type"] "etcd_server_client_requests_total" "Number of client requests, by client API version and request type.";
        learner_promote_failures: Labelled<Counter, 1>, ["Reason"] "etcd_server_learner_promote_failures" "Number of learner promotions that failed while this member was the leader, by reason.";
        healthcheck: Labelled<Gauge, 2>, ["name", "type"] "etcd_server_healthcheck" "Result of the last run of each health check: 1 if it passed, otherwise 0.";
        healthchecks: Labelled<Counter, 3>, ["name", "status", "type"] "etcd_server_healthchecks_total" "Number of runs of each health check, by result.";
        alarms: Labelled<Gauge, 2>, ["alarm_type", "server_id"] "etcd_debugging_server_alarms" "1 for each active alarm, by alarm type and member ID.";
        known_peers: Labelled<Gauge, 2>, ["Local", "Remote"] "etcd_network_known_peers" "1 for each cluster member (Remote) that this member (Local) knows of.";
        stream_failures: Labelled<Counter, 2>, ["API", "Type"] "etcd_network_server_stream_failures_total" "Number of client streams on which sending or receiving failed.";
        differing_members: Labelled<Gauge, 1>, ["server_id"] "retcd_member_data_differs" "Result of this member's last comparison of the key-value data of all members. There is one series, with the value 1, for each member whose data differs from the data that a quorum agrees on. The server_id label is that member's ID in hexadecimal. If no quorum agrees on the data, the label is 0. There are no series if no difference was found.";
        data_checks: Labelled<Counter, 1>, ["result"] "retcd_data_checks_total" "Number of times that this member has compared the hashes of the members' key-value data. The result label is same (all members agree), different (at least one member differs) or incomplete (no difference was found, but not every member could be compared).";
        tls_rejected: Labelled<Counter, 0>, [] "retcd_tls_client_handshakes_rejected_total" "Number of TLS handshakes that failed on this member's client and metrics ports, for example because of an expired or untrusted certificate. The server log has the addresses and reasons.";
        tls_client_not_after: Labelled<Gauge, 1>, ["subject"] "retcd_tls_client_not_after_timestamp_seconds" "Earliest expiry among the client certificates of this member's open connections, as Unix time in seconds. The subject label is the common name, which is the user, or else the organization.";
        prefix_quota_used: Labelled<Gauge, 2>, ["prefix", "resource"] "retcd_prefix_quota_used" "Live keys or bytes under the prefix of a quota rule. The resource label is keys or bytes. For a rule that limits each child, the value is that of the largest child.";
        prefix_quota_limit: Labelled<Gauge, 2>, ["prefix", "resource"] "retcd_prefix_quota_limit" "Limit of a prefix quota rule. The resource label is keys, bytes or write_rate, which is in bytes per second. There is no series for a limit that the rule does not set.";
        prefix_quota_refused: Labelled<Counter, 1>, ["prefix"] "retcd_prefix_quota_refused_total" "Number of writes that this member refused because they exceeded a prefix quota rule: its keys, its bytes or its write rate.";
        prefix_quota_warned: Labelled<Counter, 1>, ["prefix"] "retcd_prefix_quota_warned_total" "Number of writes that this member accepted although they exceeded a prefix quota rule, because the rule is in warn mode.";
        backup_ships: Labelled<Gauge, 0>, [] "retcd_backup_ships" "1 if this member currently uploads to the backup archive, 0 if it is on standby.";
        backup_last_log: Labelled<Gauge, 0>, [] "retcd_backup_last_log_timestamp_seconds" "Latest point in time that can be restored from the backup archive, as Unix time in seconds. The archive contains every change up to this time. The value is 0 until this member learns the time. On a standby member, the value can lag up to 45 seconds behind the value on the uploading member.";
        backup_last_revision: Labelled<Gauge, 0>, [] "retcd_backup_last_revision" "Latest key-value revision that this member has uploaded to the backup archive. It is updated only on the uploading member.";
        backup_last_full: Labelled<Gauge, 0>, [] "retcd_backup_last_full_timestamp_seconds" "Unix time in seconds of the latest full backup in the backup archive. 0 if no full backup is known, in which case nothing can be restored yet.";
        backup_window_start: Labelled<Gauge, 0>, [] "retcd_backup_window_start_timestamp_seconds" "Start of the point-in-time recovery window, as Unix time in seconds. Every point from this time up to retcd_backup_last_log_timestamp_seconds can be restored. Absent until a full backup exists.";
        backup_last_proof: Labelled<Gauge, 0>, [] "retcd_backup_last_verified_timestamp_seconds" "Unix time in seconds at which this member last verified the backup archive with a successful test restore. Absent until the first such verification since the member started.";
        backup_pending: Labelled<Gauge, 0>, [] "retcd_backup_pending_bytes" "Size in bytes of the changes that this member holds in memory and has not yet uploaded to the backup archive. It is updated only on the uploading member.";
        backup_failing: Labelled<Gauge, 0>, [] "retcd_backup_failing" "1 while the backup status of this member has an error, otherwise 0. Run etcdctl backup status to see the error.";
        backup_interval: Labelled<Gauge, 0>, [] "retcd_backup_interval_seconds" "Longest time that a change waits before it is uploaded to the backup archive (the value of --backup-interval), rounded up to whole seconds.";
        backup_holes: Labelled<Counter, 0>, [] "retcd_backup_holes_total" "Number of gaps that this member has detected in the backup archive. A gap occurs when Raft log entries are discarded before they are uploaded. Points in time within a gap cannot be restored.";
        backup_errors: Labelled<Counter, 1>, ["operation"] "retcd_backup_errors_total" "Number of backup errors on this member. The operation label is log (opening the archive or uploading changes), lag (uploads are more than a minute late), full (storing a full backup), upkeep (merging and pruning the archive), verify (the test restore), gap (log entries are missing from the archive), timeline (the cluster's history does not continue the history in the archive), settings (a backup flag is ignored), keys (this member shares no key with the encrypted archive), clock (no other clock agrees with this member's), progress (the backup has stalled or stopped) or remote (the uploading member reports an error).";
        scrapes: Labelled<Counter, 1>, ["code"] "promhttp_metric_handler_requests_total" "Number of metrics scrapes, by HTTP status code.";
        scrapes_in_flight: Labelled<Gauge, 0>, [] "promhttp_metric_handler_requests_in_flight" "Number of metrics scrapes in progress.";
    }
}

impl Families {
    /// A gauge that only a member exports.
    pub const LAST_COMPARED: Description = Description {
        name: "retcd_member_last_compared_timestamp_seconds",
        kind: Kind::Gauge,
        labels: &["result", "server_id"],
        help: "Unix time at which this member last compared its key-value data with that of the member in the server_id label. The result label is same or different.",
    };

    /// A gauge that only a member exports.
    pub const LAST_COMPARED_REVISION: Description = Description {
        name: "retcd_member_last_compared_revision",
        kind: Kind::Gauge,
        labels: &["server_id"],
        help: "Revision up to which this member last compared its key-value data with that of the member in the server_id label.",
    };

    /// A gauge that only a member exports.
    pub const TLS_NOT_AFTER: Description = Description {
        name: "retcd_tls_not_after_timestamp_seconds",
        kind: Kind::Gauge,
        labels: &["file", "kind", "subject"],
        help: "When a certificate or CA in this member's TLS files expires, or a CRL is due for an update. The kind is certificate, ca or crl.",
    };

    /// A gauge that only a member exports.
    pub const TLS_NOT_BEFORE: Description = Description {
        name: "retcd_tls_not_before_timestamp_seconds",
        help: "When a certificate, CA or CRL in this member's TLS files became valid.",
        ..Self::TLS_NOT_AFTER
    };

    /// A gauge that only a member exports.
    pub const ROLLBACK_SETTING: Description = Description {
        name: "retcd_rollback_setting_info",
        kind: Kind::Gauge,
        labels: &["change", "setting"],
        help: "Always 1. There is one series for each setting of this member that must be removed or renamed before a rollback to etcd. The change label says what to do.",
    };

    /// A gauge that only a member exports.
    pub const IGNORED_SETTING: Description = Description {
        name: "retcd_ignored_setting_info",
        kind: Kind::Gauge,
        labels: &["setting"],
        help: "Always 1. There is one series for each flag or environment variable that the configuration file has overridden with another value, and one for initial-advertise-peer-urls if the stored peer URLs of a single member differ.",
    };

    /// A gauge that only a member exports.
    pub const KEPT_DAMAGED_BYTES: Description = Description {
        name: "retcd_kept_damaged_files_bytes",
        kind: Kind::Gauge,
        labels: &[],
        help: "Size in bytes of the damaged database and WAL files that repairs have kept. They may hold deleted values, and expire after seven days.",
    };

    /// Whether the member is isolated, which only a member exports.
    pub const REDIRECTING_CLIENTS: Description = Description {
        name: "retcd_redirecting_clients",
        kind: Kind::Gauge,
        labels: &[],
        help: "1 while this member has no leader, cannot reach a quorum, and sends its clients to the other members (see --redirect-clients). Otherwise 0.",
    };

    /// The calls that an isolated member has refused, which only a member exports.
    pub const REDIRECTED_CALLS: Description = Description {
        name: "retcd_redirected_calls_total",
        kind: Kind::Counter,
        labels: &[],
        help: "Number of calls and streams that this member has told their clients to repeat on another member (see --redirect-clients).",
    };

    /// The progress of followers that are catching up, which only a member exports.
    pub const CATCH_UP: [Description; 3] = [
        Description {
            name: "retcd_catch_up_snapshot_remaining_bytes",
            kind: Kind::Gauge,
            labels: &[],
            help: "Size in bytes of the unsent part of the snapshots that this member is sending to followers.",
        },
        Description {
            name: "retcd_catch_up_wal_bytes",
            kind: Kind::Gauge,
            labels: &[],
            help: "Size in bytes of the Raft entries that a lagging follower needs, and that this leader keeps only in its WAL. It grows during a snapshot transfer, and then falls to 0.",
        },
        Description {
            name: "retcd_catch_up_abandoned_total",
            kind: Kind::Counter,
            labels: &[],
            help: "Number of times that this member, as the leader, stopped keeping WAL segments for a follower before that follower had caught up.",
        },
    ];

    /// A gauge with fractional values, which only a member exports.
    pub const WAL_PENDING_WRITE_AGE: Description = Description {
        name: "retcd_wal_pending_write_age_seconds",
        kind: Kind::Gauge,
        labels: &[],
        help: "Time in seconds for which this member's oldest pending WAL write has waited for the disk, or 0 if there is none. A value that keeps growing means that the disk is stalled.",
    };

    /// Renders the response to a scrape. `others` adds the metrics that are kept outside this struct.
    pub fn render(&self, methods: &[MethodCounts<'_>], others: impl FnOnce(&mut Exposition)) -> String {
        self.scrapes_in_flight.with([]).add(1);
        self.log_records_dropped.set(crate::log::DROPPED_RECORDS.load(std::sync::atomic::Ordering::Relaxed));
        let mut out = Exposition::default();
        self.print(&mut out);
        // Also export some metrics under their older `etcd_debugging_` names, which dashboards still use.
        for (name, kind, value) in [
            ("etcd_debugging_mvcc_range_total", Kind::Counter, self.mvcc_range.get() as f64),
            ("etcd_debugging_mvcc_put_total", Kind::Counter, self.mvcc_put.get() as f64),
            ("etcd_debugging_mvcc_delete_total", Kind::Counter, self.mvcc_delete.get() as f64),
            ("etcd_debugging_mvcc_txn_total", Kind::Counter, self.mvcc_txn.get() as f64),
            ("etcd_debugging_mvcc_db_total_size_in_bytes", Kind::Gauge, self.db_total_size.get() as f64),
        ] {
            out.value(
                name,
                kind,
                "Older name of the corresponding etcd_mvcc_ metric, with the same value.",
                &[],
                value,
            );
        }
        others(&mut out);
        for method in methods {
            method.print(&mut out);
        }
        process::collect(&mut out);
        self.scrapes_in_flight.with([]).add(-1);
        self.scrapes.with(["200"]).inc();
        out.finish()
    }
}
