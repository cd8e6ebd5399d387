//! The released interface of a member, which wraps [`Machine`]. The server and the simulator do not drive it.

use std::time::{Duration, Instant};

use consensus::StepError;
use proto::raftpb::Message;
use types::{ConfState, Entry, LogPosition, MemberId, RequestId};

use crate::catch_up::{CatchUp, CompletedWalRead, WalRead};
use crate::machine::{Action, Event, Facts, Machine, Settings, duration_of};
use crate::{
    Bug, Config, DEFAULT_LEADER_PRIORITY, Forwarded, Leadership, LogState, LogWindow, Persist, Progress,
    Proposal, ReadState, Transfer,
};

/// An event for [`Member::handle`].
#[derive(Debug)]
pub enum Input {
    /// One heartbeat interval has passed.
    Tick,
    /// Proposes normal entries.
    Propose(Vec<Proposal>),
    /// Proposes payloads only if this member is still the leader of `term`, and discards them otherwise. This is for
    /// decisions that a leader makes itself, such as expiring a lease. They must not be forwarded to a new leader,
    /// which may have renewed that lease in the meantime.
    ProposeLeading {
        /// The term in which the leader made the decision.
        term: u64,
        payloads: Vec<bytes::Bytes>,
    },
    /// Proposes an encoded `raftpb.ConfChange`.
    ProposeConfChange(Proposal),
    /// The client stopped waiting. Discards its proposal if that is still queued.
    Withdraw(RequestId),
    /// A message from a peer.
    Message(Box<Message>),
    /// The write with this number, and all earlier ones, are on disk.
    Persisted(u64),
    /// The state machine has applied all entries up to this index.
    Applied(u64),
    /// The state machine has applied this configuration change. A node ID of 0 means that it rejected the change.
    /// Report each change once, in order, and before [`Input::Applied`] reaches it: the order determines its index.
    ConfChangeApplied(proto::raftpb::ConfChange),
    /// Requests a read index for a linearizable read. The response is an [`Effect::ReadReady`] with the same context.
    ReadIndex(u64),
    /// Starts an election immediately.
    Campaign,
    /// Transfers leadership to another voter.
    TransferLeader(MemberId),
    /// Messages to this peer cannot be delivered.
    PeerUnreachable(MemberId),
    /// This peer's process appears to be gone: its connections have closed, and new ones are refused. If it is the
    /// leader and fast failover is enabled, an election starts without waiting for the election timeout.
    PeerDown(MemberId),
    /// The outcome of sending a snapshot to a peer.
    SnapshotReport {
        to: MemberId,
        /// Whether the peer received the snapshot.
        delivered: bool,
    },
}

/// Work that the caller must perform.
#[derive(Debug)]
pub enum Effect {
    /// Write to the WAL on any thread, then report [`Input::Persisted`].
    Persist(Persist),
    /// Write to the WAL and fsync on the calling thread, and report [`Input::Persisted`] before doing anything else.
    /// This avoids the thread switch of [`Effect::Persist`]. It is requested only if no earlier write is pending and
    /// the member has no peers, so blocking the thread delays no Raft messages.
    Write(Persist),
    /// Reports whether this is the only member of the cluster, in which case reads need no ReadIndex request. After
    /// the last other member is removed, the value stays `false` until this member has applied all entries that were
    /// committed at that time. The removed member may have acknowledged those entries to clients.
    OnlyMember(bool),
    Send(Vec<Message>),
    /// Send these proposals to the leader, unless their deadline has passed.
    Forward(Forwarded),
    /// Apply these committed entries in order, then report [`Input::Applied`].
    Apply(Vec<Entry>),
    /// The read with this context may be served once `index` is applied.
    ReadReady(ReadState),
    /// The leader, the role or the term changed.
    Leadership(Leadership),
    /// This member has started to transfer leadership automatically. The caller only has to report that.
    Transferring(Transfer),
    /// A peer's message was rejected and dropped.
    Dropped(StepError),
}

/// The Raft state machine of a member, with its proposal queue and Raft log retention. See the crate documentation.
pub struct Member {
    pub(crate) machine: Machine,
    settings: Settings,
    facts: Facts,
    /// The actions that [`Effect`] cannot express, until the caller takes them.
    wal_reads: Vec<WalRead>,
    lease_pause_ticks: usize,
}

impl Member {
    /// Creates a member from its persisted Raft state. `seed` determines its election timeouts.
    ///
    /// # Errors
    /// Fails if the persisted state is inconsistent.
    pub fn new(
        config: Config,
        log: LogState,
        seed: u64,
        window: LogWindow,
    ) -> Result<Self, consensus::Error> {
        let settings = Settings {
            heartbeat: Duration::ZERO,
            fast_failover: false,
            max_unsynced_bytes: 0,
            abstains_through: None,
        };
        let facts = Facts {
            database_bytes: 0,
            max_catch_up_bytes: 0,
            leader_priority: DEFAULT_LEADER_PRIORITY,
            is_quarantined: false,
            is_frozen: false,
            unreachable_voters: 0,
        };

        let machine = Machine::new(config, log, seed, window)?;
        Ok(Self { machine, settings, facts, wal_reads: Vec::new(), lease_pause_ticks: 0 })
    }

    /// Injects a deliberate bug.
    ///
    /// # Panics
    /// Panics in a build without debug assertions.
    pub fn plant(&mut self, bug: Bug) {
        self.machine.plant(bug);
    }

    /// Sets how far the local WAL may lag behind the quorum, in bytes of committed entries, while this member keeps
    /// applying entries. The default is 0, with which every entry waits for the local fsync. With any other value, the
    /// caller must follow [`Member::durable_index`].
    pub fn set_max_unsynced_bytes(&mut self, bytes: u64) {
        self.settings.max_unsynced_bytes = bytes;
        self.machine.configure(self.settings);
    }

    /// Sets this member's priority. A leader transfers leadership to a healthy voter with a higher one.
    pub fn set_leader_priority(&mut self, priority: u32) {
        self.facts.leader_priority = priority;
        self.machine.learn(self.facts);
    }

    /// Sets whether this member is quarantined. It then reports priority 0, so that it does not get back the leadership
    /// that it has given up.
    pub fn set_quarantined(&mut self, is_quarantined: bool) {
        self.facts.is_quarantined = is_quarantined;
        self.machine.learn(self.facts);
    }

    /// Sets whether [`Input::PeerDown`] can start an election. The default is `false`. It has no effect without
    /// pre-vote.
    pub fn set_fast_failover(&mut self, is_enabled: bool) {
        self.settings.fast_failover = is_enabled;
        self.machine.configure(self.settings);
    }

    /// Sets the current time. After sleeping, call this before passing any input, because proposals may have expired.
    pub fn set_time(&mut self, now: Instant) {
        self.machine.now = Some(now);
    }

    /// Sets the size of the database, from which the size limit of the in-memory Raft log is derived. A follower that
    /// needs discarded entries is sent the whole database, so a larger database makes it worthwhile to retain more
    /// entries.
    pub fn set_database_bytes(&mut self, bytes: u64) {
        self.facts.database_bytes = bytes;
        self.machine.learn(self.facts);
    }

    /// Processes one input. Call [`Member::effects`] after one or more inputs.
    ///
    /// # Errors
    /// Fails on an invalid configuration change, which indicates a bug or a corrupt Raft log. The member must then
    /// stop.
    pub fn handle(&mut self, input: Input) -> Result<(), consensus::Error> {
        self.machine.handle(match input {
            Input::Tick => Event::Tick(self.facts),
            Input::Propose(proposals) => Event::Propose(proposals),
            Input::ProposeLeading { term, payloads } => Event::ProposeLeading { term, payloads },
            Input::ProposeConfChange(change) => Event::ProposeConfChange(change),
            Input::Withdraw(id) => Event::Withdraw(id),
            Input::Message(message) => Event::Message(message),
            Input::Persisted(number) => Event::Persisted(number),
            Input::Applied(index) => Event::Applied(index),
            Input::ConfChangeApplied(change) => Event::ConfChangeApplied(change),
            Input::ReadIndex(context) => Event::ReadIndex(context),
            Input::Campaign => Event::Campaign,
            Input::TransferLeader(to) => Event::TransferLeader(to),
            Input::PeerUnreachable(peer) => Event::PeerUnreachable(peer),
            Input::PeerDown(peer) => Event::PeerDown(peer),
            Input::SnapshotReport { to, delivered } => Event::SnapshotReport { to, delivered },
        })
    }

    /// Returns the work that the caller must perform now, in order.
    pub fn effects(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        for action in self.machine.actions().list {
            match action {
                Action::Persist(write) | Action::PersistCommit(write) => effects.push(Effect::Persist(write)),
                Action::Write(write) => effects.push(Effect::Write(write)),
                Action::OnlyMember(is_alone) => effects.push(Effect::OnlyMember(is_alone)),
                Action::Send(messages) => effects.push(Effect::Send(messages)),
                Action::Forward(forwarded) => effects.push(Effect::Forward(forwarded)),
                Action::Apply(entries) => effects.push(Effect::Apply(entries)),
                Action::ReadReady(read) => effects.push(Effect::ReadReady(read)),
                Action::Leadership(leadership) => effects.push(Effect::Leadership(leadership)),
                Action::Transferring(transfer) => effects.push(Effect::Transferring(transfer)),
                Action::Dropped(error) => effects.push(Effect::Dropped(error)),
                Action::ReadWal(read) => self.wal_reads.push(read),
                Action::PauseLeases => self.lease_pause_ticks += 1,
                // `complete_wal_read` returns its error, and renewals can always use ReadIndex.
                Action::WalReadFailed(_) | Action::QuorumHeard(_) => {}
            }
        }
        effects
    }

    /// Returns the ID of this member.
    pub fn id(&self) -> MemberId {
        self.machine.id()
    }

    pub fn progress(&self) -> Progress {
        self.machine.progress()
    }

    /// Returns the size in memory of the entries that are not applied yet. It takes time linear in their number. Entries
    /// that are applied but not durable do not count, because [`Member::set_max_unsynced_bytes`] limits them.
    pub fn unapplied_bytes(&self) -> u64 {
        self.machine.unapplied_bytes()
    }

    /// Returns whether entries are being written to the WAL or applied. That work ends without any further message.
    pub fn has_local_work(&self) -> bool {
        self.machine.has_local_work()
    }

    pub fn leadership(&self) -> Leadership {
        self.machine.leadership()
    }

    /// Returns the current term. It can be ahead of [`Member::leadership`], which only [`Member::effects`] updates.
    pub fn term(&self) -> u64 {
        self.machine.term()
    }

    /// Returns the value for [`crate::RaftStatus::early_term`].
    pub fn early_term(&self) -> u64 {
        self.machine.early_term()
    }

    /// Returns the Raft configuration.
    pub fn conf_state(&self) -> ConfState {
        self.machine.conf_state()
    }

    /// Returns all other voters and learners in the configuration.
    pub fn peers(&self) -> impl Iterator<Item = MemberId> {
        self.machine.peers()
    }

    /// Returns whether the configuration contains any other member.
    pub fn has_peers(&self) -> bool {
        self.machine.has_peers()
    }

    /// Returns the index up to which committed entries are durable in the local WAL. Pass it to
    /// [`backend::Backend::set_durable_index`] after each call of [`Member::effects`], before performing the effects.
    pub fn durable_index(&self) -> u64 {
        self.machine.durable_index()
    }

    /// Returns the size of the committed entries that are not yet durable in the local WAL.
    pub fn unsynced_bytes(&self) -> u64 {
        self.machine.unsynced_bytes()
    }

    /// Returns whether the WAL has stalled, and this member cannot apply further entries until it resumes. Requests
    /// should then fail at once, so that clients use another member.
    pub fn is_blocked_by_wal(&self) -> bool {
        self.machine.is_blocked_by_wal()
    }

    /// Returns whether this member is still the leader although the quorum has left its stalled WAL behind.
    pub fn has_stalled(&self) -> bool {
        self.machine.has_stalled()
    }

    /// Returns the detailed Raft status. On the leader, it includes the progress of each peer.
    pub fn status(&self) -> consensus::Status {
        self.machine.status()
    }

    /// Returns the index and term of the entry at `index`, if it is in memory.
    pub fn position_of(&self, index: u64) -> Option<LogPosition> {
        self.machine.position_of(index)
    }
}

impl Member {
    /// Unwraps a member that has just been created.
    pub fn into_machine(mut self, settings: Settings) -> Machine {
        self.machine.configure(settings);
        self.machine
    }

    pub fn set_unreachable_voters(&mut self, count: usize) {
        self.facts.unreachable_voters = count;
        self.machine.learn(self.facts);
    }

    pub fn take_lease_pause(&mut self, heartbeat: Duration) -> Duration {
        let queued =
            self.machine.actions.extract_if(.., |action| matches!(action, Action::PauseLeases)).count();
        duration_of(std::mem::take(&mut self.lease_pause_ticks) + queued, heartbeat)
    }

    pub fn check_membership(&self, stored: &ConfState) -> bool {
        self.machine.check_membership(stored)
    }

    pub fn successors(&self) -> Vec<MemberId> {
        self.machine.successors()
    }

    pub fn is_silent(&self) -> bool {
        self.machine.is_silent()
    }

    pub fn pending_write_age(&self, heartbeat: Duration) -> Option<Duration> {
        self.machine.pending_write_age(heartbeat)
    }

    pub fn set_max_catch_up_bytes(&mut self, bytes: u64) {
        self.facts.max_catch_up_bytes = bytes;
        self.machine.learn(self.facts);
    }

    pub fn limit_log_window(&mut self, bytes: u64, catch_up_bytes: u64) {
        self.machine.limit_log_window(bytes, catch_up_bytes);
    }

    pub fn catch_up(&self) -> CatchUp {
        self.machine.catch_up()
    }

    pub fn has_left_behind(&self, follower: MemberId) -> bool {
        self.machine.has_left_behind(follower)
    }

    pub fn take_wal_reads(&mut self) -> Vec<WalRead> {
        self.wal_reads.extend(self.machine.take_wal_reads());
        std::mem::take(&mut self.wal_reads)
    }

    pub fn complete_wal_read(&mut self, read: CompletedWalRead) -> Result<(), String> {
        self.machine.complete_wal_read(read)
    }
}
