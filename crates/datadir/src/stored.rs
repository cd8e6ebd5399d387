//! Reads the cluster from a data directory without changing the directory, for the checks that precede a restart.
//!
//! Files that cannot be read are treated as empty here. [`super::bootstrap`] reports or repairs them afterwards.

use std::sync::Arc;

use apply::replay::conf_change;
use backend::Backend;
use env::Disk;
use membership::{Cluster, Member};
use prost::Message;
use proto::etcdserverpb::legacy::Request;
use types::{ClusterId, Entry, EntryKind, MemberId, Snapshot, Version};

use super::admission::State;
use super::bootstrap::Options;
use crate::replay::discard_write;

/// The Raft log of a new or restored directory has one entry per member, and so no more than this.
const MAX_INITIAL_INDEX: u64 = 100;

/// The database of a member that has run before, opened read-only.
pub struct Stored<'a> {
    pub(super) disk: &'a dyn Disk,
    pub(super) options: &'a Options,
    pub(super) backend: Option<Backend>,
}

/// The cluster as of the last committed entry of the WAL.
pub struct History {
    /// The ID of this member.
    pub own: MemberId,
    /// The members of the cluster and the cluster version.
    pub cluster: Cluster,
    /// Which etcd releases have run on this data directory, as far as its contents show.
    pub releases: Releases,
    pub(super) state: State,
    pub(super) last_index: u64,
}

/// What a data directory reveals about the releases that have run in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Releases {
    /// etcd 3.5 or older ran on this data directory, and there is no trace of a newer release.
    Upstream,
    /// The Raft log has an entry in which a member running retcd, or etcd 3.6 or newer, published its name and client
    /// URLs.
    Upgraded,
    /// The directory was just restored, or a Raft snapshot has replaced the entries that would identify the releases.
    Unknown,
}

impl<'a> Stored<'a> {
    /// Opens the database. Blocks while another member is running on the directory.
    pub fn open(
        disk: &'a Arc<dyn Disk>,
        options: &'a Options,
        on_lock_wait: Arc<dyn Fn() + Send + Sync>,
    ) -> Self {
        let read_only = backend::Options {
            read_only: true,
            initial_map_bytes: 0,
            on_lock_wait: Some(on_lock_wait),
            ..backend::Options::default()
        };
        let backend = Backend::open(disk.clone(), &options.snap_dir().join("db"), read_only).ok();
        Self { disk: &**disk, options, backend }
    }

    /// The cluster version in the database. Unlike [`Stored::history`], this does not read the WAL.
    pub fn cluster_version(&self) -> Option<Version> {
        backend::schema::cluster_version(&self.backend.as_ref()?.view()).ok()?
    }

    /// Estimates [`Stored::history`] without replaying the WAL, if the database shows that the member has run. The result
    /// may lack the last changes.
    pub fn estimate(&self) -> Option<History> {
        let last_index = self.backend.as_ref()?.consistent_position().index;
        let metadata = wal::find_metadata(self.disk, &self.options.wal_dir()).ok()??;
        let ids = wal::format::decode_metadata(&metadata).ok()?;
        if last_index <= MAX_INITIAL_INDEX {
            return None;
        }
        Some(History {
            own: ids.member,
            cluster: self.cluster_in_database(ids.cluster, &Snapshot::default()),
            releases: Releases::Unknown,
            state: State::Continued,
            last_index,
        })
    }

    /// Returns the cluster according to the database and the committed WAL entries, or `None` if the WAL cannot be
    /// read.
    pub fn history(&self) -> Option<History> {
        let wal_dir = self.options.wal_dir();
        let record = wal::newest_valid_snapshot(self.disk, &wal_dir, |_| true).ok()?.unwrap_or_default();
        let log = wal::read_visiting(self.disk, &wal_dir, record.position, &mut discard_write).ok()?;
        let ids = wal::format::decode_metadata(&log.metadata).ok()?;
        let file = self.options.snap_dir().join(wal::snap::file_name(record.position));
        let snapshot = match wal::snap::load(self.disk, &file) {
            Ok(Ok(snapshot)) => snapshot,
            _ => Snapshot { position: record.position, ..Snapshot::default() },
        };
        let applied = self.backend.as_ref().map(Backend::consistent_position).unwrap_or_default();
        let commit = log.hard_state.commit.max(applied.index);
        let committed_count = log.entries.partition_point(|entry| entry.index <= commit);
        let (committed, uncommitted) = log.entries.split_at(committed_count);

        let last_index = record.position.index + log.entries.len() as u64;
        // Only a restore writes a Raft snapshot of term 1, because the first elected leader has term 2.
        let is_restored = record.position.term == 1 && log.entries.is_empty();
        // A WAL that has lost its entries can look unused, but the database then shows the loss.
        let may_be_unused = self.backend.is_some() && applied.index <= last_index;

        let mut cluster = self.cluster_in_database(ids.cluster, &snapshot);
        if is_restored && may_be_unused {
            // Opening the directory reports an unreadable snapshot.
            let _ = cluster.correct_restored(&snapshot);
        }
        apply_changes(&mut cluster, &snapshot, committed, applied.index);
        // An entry that a sole voter has stored is committed, whatever its stored commit index says.
        for change in uncommitted.iter().filter_map(conf_change) {
            if cluster.voters().map(|voter| voter.id).eq([ids.member]) {
                let _ = cluster.apply(&change);
            }
        }

        // etcd 3.5 and later store the Raft term in the database. If the term is missing and the directory was not
        // just restored, an older release wrote the database.
        let releases = match releases_in(committed) {
            Releases::Unknown if applied.term == 0 && !is_restored => Releases::Upstream,
            releases => releases,
        };

        // A log that ends in term 1 has only the entries with which every new cluster begins.
        let is_new =
            log.entries.last().is_some_and(|entry| entry.term == 1) && cluster.member(ids.member).is_some();
        let state = if may_be_unused && is_restored {
            State::Restored
        } else if may_be_unused && is_new {
            State::New
        } else {
            State::Continued
        };
        Some(History { own: ids.member, cluster, releases, state, last_index })
    }

    fn cluster_in_database(&self, id: ClusterId, snapshot: &Snapshot) -> Cluster {
        let read =
            |backend: &Backend| apply::restore::cluster(&backend.view(), id, usize::MAX, &snapshot.data).ok();
        self.backend.as_ref().and_then(read).unwrap_or_else(|| Cluster::new(id, usize::MAX))
    }
}

impl History {
    /// Peer URLs of the other members.
    pub fn others(&self) -> Vec<Vec<String>> {
        let is_other = |member: &&Member| member.id != self.own;
        self.cluster.members().filter(is_other).map(|member| member.peer_urls.clone()).collect()
    }
}

/// Brings the members from the database, which has applied the entry `applied`, up to the end of `committed`.
fn apply_changes(cluster: &mut Cluster, snapshot: &Snapshot, committed: &[Entry], applied: u64) {
    if cluster.version().is_none_or(|version| version < Version::new(3, 6, 0)) {
        // Releases before 3.6 do not keep the members in the database up to date, so correct them from the snapshot and
        // the WAL. If that fails, the members stay unchanged.
        let _ = cluster.correct(snapshot, committed);
    }

    for change in committed.iter().filter(|entry| entry.index > applied).filter_map(conf_change) {
        // Ignore a change that cannot be applied. Either the cluster rejected it too when it was committed, or the
        // stored membership already includes it.
        let _ = cluster.apply(&change);
    }
}

/// Returns the newest kind of release that has published a member's attributes in `entries`.
fn releases_in(entries: &[Entry]) -> Releases {
    let publishers: Vec<Releases> = entries.iter().filter_map(publisher).collect();
    if publishers.contains(&Releases::Upgraded) {
        Releases::Upgraded
    } else if publishers.contains(&Releases::Upstream) {
        Releases::Upstream
    } else {
        Releases::Unknown
    }
}

/// Returns which kind of release wrote the entry, if it publishes a member's attributes.
fn publisher(entry: &Entry) -> Option<Releases> {
    if entry.kind != EntryKind::Normal {
        return None;
    }

    match membership::decode_outline(&entry.data) {
        Ok(Some(request)) if request.cluster_member_attr_set.is_some() => {
            Some(if is_from_upstream(&entry.data) { Releases::Upstream } else { Releases::Upgraded })
        }
        Ok(_) | Err(_) => None,
    }
}

/// Whether the data of an entry is a v2 request written by upstream etcd. etcd encodes the `dir` field even if it is
/// false, whereas retcd omits the field.
pub fn is_from_upstream(data: &[u8]) -> bool {
    Request::decode(data).is_ok_and(|request| request.method.is_some() && request.dir.is_some())
}
