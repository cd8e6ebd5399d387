//! The threads of a member and the queues between them.
//!
//! ```text
//!  workers (lanes) ──Input──▶ raft thread ──Persist──▶ wal thread ──Persisted──▶ raft thread
//!     ▲                          │  owns the Raft state        owns wal::Wal
//!     │       peers ◀──Send──────┤ ◀──Message── peers
//!     │                          └──Apply──▶ apply thread ──Applied──▶ raft thread
//!     └──── answers, by lane ────────────────┤  owns apply::Applier
//!                                            ├──events──▶ watch thread
//!                                            └──pending?──▶ backend thread ──▶ bolt
//! ```
//!
//! A *lane* is the request queue of one worker thread (see [`lanes`]). Five rules apply:
//! - The Raft thread never blocks on another thread or on the disk, except as described below. It reaches the database
//!   through a handle that cannot wait.
//! - The apply thread waits for the backend's disk after a membership change, for a snapshot, and if commits are far
//!   behind ([`store_threads`]). Just after a network partition, it delays a compaction until moved watches can be back.
//! - Entries can be applied before the wal thread has made them durable. A commit of the database then waits, on whichever
//!   thread it runs, until the Raft thread reports them as durable. The wait also ends if either thread exits.
//! - The Raft, wal and apply threads leave the freeing of database files to the purge thread, because it can take seconds.
//! - A failed write or fsync stops the process, because the state on disk is then unknown.
//!
//! In a member without peers, no messages need handling during an fsync. So the Raft thread writes the WAL itself,
//! which saves each put a round trip to the wal thread. Requests that are proposed during one fsync are still batched
//! into the next. Likewise, an idle thread is not woken for a small amount of work: the Raft thread applies a few
//! entries itself ([`apply_thread::Machine`]), and the applying thread dispatches a few watch events itself
//! (`watching.rs`). In a member with peers, a sender handles its own input while the Raft thread sleeps
//! ([`raft_thread`]). Under load, the threads work in parallel.
//!
//! The queues between the threads are unbounded, so they cannot deadlock. Backpressure is applied where work enters. A
//! lane admits a request only while the gap between the commit index and the applied index, and its bytes in flight,
//! are below their limits ([`lanes`]). The number of peer messages that wait for the Raft thread is
//! limited too (`inbox.rs`).
//!
//! A snapshot from the leader follows the same path as a write. The wal thread saves it, records it in the WAL, and
//! tells the apply thread to install its database. Only then does it report to the Raft thread, so later entries reach
//! the apply thread after the snapshot.

pub mod apply_thread;
mod archive_hold;
pub(crate) mod backlog;
pub(crate) mod catch_up;
pub(crate) mod fatal;
pub(crate) mod health;
pub(crate) mod inbox;
pub mod lanes;
pub mod log_thread;
pub mod mailbox;
pub(crate) mod progress;
pub(crate) mod purge;
pub mod raft_thread;
pub mod reads;
mod revocations;
pub(crate) mod scrub;
pub mod store_threads;
pub(crate) mod task_event;
pub(crate) mod threads;
mod wal_budget;
pub(crate) mod watching;

use std::sync::Arc;

use bytes::Bytes;
use env::{Clock, Disk};
use member::Proposal;
use tokio::sync::oneshot;
use types::{MemberId, RequestId};

use crate::metrics::Metrics;
use apply_thread::ApplyWork;
use lanes::Lanes;
use log_thread::LogWork;
use mailbox::{Receiver, Sender};
use progress::Progress;
use reads::Reads;

pub use fatal::Fatal;

/// The state shared by all threads of a member. Cloning it is cheap.
#[derive(Clone)]
pub struct Common {
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// The source of monotonic and wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// The Raft indexes and the current leader.
    pub progress: Arc<Progress>,
    /// The member's metrics.
    pub metrics: Arc<Metrics>,
    /// Linearizable reads that wait for their read index.
    pub reads: Arc<Reads>,
    /// Routes answers back to the worker threads.
    pub lanes: Arc<Lanes>,
    /// Receives the error that stops the member.
    pub fatal: Fatal,
    /// The queue of the Raft thread.
    pub to_raft: Sender<Input>,
    /// The queue of the wal thread.
    pub to_log: Sender<LogWork>,
    /// The queue of the apply thread.
    pub to_apply: Sender<ApplyWork>,
}

/// The receiving ends of the queues in [`Common`].
pub(crate) struct Work {
    pub raft: Receiver<Input>,
    pub log: Receiver<LogWork>,
    pub apply: Receiver<ApplyWork>,
}

impl Common {
    /// Creates the shared state and the queues of a starting member.
    pub(crate) fn new(disk: Arc<dyn Disk>, clock: Arc<dyn Clock>, member: MemberId) -> (Self, Work) {
        let started_ms = u64::try_from(clock.unix().as_millis()).unwrap_or_default();
        let (to_raft, raft) = mailbox::mailbox();
        let (to_log, log) = mailbox::mailbox();
        let (to_apply, apply) = mailbox::mailbox();
        let common = Self {
            disk,
            clock,
            progress: Arc::default(),
            metrics: Arc::default(),
            reads: Arc::new(Reads::new(member, started_ms)),
            lanes: Lanes::new(member, started_ms),
            fatal: Fatal::default(),
            to_raft,
            to_log,
            to_apply,
        };
        (common, Work { raft, log, apply })
    }

    /// Has a commit index of at least `index` made durable in the WAL. The result completes when it is.
    pub(crate) fn sync_commit(&self, index: u64) -> Result<oneshot::Receiver<()>, mailbox::Closed> {
        let (release, released) = oneshot::channel();
        self.progress.held_responses.lock().hold(index, release);
        self.to_log.send(LogWork::Wake)?;
        Ok(released)
    }
}

/// The term of the entries with which a new cluster begins. It has no leader.
pub(crate) const BOOTSTRAP_TERM: u64 = 1;

/// An input for the Raft thread.
#[derive(Debug)]
pub enum Input {
    /// A batch of proposals from one worker thread.
    Propose(Vec<Proposal>),
    /// Requests that this member created in its role as leader, such as lease revocations. They are dropped if the
    /// member is no longer the leader of that term.
    ProposeLeading {
        /// The term in which the member made the decision.
        term: u64,
        /// The encoded requests.
        payloads: Vec<Bytes>,
    },
    /// An encoded conf change.
    ProposeConfChange(Proposal),
    /// The proposer no longer waits for this request.
    Withdraw(RequestId),
    /// A Raft message from a peer.
    Message(Box<proto::raftpb::Message>),
    /// The wal thread has made all writes up to this sequence number durable.
    Persisted(u64),
    /// The apply thread has applied all entries up to this index.
    Applied(u64),
    /// The apply thread has accepted or rejected a conf change.
    ConfChangeApplied(proto::raftpb::ConfChange),
    /// Requests a read index for a batch of linearizable reads. The number is the request context that identifies the
    /// batch.
    ReadIndex(u64),
    /// Transfers leadership to another voter.
    TransferLeader(MemberId),
    /// Messages to this peer cannot be delivered.
    PeerUnreachable(MemberId),
    /// This peer's connections have closed, and new ones are refused.
    PeerDown(MemberId),
    /// Reports the outcome of sending a snapshot to a peer.
    SnapshotReport {
        /// The peer that the snapshot was sent to.
        to: MemberId,
        /// Whether the peer received it.
        delivered: bool,
    },
    /// Requests the current Raft status.
    Status(oneshot::Sender<consensus::Status>),
    /// Advances the election timer by this many ticks, unless a leader is known.
    Advance(u32),
    /// Starts the first election of a new cluster immediately, unless one has begun.
    FirstCampaign,
    /// Only wakes the Raft thread.
    Wake,
    /// Stops the thread after it has dispatched the pending effects.
    Stop,
}
