//! Checks `--initial-cluster`, and creates the WAL of a member that has none.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use env::Disk;
use membership::{ConfChange, InitialCluster};
use prost::Message;
use types::{ClusterId, ConfState, Entry, EntryKind, HardState, MemberId, Snapshot};
use wal::Wal;

use super::resolve::same_urls;
use super::{Error, OpenLog, Options, PendingWal, wal_options};
use crate::log;
use crate::replay::Trimmer;

/// A running cluster that a new member joins, as one of its members describes it.
#[derive(Clone, Debug)]
pub struct Existing {
    /// The ID of the cluster.
    pub cluster_id: ClusterId,
    /// Its members, including the new one.
    pub members: Vec<membership::Member>,
}

impl fmt::Display for Existing {
    /// Uses the format of etcd's error messages.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{ClusterID:{} Members:[", self.cluster_id)?;
        for (number, member) in self.members.iter().enumerate() {
            let membership::Member { id, peer_urls, is_learner, attributes } = member;
            let blank = if number > 0 { " " } else { "" };
            write!(
                f,
                "{blank}&{{ID:{id} RaftAttributes:{{PeerURLs:[{}] IsLearner:{is_learner}}} \
                 Attributes:{{Name:{} ClientURLs:[{}]}}}}",
                peer_urls.join(" "),
                attributes.name,
                attributes.client_urls.join(" ")
            )?;
        }
        f.write_str("] RemovedMemberIDs:[]}")
    }
}

/// Validates `--initial-cluster` for a new cluster. Waits a while for host names that do not resolve yet.
///
/// # Errors
/// `--initial-cluster` does not match this member's settings.
pub fn check_initial_cluster(options: &Options) -> Result<(), Error> {
    let initial = InitialCluster::parse(&options.initial_cluster)?;
    let checked = initial.verify_bootstrap(&options.name, &options.advertise_peer_urls, false, same_urls);
    checked.map_err(|reason| with_names(reason, &initial))
}

/// Converts the error, and adds the names in `--initial-cluster` if this member's name is not among them.
pub fn with_names(reason: membership::BootstrapError, initial: &InitialCluster) -> Error {
    match reason {
        membership::BootstrapError::NoLocalName(_) if !initial.is_empty() => {
            let names: Vec<_> = initial.iter().map(|(name, _)| name).collect();
            Error::OtherNames { reason, names: names.join(", ") }
        }
        _ => reason.into(),
    }
}

/// Matches `--initial-cluster` with the cluster that is being joined, taking names from the flag and IDs from the
/// cluster. Waits a while for host names that do not resolve yet.
///
/// # Errors
/// The two do not match.
pub fn check_join(
    options: &Options,
    initial: &InitialCluster,
    existing: &Existing,
) -> Result<Existing, Error> {
    let matched = initial.match_existing(&existing.members, same_urls);
    let members = matched.map_err(|reason| Error::Join { cluster: existing.clone(), reason })?;
    check_learners(options, existing.members.iter())?;
    Ok(Existing { cluster_id: existing.cluster_id, members })
}

/// Enforces `--max-learners`.
pub(super) fn check_learners<'m>(
    options: &Options,
    members: impl Iterator<Item = &'m membership::Member>,
) -> Result<(), Error> {
    if members.filter(|member| member.is_learner).count() > options.max_learners {
        return Err(Error::TooManyLearners(membership::ChangeError::TooManyLearners));
    }
    Ok(())
}

/// Creates the empty WAL of a joining member, which receives all entries from the leader.
pub(super) fn create_empty_log(
    disk: Arc<dyn Disk>,
    options: &Options,
    wal_dir: &Path,
    joined: &Existing,
) -> Result<OpenLog, Error> {
    let own = joined.members.iter().find(|member| member.attributes.name == options.name);
    let own = own.ok_or_else(|| membership::BootstrapError::NoLocalName(options.name.clone()))?;
    let member_id = own.id;
    let cluster_id = joined.cluster_id;

    let metadata = wal::format::encode_metadata(&wal::Metadata { member: member_id, cluster: cluster_id });
    let wal = Wal::create(disk, wal_dir, &metadata, wal_options(options))?;
    log::info!("starting local member", "local-member-id" => member_id, "cluster-id" => cluster_id);
    Ok(OpenLog {
        wal: PendingWal::Created(Box::new(wal)),
        is_restored: false,
        is_behind_database: false,
        member_id,
        cluster_id,
        snapshot: Snapshot::default(),
        entries: Vec::new(),
        trimmer: Trimmer::default(),
        hard_state: HardState::default(),
        conf_state: ConfState::default(),
    })
}

/// Creates the WAL that every member of a new cluster starts with: one conf change per member, all committed in term 1.
pub(super) fn create_log(
    disk: Arc<dyn Disk>,
    options: &Options,
    wal_dir: &Path,
    initial: &InitialCluster,
) -> Result<OpenLog, Error> {
    let members = initial.members(&options.initial_cluster_token)?;
    let ids: Vec<MemberId> = members.iter().map(|member| member.id).collect();
    let cluster_id = membership::cluster_id(ids.iter().copied());
    let member_id = members
        .iter()
        .find(|member| member.attributes.name == options.name)
        .map(|member| member.id)
        .unwrap_or_default();
    let metadata = wal::format::encode_metadata(&wal::Metadata { member: member_id, cluster: cluster_id });
    let mut wal = Wal::create(disk, wal_dir, &metadata, wal_options(options))?;
    let entries: Vec<Entry> = members
        .iter()
        .zip(1..)
        .map(|(member, index)| {
            let change = ConfChange::Add(member.clone()).encode(0);
            Entry { index, term: 1, kind: EntryKind::ConfChange, data: change.encode_to_vec().into() }
        })
        .collect();
    let hard_state = HardState { term: 1, vote: 0, commit: entries.len() as u64 };
    wal.append(&wal::Batch { entries: &entries, hard_state: Some(hard_state) })?;
    wal.sync()?;
    log::info!(
        "starting local member",
        "local-member-id" => member_id,
        "cluster-id" => cluster_id
    );
    let conf_state = ConfState::new(ids.iter().map(|id| id.0).collect(), Vec::new());
    Ok(OpenLog {
        wal: PendingWal::Created(Box::new(wal)),
        is_restored: false,
        is_behind_database: false,
        member_id,
        cluster_id,
        snapshot: Snapshot::default(),
        entries,
        trimmer: Trimmer::default(),
        hard_state,
        conf_state,
    })
}
