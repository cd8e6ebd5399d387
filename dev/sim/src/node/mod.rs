//! A node: one member on a simulated disk, driven by the event loop.
//!
//! Events replace the server's threads. The WAL is written when work arrives and synced later, the applier works
//! through its queue, the backend commits periodically, and snapshots are taken and installed, all at times drawn from
//! the seed. The state machines of [`member`] decide the order of these steps, as they do in the server. A crash drops
//! everything except the disk.

mod acknowledged;
mod actions;
mod apply;
mod background;
mod catch_up;
mod health;
mod leases;
mod log;
mod older_snapshot;
mod raft_loop;
mod requests;
mod restore;
mod routes;
mod serve;
mod space;
mod stages;
mod start;
mod stop;
mod transport;
mod watch;

use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

use ::apply::Shared;
use backend::Backend;
use datadir::bootstrap::Existing;
use env::sim::SimDisk;
use env::{Clock, Random};
use member::applying::Applying;
use member::machine::{Action as Effect, Event as Input, Machine};
use member::{Leadership, RaftStatus};
use mvcc::watch::{Hub, HubWorker};
use mvcc::{CompactionJob, Store};
use types::{ClusterId, CompatVersion, MemberId};
use wal::Wal;

use crate::context::{Context, Event};
use crate::failover::VoterCheck;
use crate::profile::MS;
use crate::stalls::DurabilityCheck;

pub(crate) use actions::Action;
pub(crate) use health::BARRIER_CLIENT;
pub(crate) use routes::ROUTING_CLIENT;
pub(crate) use serve::{Answer, Body, Request, empty_write};
pub(crate) use stages::Stage;

/// The length of a Raft tick.
pub(crate) const TICK: u64 = 100 * MS;

/// A simulated machine that hosts one member, and keeps its disk across crashes.
pub(crate) struct Node {
    pub(crate) slot: usize,
    pub(crate) name: String,
    pub(crate) url: String,
    pub(crate) disk: SimDisk,
    pub(crate) epoch: u64,
    initial_cluster: String,
    existing: Option<Existing>,
    /// The etcd release that the member emulates (`--compat-version`).
    pub(crate) release: CompatVersion,
    /// The original data, while the node runs on a backup that was restored by mistake.
    original_data: Option<restore::OriginalData>,
    /// The members whose published client URLs are committed to this node's database file. The URLs survive a crash,
    /// and show this node that those members have run before.
    pub(crate) stored_publications: BTreeSet<MemberId>,
    /// How far the node's clock is ahead, in microseconds.
    pub(crate) clock_ahead: u64,
    /// The speed of the node's clock, in microseconds per virtual second.
    clock_rate: u64,
    /// The node handles no events before this time.
    pub(crate) paused_until: u64,
    /// The seed for the order in which the node reads its connections after a pause.
    pub(crate) resume_order: u64,
    /// Whether to pause the node when it next handles a follower's ReadIndex request.
    pub(crate) pauses_in_read: bool,
    /// (until, delay): until that time, every fsync takes `delay` microseconds longer.
    pub(crate) slow_disk: (u64, u64),
    /// No fsync of the WAL that starts before this time completes before it.
    pub(crate) wal_stalled_until: u64,
    /// The stages that are stalled until further notice.
    pub(crate) stalled: BTreeSet<Stage>,
    acknowledged: acknowledged::Acknowledged,
    /// Whether a disk fault was injected. If so, the member may stop with an error without failing the run.
    pub(crate) disk_fault: bool,
    /// Whether the fsyncs of the WAL have no effect.
    pub(crate) has_lying_wal: bool,
    /// Whether the WAL was damaged, and has not been replaced since.
    pub(crate) has_damaged_wal: bool,
    /// An earlier version of the database file, which damage may put back.
    pub(crate) older_db: Option<Vec<u8>>,
    /// The number of successful starts.
    starts: u64,
    /// The number of attempts to get a renewal answered, which identifies them across restarts.
    attempts: u64,
    /// See [`health::Peers::barrier`].
    barrier: Option<u64>,
    /// Whether the last start asked a peer for a copy.
    has_asked_peer: bool,
    pub(crate) running: Option<Box<Running>>,
    /// The ID of the member on this node, known after its first start.
    pub(crate) member_id: Option<MemberId>,
    /// Whether the member was removed from the cluster.
    pub(crate) removed: bool,
    /// The applied index at the last crash. Only injected bugs use it.
    applied_before: u64,
}

/// The in-memory state of a running member, which is lost in a crash.
pub(crate) struct Running {
    pub(crate) id: MemberId,
    cluster: ClusterId,
    release: CompatVersion,
    /// Whether the member accepts messages from its peers. A restored member has to pass the admission check first.
    is_admitted: bool,
    pub(crate) member: Machine,
    max_catch_up_bytes: u64,
    leases: leases::Leases,
    attempts: Vec<routes::Attempt>,
    /// The apply state machine. It is moved out of this field while it runs.
    rules: Option<Applying>,
    pub(crate) standing: RaftStatus,
    pub(crate) backend: Backend,
    pub(crate) store: Arc<Store>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) hub: Hub,
    pub(crate) leadership: Leadership,
    pub(crate) health: health::Health,
    voter_check: VoterCheck,
    durability_check: DurabilityCheck,
    /// Actions that must commit the database, and wait for the WAL as their threads would.
    awaiting_wal: Vec<Action>,
    /// Actions that wait for a stalled [`Stage`].
    stalled_actions: Vec<Action>,
    /// Whether the member was a leader that was blocked or silenced by its WAL at the last tick.
    was_blocked_leader: bool,
    /// The effects (such as sends and WAL writes) that `member` has requested and that the node has not performed yet.
    effects: VecDeque<Effect>,
    /// Inputs that arrived while the Raft loop was blocked on its own WAL write.
    deferred_inputs: Vec<Input>,
    worker: HubWorker,
    /// The time of the next step of the watch hub's worker.
    watch_at: Option<u64>,
    preparer: wal::Preparer,
    wal: Wal,
    lookup: wal::EntryLookup,
    /// The first index of the oldest segment after the last purge.
    purged_below: u64,
    /// Whether the entries of the last WAL read may have been purged before a follower began to need them.
    may_read_purged: bool,
    log: log::Log,
    work: VecDeque<apply::Work>,
    applying: bool,
    /// The consistent index of the database when it was opened or installed from a snapshot. Entries up to this index
    /// are already applied to it.
    stored_index: u64,
    /// The next purge removes the received databases below this index.
    obsolete_below: u64,
    older_snapshots: older_snapshot::OlderSnapshots,
    pub(crate) compactions: VecDeque<CompactionJob>,
    serving: serve::Serving,
    requests: requests::Requests,
    background: background::BackgroundTasks,
    space: Option<space::Space>,
    ticks: u64,
    /// The time at which the most recently queued input reaches the Raft loop.
    last_input_at: u64,
}

impl Running {
    /// Returns the highest applied index.
    pub(crate) fn applied(&self) -> u64 {
        self.standing.applied.load(Acquire)
    }

    /// Returns whether the member has found a damaged page. Background work that needs the page then fails without
    /// stopping the member.
    pub(crate) fn knows_damage(&self) -> bool {
        !self.backend.damage().is_empty()
    }

    /// Returns whether a commit of everything that has been applied would have to wait for the WAL.
    fn commit_would_wait(&self) -> bool {
        !self.backend.is_durable_in_wal(self.backend.consistent_position().index)
    }

    /// Commits the database as far as the WAL allows. Returns whether there were changes and all of them were written.
    pub(crate) fn try_commit(&self) -> Result<bool, backend::Error> {
        match self.backend.commit() {
            Err(backend::Error::AheadOfWal { .. }) => Ok(false),
            result => Ok(result?.committed),
        }
    }
}

/// The error that stops a node.
pub(crate) type StopReason = Box<dyn std::error::Error>;

struct FixedClock(Duration);

impl Clock for FixedClock {
    fn now(&self) -> Duration {
        self.0
    }
    fn unix(&self) -> Duration {
        Duration::from_secs(1_700_000_000) + self.0
    }
}

impl Node {
    pub(crate) fn new(slot: usize, initial_cluster: String, release: CompatVersion) -> Self {
        Self {
            slot,
            name: name(slot),
            url: url(slot),
            disk: SimDisk::new(),
            epoch: 0,
            initial_cluster,
            existing: None,
            release,
            original_data: None,
            stored_publications: BTreeSet::new(),
            clock_ahead: 0,
            clock_rate: 1_000_000,
            paused_until: 0,
            resume_order: 0,
            pauses_in_read: false,
            slow_disk: (0, 0),
            wal_stalled_until: 0,
            stalled: BTreeSet::new(),
            acknowledged: Default::default(),
            disk_fault: false,
            has_lying_wal: false,
            has_damaged_wal: false,
            older_db: None,
            starts: 0,
            attempts: 0,
            barrier: None,
            has_asked_peer: false,
            running: None,
            member_id: None,
            removed: false,
            applied_before: 0,
        }
    }

    /// Returns whether the member runs and considers itself the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.leadership.is_leader)
    }

    /// Returns the node's monotonic time.
    pub(crate) fn clock(&self, ctx: &Context) -> Duration {
        Duration::from_micros(ctx.now * self.clock_rate / 1_000_000 + self.clock_ahead)
    }

    pub(crate) fn after(&self, ctx: &mut Context, delay: u64, action: Action) {
        ctx.after(delay, Event::Node { slot: self.slot, epoch: self.epoch, action });
    }

    fn snap_dir() -> PathBuf {
        PathBuf::from("data/member/snap")
    }

    fn wal_dir() -> PathBuf {
        PathBuf::from("data/member/wal")
    }

    /// Draws the drift of the node's clock, which runs slightly fast or slow.
    pub(crate) fn drift(&mut self, ctx: &mut Context) {
        let most = ctx.profile.drift;
        self.clock_rate = 1_000_000 - most + ctx.random.below(2 * most + 1);
    }

    /// Returns the next time at which a lease may expire or be due for a checkpoint.
    pub(crate) fn next_lease_event(&self, ctx: &Context) -> Option<u64> {
        let running = self.running.as_ref()?;
        let left = running.shared.lessor.lock().next_event(self.clock(ctx))?;
        Some(ctx.now + left.as_micros() as u64 * 1_000_000 / self.clock_rate)
    }
}

/// Returns the name of the node in a slot.
pub(crate) fn name(slot: usize) -> String {
    format!("n{slot}")
}

/// Returns the peer URL of the node in a slot.
pub(crate) fn url(slot: usize) -> String {
    format!("http://n{slot}:2380")
}
