//! Why a data directory cannot be opened.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;
use types::{CompatVersion, Version};

use super::Existing;

/// Why a member cannot start.
#[derive(Debug, Error)]
pub enum Error {
    /// A file operation failed.
    #[error("{action} {path}: {source}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The database was restored, but the WAL is the one from before the restore.
    #[error(
        "cannot use the WAL in {dir}: it is older than the restore that wrote the database. Move this WAL away, and \
         restore again with the member's --wal-dir"
    )]
    OldWal {
        /// The WAL directory.
        dir: PathBuf,
    },
    /// The WAL cannot be used.
    #[error(transparent)]
    Wal(#[from] wal::Error),
    /// A snapshot file cannot be used.
    #[error(transparent)]
    Snap(#[from] wal::snap::Error),
    /// The backend cannot be used.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// The key-value store cannot be loaded from the backend.
    #[error(transparent)]
    Store(#[from] mvcc::ReadError),
    /// The membership, leases, alarms or auth data cannot be loaded from the backend.
    #[error(transparent)]
    Restore(#[from] apply::restore::RestoreError),
    /// A URL of the initial cluster is not usable.
    #[error(transparent)]
    InitialCluster(#[from] membership::UrlError),
    /// `--initial-cluster` does not match the cluster that is being joined.
    #[error("error validating peerURLs {cluster}: {reason}")]
    Join {
        /// The cluster as a peer reported it.
        cluster: Existing,
        /// How `--initial-cluster` differs from the reported cluster.
        reason: membership::JoinError,
    },
    /// The storage version is not supported.
    #[error(transparent)]
    StorageVersion(#[from] backend::schema::VersionError),
    /// The WAL metadata cannot be decoded.
    #[error("cannot read the metadata record of the WAL in {dir}: {reason}")]
    Metadata {
        /// The WAL directory.
        dir: PathBuf,
        /// The decoding error.
        reason: String,
    },
    /// `--initial-cluster` does not match this member's settings.
    #[error(transparent)]
    Bootstrap(#[from] membership::BootstrapError),
    /// `--initial-cluster` does not contain this member's name.
    #[error("{reason}; --name must be one of those in --initial-cluster: {names}")]
    OtherNames {
        /// The error that etcd reports.
        reason: membership::BootstrapError,
        /// The names in `--initial-cluster`.
        names: String,
    },
    /// Raft rejects the stored state.
    #[error(transparent)]
    Consensus(#[from] consensus::Error),
    /// The database is missing, and was not rebuilt.
    #[error(
        "database file ({path}) of the backend is missing, and cannot be rebuilt from the WAL: replace \
         the member, or restore a backup"
    )]
    BackendMissing {
        /// The expected path of the database.
        path: PathBuf,
    },
    /// The database is older than the snapshot at which the WAL starts.
    #[error(
        "failed to find database snapshot file (snap: snapshot file doesn't exist): database file ({path} \
         index {index}) does not match with snapshot (index {snapshot}); restore the member from a snapshot or \
         from its peers. For a single member without a backup, recover the data in this file and in the WAL with: \
         etcdutl salvage DATA-DIR --data-dir NEW"
    )]
    BackendBehind {
        /// The path of the database.
        path: PathBuf,
        /// The consistent index of the database, which is the index of its last applied entry.
        index: u64,
        /// Index of the snapshot.
        snapshot: u64,
    },
    /// The database has applied entries that are not in the WAL.
    #[error(
        "database file ({path}) holds entries up to index {index} but the WAL ends at {last}: the WAL was truncated, \
         replaced, or copied before the database. If upstream etcd was stopped just after it had received this file from \
         its leader, run upstream etcd beside the other members until it has caught up. Otherwise, restore the member \
         from a snapshot or from its peers. For a single member, or the last one of a cluster, recover all data in this \
         file with: etcdutl snapshot restore {path} --skip-hash-check --data-dir NEW"
    )]
    LogBehind {
        /// The path of the database.
        path: PathBuf,
        /// The consistent index of the database, which is the index of its last applied entry.
        index: u64,
        /// The last index in the WAL, or its commit index if the entries after that are outdated.
        last: u64,
    },
    /// A leader has shown that the WAL lacks entries that this member acknowledged, and no peer could replace it.
    #[error(
        "{path} records that the WAL has lost entries that this member acknowledged, and no other member could replace \
         them. Start the other members and then this one, or replace this member. Starting once with --self-repair=off \
         deletes the record, and may lose acknowledged writes"
    )]
    EntriesLost {
        /// The file that records the loss.
        path: PathBuf,
    },
    /// The database has applied entries, but there is no WAL. A new WAL would start at entry 1, so new writes would be
    /// skipped as already applied until the WAL reached the database's index.
    #[error(
        "no WAL in {wal_dir}, but the database file ({path}) holds entries up to index {index}: was --wal-dir \
         changed, or the WAL deleted? Put the WAL back. If it is lost: in a cluster, remove this member, empty its \
         directory and add it again; recover a single member with etcdutl snapshot restore {path} \
         --skip-hash-check --data-dir NEW"
    )]
    LogMissing {
        /// The expected WAL directory.
        wal_dir: PathBuf,
        /// The path of the database.
        path: PathBuf,
        /// The consistent index of the database, which is the index of its last applied entry.
        index: u64,
    },
    /// The cluster version is newer than the release that this member emulates.
    #[error(
        "invalid downgrade; server version is lower than determined cluster version \
         (current-server-version {server}, determined-cluster-version {cluster}){}",
        compat_advice(*.cluster)
    )]
    ServerTooOld {
        /// The release that this member emulates.
        server: Version,
        /// The cluster version.
        cluster: Version,
    },
    /// The data contain v2 keys, which the emulated release no longer supports.
    #[error(
        "detected disallowed custom content in v2store for stage --v2-deprecation=write-only: {keys} ({count} in all). Read and \
         delete it with etcd 3.5 (--enable-v2, ETCDCTL_API=2 etcdctl), or continue with --compat-version=3.5, which keeps the v2 keys in the \
         last Raft snapshot"
    )]
    V2Keys {
        /// The first v2 key.
        keys: String,
        /// The number of v2 keys.
        count: usize,
    },
    /// The v2 store in a Raft snapshot cannot be read.
    #[error(transparent)]
    V2Store(#[from] membership::V2StoreError),
    /// The keys for signing auth tokens cannot be used.
    #[error(transparent)]
    TokenKey(#[from] auth::tokens::KeyError),
    /// The cluster has more learners than `--max-learners` allows.
    #[error(transparent)]
    TooManyLearners(membership::ChangeError),
    /// A conf change in the WAL cannot be decoded.
    #[error("cannot read a conf change of the WAL in {dir}: {source}")]
    ConfChange {
        /// The WAL directory.
        dir: PathBuf,
        /// The decoding error.
        source: prost::DecodeError,
    },
}

/// Says how to run a member in a cluster of this version. Returns nothing if retcd cannot emulate that release.
fn compat_advice(cluster: Version) -> String {
    match format!("{}.{}", cluster.major, cluster.minor).parse::<CompatVersion>() {
        Ok(compat) => format!(
            "; use retcd's archive or image for etcd v{}, or set --compat-version={compat}",
            compat.server_version()
        ),
        Err(_) => String::new(),
    }
}

pub(super) fn io_error<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> Error + 'a {
    move |source| Error::Io { action, path: path.to_owned(), source }
}
