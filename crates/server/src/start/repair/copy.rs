//! Fetches a database from a peer or from the backup archive, and verifies it.
//!
//! Applied entries are committed, so one sound peer is enough, even without a leader. A copy is accepted only if every
//! page has a checksum and matches it.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::StoredState;
use env::{Disk, OpenMode};
use membership::{Cluster, InitialCluster, Member};
use types::{ClusterId, LogPosition, MemberId, Snapshot};

pub use peer::{CopyError, CopyRequest};

use super::{OwnLog, Rebuild, Refusal, Repair, failed};
use crate::{backup, log};

/// A copy is fsynced each time this many bytes have been written, so that it never stalls WAL writes for long.
const SYNC_BYTES: u64 = 4 << 20;
/// The pause between two attempts while no peer is available.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a peer may take to answer a simple request. A starting peer accepts connections without answering.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a peer may take to commit its database, or to send a part of it.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

/// The sources of a repair that are outside the member. The server and the simulator implement this.
pub trait Sources {
    /// Passes the database of the member at `url` to `write`, in chunks.
    ///
    /// # Errors
    /// The copy is incomplete.
    fn copy_from_peer(
        &self,
        url: &str,
        request: &CopyRequest,
        write: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), CopyError>;

    /// Restores a database from the backup archive to `file`. Its last entry is at or before `committed`, and is in the
    /// WAL in `wal_dir`. Returns `None` if the member has no archive, and otherwise why the archive is unusable, if it is.
    fn restore_archive(
        &self,
        _disk: &Arc<dyn Disk>,
        _wal_dir: &Path,
        _committed: LogPosition,
        _file: &Path,
    ) -> Option<Result<(), String>> {
        None
    }

    /// Waits before unavailable sources are tried again. Returns `false` to give up instead.
    fn wait(&self) -> bool {
        false
    }
}

/// Limits a repair to the member's own files.
pub struct NoSources;

impl Sources for NoSources {
    fn copy_from_peer(
        &self,
        _: &str,
        _: &CopyRequest,
        _: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), CopyError> {
        Err(CopyError::Refused("peers are not asked".to_owned()))
    }
}

/// Reaches the peers and the archive over the network. Its methods block, so they must not be called in async code.
pub(crate) struct RemoteSources {
    client: peer::Client,
    archive: Option<backup::Settings>,
    max_wait: Duration,
    waiting_since: std::cell::OnceCell<Instant>,
}

impl RemoteSources {
    /// Creates sources that wait up to `max_wait` for a peer to become available.
    pub fn new(client: &peer::Client, archive: Option<backup::Settings>, max_wait: Duration) -> Self {
        Self { client: client.quiet(), archive, max_wait, waiting_since: std::cell::OnceCell::new() }
    }
}

impl Sources for RemoteSources {
    fn copy_from_peer(
        &self,
        url: &str,
        request: &CopyRequest,
        write: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), CopyError> {
        let unavailable = |error: &dyn std::fmt::Display| CopyError::Unavailable(error.to_string());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|error| unavailable(&error))?.block_on(async {
            self.client.applied_index(url, PROBE_TIMEOUT).await.map_err(|error| unavailable(&error))?;
            self.client.copy_database(url, request, TRANSFER_TIMEOUT, write).await
        })
    }

    fn restore_archive(
        &self,
        disk: &Arc<dyn Disk>,
        wal_dir: &Path,
        committed: LogPosition,
        file: &Path,
    ) -> Option<Result<(), String>> {
        Some(self.archive.as_ref()?.restore_for_repair(disk, wal_dir, committed, file))
    }

    fn wait(&self) -> bool {
        let since = self.waiting_since.get_or_init(|| {
            if !self.max_wait.is_zero() {
                log::warn!("waiting for another member to provide a copy of its database", "timeout" => self.max_wait);
            }
            Instant::now()
        });
        let goes_on = since.elapsed() < self.max_wait;
        if goes_on {
            std::thread::sleep(RETRY_INTERVAL);
        }
        goes_on
    }
}

/// A verified copy of a peer's database.
pub(super) struct Copy {
    /// The peer URL that it came from.
    pub url: String,
    /// The Raft snapshot that describes it.
    pub snapshot: Snapshot,
}

/// Returns why one source is unusable.
fn reason(refusal: Refusal) -> String {
    match refusal {
        Refusal::NoSource(reasons) => reasons.join("; "),
        refusal => refusal.to_string(),
    }
}

impl Repair<'_> {
    /// Stores the first usable copy from `urls` at `path`. `accept` may reject a copy, or bring it up to date.
    pub(super) fn copy(
        &self,
        urls: &[String],
        request: &CopyRequest,
        path: &Path,
        accept: impl Fn(LogPosition) -> Result<(), Refusal>,
    ) -> Result<Copy, Refusal> {
        let ids = wal::Metadata { member: request.member, cluster: request.cluster };
        let (mut urls, mut refused) = (urls.to_vec(), Vec::new());
        if urls.is_empty() {
            refused.push("there is no other sound member".to_owned());
        }
        loop {
            let mut unavailable = Vec::new();
            for url in std::mem::take(&mut urls) {
                let reason = match self.download(&url, request, path) {
                    Ok(()) => {
                        match self.verify(path, ids).and_then(|copy| accept(copy.position).map(|()| copy)) {
                            Ok(snapshot) => return Ok(Copy { url, snapshot }),
                            Err(refusal) => reason(refusal),
                        }
                    }
                    Err(CopyError::Write(source)) => return Err(failed("write", path)(source)),
                    Err(CopyError::Refused(reason)) => reason,
                    Err(CopyError::Unavailable(reason)) => {
                        unavailable.push(format!("{url}: {reason}"));
                        urls.push(url);
                        continue;
                    }
                };
                refused.push(format!("{url}: {reason}"));
            }
            if urls.is_empty() || !self.sources.wait() {
                return Err(Refusal::NoSource([refused, unavailable].concat()));
            }
        }
    }

    /// Stores a database from the backup archive at `path`, and brings it up to `committed` from the WAL.
    pub(super) fn restore(
        &self,
        ids: wal::Metadata,
        committed: LogPosition,
        path: &Path,
    ) -> Result<(), Refusal> {
        self.discard(path);
        let Some(restored) =
            self.sources.restore_archive(self.disk, &self.options.wal_dir(), committed, path)
        else {
            return Err(Refusal::NoSource(Vec::new()));
        };
        let restored = restored.map_err(|reason| Refusal::NoSource(vec![reason])).and_then(|()| {
            let position = self.verify(path, ids)?.position;
            Rebuild::new(*self, ids, path, committed).continue_from(position)
        });
        restored
            .map_err(|refusal| Refusal::NoSource(vec![format!("the backup archive: {}", reason(refusal))]))
    }

    fn download(&self, url: &str, request: &CopyRequest, path: &Path) -> Result<(), CopyError> {
        let file = self.disk.open(path, OpenMode::Truncate(0o600)).map_err(CopyError::Write)?;
        let (mut written, mut synced) = (0, 0);
        self.sources.copy_from_peer(url, request, &mut |bytes| {
            file.write_at(bytes, written)?;
            written += bytes.len() as u64;
            if written - synced >= SYNC_BYTES {
                file.sync_data()?;
                synced = written;
            }
            Ok(())
        })?;
        file.sync_all().map_err(CopyError::Write)
    }

    /// Verifies the database at `path`, and returns the Raft snapshot that describes it.
    pub(super) fn verify(&self, path: &Path, ids: wal::Metadata) -> Result<Snapshot, Refusal> {
        let unusable = |reason: &dyn std::fmt::Display| Refusal::NoSource(vec![reason.to_string()]);
        let states = backend::stored_states(&**self.disk, path)?;
        let state = states.first().ok_or_else(|| unusable(&"the copy is not a complete database"))?;
        if !state.has_all_checksums() {
            return Err(unusable(&"the copy has pages without checksums"));
        }
        state.verify().map_err(|error| unusable(&error))?;
        backend::schema::validate(state.view(), self.options.compat).map_err(|error| unusable(&error))?;
        let cluster = apply::restore::cluster(state.view(), ids.cluster, usize::MAX, &[]);
        let cluster = cluster.map_err(|error| unusable(&error))?;
        if cluster.member(ids.member).is_none() {
            return Err(unusable(&"the copy does not list this member"));
        }
        let conf_state = apply::members::conf_state(&cluster);
        Ok(Snapshot { position: state.position()?, conf_state, data: cluster.to_v2_store().into() })
    }

    /// Returns the peer URLs of the other members, from whichever of the member's files still lists them, or else from
    /// `--initial-cluster`. A peer checks the cluster ID and the member ID, so an outdated URL does no harm.
    pub(super) fn peer_urls(
        &self,
        own: MemberId,
        states: &[StoredState],
        log: Option<&OwnLog>,
    ) -> Vec<String> {
        if self.options.force_new_cluster {
            return Vec::new();
        }
        let id = ClusterId(0);
        let stored =
            states.iter().find_map(|state| apply::restore::cluster(state.view(), id, usize::MAX, &[]).ok());
        let logged = log.and_then(|log| {
            let mut cluster = Cluster::new(id, usize::MAX);
            cluster.correct(&log.snapshot, &log.entries).ok().map(|_| cluster)
        });
        let members: Vec<&Member> = stored.iter().chain(&logged).flat_map(Cluster::members).collect();
        let others = members.iter().filter(|member| member.id != own);
        let mut urls: BTreeSet<String> = others.flat_map(|member| member.peer_urls.clone()).collect();
        if members.is_empty()
            && let Ok(initial) = InitialCluster::parse(&self.options.initial_cluster)
        {
            let others = initial.iter().filter(|(name, _)| *name != self.options.name);
            urls.extend(others.flat_map(|(_, urls)| urls.iter().cloned()));
        }
        urls.into_iter().filter(|url| !self.options.advertise_peer_urls.contains(url)).collect()
    }
}
