//! Fetches a database from a peer or from the backup archive.
//!
//! Applied entries are committed, so one sound peer is enough, even without a leader. A copy is accepted only if every
//! page has a checksum and matches it.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use backend::StoredState;
use env::{Disk, OpenMode};
use membership::{Cluster, InitialCluster, Member};
use types::{ClusterId, LogPosition, MemberId};

pub use peer::{CopyError, CopyRequest};

use super::gate::{Approved, Source};
use super::{OwnLog, Refusal, Repair, Search, failed};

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

    /// Asks the service manager not to interrupt the start until the result is dropped.
    fn extend_start_timeout(&self) -> Box<dyn std::any::Any> {
        Box::new(())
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

/// See [`CopyRequest::after_barrier`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Barrier {
    Needed,
    NotNeeded,
}

impl Search<'_> {
    /// Presents a copy from each of `urls` until one is approved.
    pub(super) fn try_peers(&self, urls: &[String], barrier: Barrier) -> Result<Approved, Refusal> {
        let wal::Metadata { member, cluster } = self.evidence.ids;
        let after_barrier = barrier == Barrier::Needed;
        let request = CopyRequest { cluster, member, after_barrier, sources: Vec::new() };

        // A peer that refuses, or whose copy is rejected, is not asked again. An unavailable one stays in `urls`.
        let mut urls = urls.to_vec();
        let mut refused = Vec::new();
        if urls.is_empty() {
            refused.push("there is no other sound member".to_owned());
        }
        loop {
            let mut unavailable = Vec::new();
            for url in std::mem::take(&mut urls) {
                let reason = match self.repair.download(&url, &request, self.path) {
                    Ok(()) => match self.present(Source::Peer { url: url.clone(), after_barrier }) {
                        Ok(approved) => return Ok(approved),
                        Err(refusal) => refusal.into_reason(),
                    },
                    Err(CopyError::Write(source)) => return Err(failed("write", self.path)(source)),
                    Err(CopyError::Refused(reason)) => reason,
                    Err(CopyError::Unavailable(reason)) => {
                        unavailable.push(format!("{url}: {reason}"));
                        urls.push(url);
                        continue;
                    }
                };
                refused.push(format!("{url}: {reason}"));
            }
            if urls.is_empty() || !self.repair.sources.wait() {
                return Err(Refusal::NoSource([refused, unavailable].concat()));
            }
        }
    }

    /// Presents a database from the backup archive.
    pub(super) fn try_archive(&self) -> Result<Approved, Refusal> {
        let Repair { disk, options, sources, .. } = self.repair;
        self.repair.discard(self.path);
        let restored =
            sources.restore_archive(disk, &options.wal_dir(), self.evidence.checkpoint(), self.path);
        let Some(restored) = restored else { return Err(Refusal::NoSource(Vec::new())) };

        let approved = restored.and_then(|()| self.present(Source::Archive).map_err(Refusal::into_reason));
        approved.map_err(|reason| Refusal::because(format!("the backup archive: {reason}")))
    }
}

impl Repair<'_> {
    fn download(&self, url: &str, request: &CopyRequest, path: &Path) -> Result<(), CopyError> {
        let file = self.disk.open(path, OpenMode::Truncate(0o600)).map_err(CopyError::Write)?;
        let mut writer = env::pacing::PacedWriter::new(file.clone());
        self.sources.copy_from_peer(url, request, &mut |bytes| writer.append(bytes))?;
        file.sync_all().map_err(CopyError::Write)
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

        // The files are damaged, so use whichever can be read.
        let id = ClusterId(0);
        let stored =
            states.iter().find_map(|state| apply::restore::cluster(state.view(), id, usize::MAX, &[]).ok());
        let logged = log.and_then(|log| {
            let mut cluster = Cluster::new(id, usize::MAX);
            cluster.correct(&log.snapshot, &log.entries).ok()?;
            Some(cluster)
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
