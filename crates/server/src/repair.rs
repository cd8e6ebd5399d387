//! Repairs a member's damaged files, if the result continues the data that the member had. This module connects a repair
//! to the member's peers and backup archive.
//!
//! A starting member waits up to 30 seconds for a peer. A running member tries no repair if its key index takes
//! more than a quarter of its memory limit. It postpones the restart while its next start would be refused or would
//! lack a certificate, and it passes `/livez` during that restart.
//!
//! The member also postpones the restart while it knows no leader.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use datadir::repair::{
    CopyError, CopyRequest, Ledger, Marker, Need, NoSources, Refusal, Repair, Sources,
};
use env::Disk;
use types::LogPosition;

use crate::cancellation::Cancellation;
use crate::log;

/// The pause between two attempts while no peer is available.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a peer may take to answer a simple request. A starting peer accepts connections without answering.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a peer may take to commit its database, or to send a part of it.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

/// Reaches the peers and the archive over the network. Its methods block, so they must not be called in async code.
pub(crate) struct RemoteSources {
    client: peer::Client,
    archive: Option<backup_agent::Settings>,
    max_wait: Duration,
    waiting_since: std::cell::OnceCell<Instant>,
    cancellation: Cancellation,
}

impl RemoteSources {
    /// Creates sources that wait up to `max_wait` for a peer to become available.
    pub fn new(client: &peer::Client, archive: Option<backup_agent::Settings>, max_wait: Duration) -> Self {
        Self {
            client: client.quiet(),
            archive,
            max_wait,
            waiting_since: std::cell::OnceCell::new(),
            cancellation: Cancellation::default(),
        }
    }

    /// Makes the peers count as unavailable once the start is cancelled.
    pub fn until(self, cancellation: &Cancellation) -> Self {
        Self { cancellation: cancellation.clone(), ..self }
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
        let copy = self.cancellation.unless_cancelled(async {
            self.client.applied_index(url, PROBE_TIMEOUT).await.map_err(|error| unavailable(&error))?;
            self.client.copy_database(url, request, TRANSFER_TIMEOUT, write).await
        });
        runtime
            .map_err(|error| unavailable(&error))?
            .block_on(copy)
            .ok_or_else(|| unavailable(&"the start was cancelled"))?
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
        let goes_on = since.elapsed() < self.max_wait && !self.cancellation.is_cancelled();
        if goes_on {
            std::thread::sleep(RETRY_INTERVAL);
        }
        goes_on
    }

    fn extend_start_timeout(&self) -> Box<dyn std::any::Any> {
        Box::new(crate::systemd::TimeoutExtension::start())
    }
}
