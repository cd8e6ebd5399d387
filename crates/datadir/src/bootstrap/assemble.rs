//! Builds the parts of a member from its open database and its Raft log.

use std::sync::Arc;

use apply::{Applier, Quota, Shared};
use backend::{Backend, View};
use env::Disk;
use gotext::size;
use lease::Lessor;
use member::machine::Machine;
use member::{LogState, LogWindow};
use membership::{Cluster, ConfChange};
use mvcc::Store;
use prost::Message;
use types::{ClusterId, Entry, EntryKind, LogPosition, MemberId};
use wal::Wal;

use super::first_start::check_learners;
use super::index_threads::IndexThreads;
use super::{Error, OpenLog, Options, RaftMemory, Settings, load_progress};
use crate::log;

/// The parts of a member, ready to be moved to their threads.
pub struct Parts {
    /// The ID of this member.
    pub member_id: MemberId,
    /// The ID of the cluster.
    pub cluster_id: ClusterId,
    /// The members according to the database or, if it has none yet, the WAL.
    pub members: Vec<membership::Member>,
    /// The backend database.
    pub backend: Backend,
    /// The key-value store.
    pub store: Arc<Store>,
    /// Replicated state other than keys: membership, leases, alarms and auth.
    pub shared: Arc<Shared>,
    /// Applies committed entries.
    pub applier: Applier,
    /// The member's Raft state machine.
    pub member: Machine,
    /// The open WAL.
    pub wal: Wal,
    /// Whether the WAL is unchanged since a restore from a backup, which means that the member has not run since the
    /// restore.
    pub is_restored: bool,
    /// The index of the last Raft snapshot.
    pub snapshot_index: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// An interrupted compaction that must be resumed.
    pub resume_compaction: Option<mvcc::CompactionJob>,
}

pub(super) fn assemble(
    disk: &dyn Disk,
    Settings { options, memory, cores, .. }: Settings<'_>,
    backend: Backend,
    mut log: OpenLog,
) -> Result<Parts, Error> {
    if matches!(options.tokens, auth::tokens::TokenOptions::Simple { .. }) {
        log::warn!("simple token is not cryptographically signed");
    }
    let (store, restored) = open_store(&backend, cores)?;
    log_quota(options.quota);

    let shared = Arc::new(restore_shared(&backend, options, &log, restored.attachments)?);
    let mut members: Vec<_> = shared.cluster().members().cloned().collect();
    if members.is_empty() {
        members = added(&log.entries);
    }

    let mut applier = Applier::new(
        apply::Options {
            member: log.member_id,
            compat: options.compat,
            quota: options.quota,
            bcrypt_cost: options.bcrypt_cost,
        },
        backend.clone(),
        store.clone(),
        shared.clone(),
    );
    if log.is_behind_database {
        applier.continue_after(&log.snapshot)?;
    }

    // Start Raft after the last entry that the database has applied, rather than after the snapshot. Replaying older
    // conf changes would validate them against a membership that already includes them. The Raft configuration at
    // that entry is given by the members stored in the database.
    let consistent = backend.consistent_position().index;
    let can_skip = consistent > log.snapshot.position.index && !log.is_behind_database;
    let (applied, conf_state) = match apply::members::conf_state(&shared.cluster()) {
        stored if can_skip && !stored.voters.is_empty() => (consistent, stored),
        _ => (log.snapshot.position.index, log.conf_state),
    };

    let mut state = LogState {
        entries: log.entries,
        hard_state: log.hard_state,
        conf_state,
        snapshot: log.snapshot.position,
    };
    if may_differ_from_replay(disk, options, &shared, state.snapshot) {
        log.trimmer.discard_through(applied);
    }
    log.trimmer.finish(&mut state);
    let member = start_raft(options, memory, log.member_id, state, applied)?;

    Ok(Parts {
        member_id: log.member_id,
        cluster_id: log.cluster_id,
        members,
        backend,
        store,
        shared,
        applier,
        member,
        wal: log.wal.open(options)?,
        is_restored: log.is_restored,
        snapshot_index: log.snapshot.position.index,
        applied,
        resume_compaction: restored
            .resume_compaction
            .map(|job| job.with_batch(options.compaction_batch_limit)),
    })
}

/// Loads the key-value store, and builds its key index on `cores` threads.
fn open_store(backend: &Backend, cores: usize) -> Result<(Arc<Store>, mvcc::Restored), Error> {
    let threads = Arc::new(IndexThreads { cores });
    let (store, restored) = crate::eager_purge::during(|| {
        Store::open_in_parallel(backend.clone(), threads, &mut load_progress::logger())
    })?;

    // Loading the store has read every page of the memory-mapped database. Release those pages to reduce resident
    // memory, because few of them are needed again soon.
    backend.release_resident();
    log::info!("kvstore restored", "current-rev" => store.current_revision());
    Ok((Arc::new(store), restored))
}

/// Loads the leases, alarms, members and users. `attachments` are the keys that have a lease.
fn restore_shared(
    backend: &Backend,
    options: &Options,
    log: &OpenLog,
    attachments: Vec<(bytes::Bytes, types::LeaseId)>,
) -> Result<Shared, Error> {
    let view = backend.view();
    let mut lessor = Lessor::new(options.lease_options());
    let lost = lessor.restore(apply::restore::leases(&view)?, attachments);
    if lost > 0 {
        log::warn!("found keys attached to leases that do not exist; keeping them without a lease", "count" => lost as i64);
    }

    let alarms = apply::restore::alarms(&view)?;
    let cluster = restore_cluster(&view, options, log)?;
    backend::schema::validate(&view, options.compat)?;
    let mut users = apply::restore::auth(&view)?;
    drop(view);

    if let Some(record) = users.begin() {
        let changes = vec![apply::auth_change(record)];
        backend.append(backend::WriteSet { changes, ..backend::WriteSet::default() });
    }
    Ok(Shared::new(cluster, alarms, lessor).with_auth(users, options.tokens.build()?))
}

/// Loads the members and the cluster version, and checks that this member may run in that cluster.
fn restore_cluster(view: &View, options: &Options, log: &OpenLog) -> Result<Cluster, Error> {
    let cluster = if log.is_behind_database {
        apply::restore::cluster_after(view, log.cluster_id, options.max_learners, &log.snapshot, &[])?
    } else {
        apply::restore::cluster(view, log.cluster_id, options.max_learners, &log.snapshot.data)?
    };
    check_learners(options, cluster.members())?;
    let server = options.compat.server_version();
    if let Some(version) = cluster.version_too_new_for(log.member_id, server) {
        return Err(Error::ServerTooOld { server, cluster: version });
    }

    let version = cluster.version().map(|version| format!("{}.{}", version.major, version.minor));
    if let Some(version) = &version {
        log::info!("set cluster version from store", "cluster-version" => version);
    }
    log::info!(
        "starting etcd server",
        "local-member-id" => log.member_id,
        "local-server-version" => server.to_string(),
        "cluster-version" => version.unwrap_or_else(|| "to_be_decided".to_owned())
    );
    Ok(cluster)
}

/// Creates the Raft state machine, which continues after the entry `applied`.
fn start_raft(
    options: &Options,
    memory: Option<RaftMemory>,
    id: MemberId,
    state: LogState,
    applied: u64,
) -> Result<Machine, Error> {
    let mut config = member::Config {
        election_ticks: options.election_ticks as usize,
        pre_vote: options.pre_vote,
        applied,
        log: Some(Arc::new(log_raft_record)),
        ..member::Config::new(id.0)
    };

    let step = options.catch_up_entries.clamp(1, 1000);
    let mut window = LogWindow::new(options.catch_up_entries, step);
    if let Some(memory) = memory {
        config.max_inflight = config.max_inflight.min(memory.max_inflight);
        window = window.limited_to(memory.log_bytes as u64, memory.catch_up_bytes as u64);
    }
    Ok(Machine::new(config, state, options.seed, window)?)
}

/// Returns whether `etcdutl auth` may have changed the database since `snapshot`. Another member would not reach this
/// state by applying the same entries, so it must get the database instead.
fn may_differ_from_replay(
    disk: &dyn Disk,
    options: &Options,
    shared: &Shared,
    snapshot: LogPosition,
) -> bool {
    // Releases before 0.4.0 left no record. After the first Raft snapshot, a new member gets the database in any case.
    let may_lack_record = snapshot.term <= 1 && shared.auth().revision() > 1;
    may_lack_record || backend::offline::recorded_auth_revision(disk, &options.member_dir()).is_some()
}

/// Returns the members that the conf changes in `entries` add. This is needed during the first second of a new cluster,
/// when the database has no members yet.
fn added(entries: &[Entry]) -> Vec<membership::Member> {
    let changes = entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange);
    let changes = changes.filter_map(|entry| proto::raftpb::ConfChange::decode(&entry.data[..]).ok());
    let added = changes.filter_map(|change| match ConfChange::decode(&change) {
        Ok(ConfChange::Add(member)) => Some(member),
        _ => None,
    });
    added.collect()
}

/// The largest recommended quota. A larger one is accepted with a warning.
const MAX_QUOTA_BYTES: i64 = 8 << 30;

/// Logs the effective quota.
fn log_quota(quota: Quota) {
    let bytes = quota.reported_bytes();
    let text = size(u64::try_from(bytes).unwrap_or_default());
    let is_default = bytes == Quota::from_flag(0).reported_bytes();
    let name = ("quota-name", "v3-applier".into());
    let size_field = ("quota-size-bytes", bytes.into());
    match bytes {
        ..0 => log::info("disabled backend quota", &[name, size_field]),
        _ if is_default => {
            log::info(
                "enabled backend quota with default value",
                &[name, size_field, ("quota-size", text.into())],
            );
        }
        _ => {
            if bytes > MAX_QUOTA_BYTES {
                let most = size(MAX_QUOTA_BYTES as u64);
                log::warn!(
                    "quota exceeds the maximum value",
                    "quota-name" => "v3-applier",
                    "quota-size-bytes" => bytes,
                    "quota-size" => &text,
                    "quota-maximum-size-bytes" => MAX_QUOTA_BYTES,
                    "quota-maximum-size" => most
                );
            }
            log::info("enabled backend quota", &[name, size_field, ("quota-size", text.into())]);
        }
    }
}

/// Logs a record of the Raft implementation under the logger name `raft`, as etcd does.
fn log_raft_record(level: log::Level, text: &str) {
    log::named("raft").log(level, text, &[]);
}
