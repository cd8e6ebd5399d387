//! The configuration and state shared by all parts of a transport.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use env::Disk;
use proto::raftpb::{self, MessageType};
use tokio::time::Instant;
use types::MemberId;

use crate::handler::{Handler, StepError};
use crate::identity::Identity;
use crate::link::LinkLimits;
use crate::log::{Limiter, Log};
use crate::metrics::Metrics;
use crate::net::Dialer;

/// The configuration of a transport.
pub struct Config {
    /// The identity of the local member.
    pub identity: Identity,
    /// The callbacks into the local member.
    pub handler: Arc<dyn Handler>,
    /// Opens connections to peers.
    pub dialer: Dialer,
    /// The maximum wait for expected data on a connection (`--raft-read-timeout`, 5 s by default).
    pub read_timeout: Duration,
    /// The maximum time that a single write can block (`--raft-write-timeout`, 5 s by default).
    pub write_timeout: Duration,
    /// The directory in which received snapshots are saved.
    pub snapshot_dir: PathBuf,
    /// The disk that holds `snapshot_dir`.
    pub disk: Arc<dyn Disk>,
    /// The destination for log records.
    pub log: Log,
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config").field("identity", &self.identity).finish_non_exhaustive()
    }
}

pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) started: Instant,
    full_queue_log_limiter: Limiter,
}

/// The reason why a message from a peer was not delivered to Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Undelivered {
    #[error("cannot process message from removed member")]
    Removed,
    #[error("cannot process message to mismatch member")]
    WrongRecipient,
    #[error("received a snapshot message without its database")]
    SnapshotWithoutContent,
    #[error(transparent)]
    Step(#[from] StepError),
}

impl Shared {
    pub(crate) fn new(config: Config, metrics: Arc<Metrics>) -> Self {
        Self { config, metrics, started: Instant::now(), full_queue_log_limiter: Limiter::default() }
    }

    pub(crate) fn id(&self) -> MemberId {
        self.config.identity.id
    }

    pub(crate) fn log(&self) -> &Log {
        &self.config.log
    }

    pub(crate) fn handler(&self) -> &dyn Handler {
        &*self.config.handler
    }

    /// Returns the timeouts for a connection that carries ordinary requests and responses.
    pub(crate) fn request_limits(&self) -> LinkLimits {
        // Allow twice the read timeout for the response. The peer responds only after it has passed the message to
        // its Raft thread, which may be busy.
        LinkLimits { write: self.config.write_timeout, response: 2 * self.config.read_timeout }
    }

    /// Returns the timeouts for a connection that opens a stream.
    pub(crate) fn stream_limits(&self) -> LinkLimits {
        LinkLimits { write: self.config.write_timeout, response: self.config.read_timeout }
    }

    /// Delivers a message from a peer to Raft. Snapshot messages are rejected: they must go through
    /// [`Shared::deliver_snapshot`] after their database has been saved. [`Handler::end_batch`] must follow.
    pub(crate) fn deliver(&self, message: raftpb::Message) -> Result<(), Undelivered> {
        if message.r#type() == MessageType::MsgSnap {
            return Err(Undelivered::SnapshotWithoutContent);
        }
        self.admit(&message)?;
        Ok(self.handler().step(message)?)
    }

    /// Delivers a snapshot message to Raft. Its database must already be saved.
    pub(crate) fn deliver_snapshot(&self, message: raftpb::Message) -> Result<(), Undelivered> {
        self.admit(&message)?;
        self.handler().step(message)?;
        self.handler().end_batch();
        Ok(())
    }

    /// Checks that a message is addressed to this member and that its sender has not been removed from the cluster.
    pub(crate) fn admit(&self, message: &raftpb::Message) -> Result<(), Undelivered> {
        if message.to() != self.id().0 {
            return Err(Undelivered::WrongRecipient);
        }
        if self.handler().is_removed(MemberId(message.from())) {
            return Err(Undelivered::Removed);
        }
        Ok(())
    }

    /// Counts and logs a received message that could not be delivered.
    pub(crate) fn report_undelivered(
        &self,
        kind: MessageType,
        from: MemberId,
        peer_active: bool,
        error: Undelivered,
    ) {
        self.metrics.peer(from).received_failures.inc();
        let Some(suppressed) = self.full_queue_log_limiter.pass() else { return };
        let fields = [
            ("message-type", kind.as_str_name().into()),
            ("local-member-id", self.id().into()),
            ("from", from.into()),
            ("remote-peer-id", self.id().into()),
            ("remote-peer-active", peer_active.into()),
            ("error", error.to_string().into()),
            ("lines-held-back", suppressed.into()),
        ];
        let text = match (error, peer_active) {
            (Undelivered::Step(StepError::Full), true) => {
                "dropped internal Raft message since receiving buffer is full (overloaded network)"
            }
            (Undelivered::Step(StepError::Full), false) => {
                "dropped Raft message since receiving buffer is full (overloaded network)"
            }
            _ => "failed to process Raft message",
        };
        self.log().warn(text, &fields);
    }
}
