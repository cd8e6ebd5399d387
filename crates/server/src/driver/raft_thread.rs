//! The Raft thread owns the member's Raft state, feeds it inputs and dispatches its actions.
//!
//! While it sleeps, the thread that has a proposal, a read, a message or a finished write handles that input in its place
//! (see [`super::mailbox`]). That is allowed only while the member has peers, because only then does no action block.
//! Ticks, snapshots and membership changes are always handled by the Raft thread itself.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apply::FatalApplyError;
use backend::{Backend, RaftHandle};
use consensus::StepError;
use datadir::admission::{LostEntries, is_recently_recovered};
use env::Random;
use env::real::OsRandom;
use member::machine::{Action, Actions, Event, Facts};
use member::{Transfer, TransferReason};
use parking_lot::{Mutex, MutexGuard};
use types::{Entry, MemberId};

use super::apply_thread::{ApplyWork, Machine};
use super::catch_up::CatchUpHandle;
use super::inbox::Inbox;
use super::log_thread::{LogWork, LogWriter};
use super::mailbox::{Receiver, RecvError, StandIn};
use super::progress::RaftPublisher;
use super::threads::Threads;
use super::{BOOTSTRAP_TERM, Common, Input};
use crate::log;

/// An unanswered read index request is repeated after this time.
pub(crate) const READ_INDEX_RETRY: Duration = Duration::from_millis(500);

/// The maximum number of inputs that are handled before actions are dispatched. It limits how long an action is
/// delayed.
const INPUTS_PER_ROUND: usize = 1024;

/// The maximum number of entries that the Raft thread applies itself.
const FEW_ENTRIES: usize = 8;

/// What the Raft thread starts with.
pub struct RaftThread {
    /// The member's Raft state machine, which does no I/O.
    pub member: member::machine::Machine,
    /// The queue of inputs.
    pub inputs: Receiver<Input>,
    /// The WAL writer. This thread writes the WAL itself while the member has no peers.
    pub log: Arc<Mutex<LogWriter>>,
    /// The state machine. This thread applies small batches itself while the member has no peers.
    pub machine: Arc<Mutex<Machine>>,
    /// The database. This thread reads its size, and tells it how far the WAL is durable.
    pub backend: Backend,
    /// The transport to the peers.
    pub transport: peer::Transport,
    /// Counts the queued peer messages.
    pub inbox: Arc<Inbox>,
    pub(crate) leader_priority: u32,
    /// Holds the stored membership.
    pub(crate) shared: Arc<apply::Shared>,
    pub(crate) catch_up: CatchUpHandle,
    /// The length of a Raft tick.
    pub heartbeat: Duration,
    /// The state shared by all threads of the member.
    pub common: Common,
}

impl RaftThread {
    pub(crate) fn start(self, threads: &mut Threads) -> io::Result<()> {
        let to_raft = self.common.to_raft.clone();
        threads.start_low_latency("raft", || self.run(), move || _ = to_raft.send(Input::Stop))
    }

    /// Runs until it is asked to stop or a fatal error occurs.
    pub fn run(self) {
        let raft_loop = RaftLoop {
            member: self.member,
            log: self.log,
            machine: self.machine,
            backend: self.backend.raft_handle(),
            transport: self.transport,
            inbox: self.inbox,
            leader_priority: self.leader_priority,
            shared: self.shared,
            catch_up: self.catch_up,
            heartbeat: self.heartbeat,
            publish: RaftPublisher::new(self.common.progress.clone()),
            common: self.common,
            durable_index: None,
            now: Instant::now(),
            failure: None,
        };
        let raft_loop = Arc::new(Mutex::new(raft_loop));

        let mut inputs = self.inputs;
        let ended = RaftLoop::run(&raft_loop, &mut inputs);
        let raft_loop = raft_loop.lock();
        if let Err(error) = ended {
            if matches!(error, RaftError::LostEntries(_)) {
                raft_loop.record_lost_entries();
            }
            raft_loop.common.fatal.fail(&error);
        }
        // A send error means that the wal thread has failed, and has already ended the wait of all commits.
        let _ = raft_loop.common.to_log.send(LogWork::RaftStopped);
    }
}

/// A running [`RaftThread`]. Unlike that type, it cannot wait for the database, and other threads may stand in for it.
struct RaftLoop {
    member: member::machine::Machine,
    log: Arc<Mutex<LogWriter>>,
    machine: Arc<Mutex<Machine>>,
    backend: Arc<RaftHandle>,
    transport: peer::Transport,
    inbox: Arc<Inbox>,
    leader_priority: u32,
    shared: Arc<apply::Shared>,
    catch_up: CatchUpHandle,
    heartbeat: Duration,
    publish: RaftPublisher,
    common: Common,
    /// The durable index that was last passed to the database.
    durable_index: Option<u64>,
    /// When the current inputs were taken from the queue.
    now: Instant,
    /// An error that occurred on another thread, and must end the Raft thread.
    failure: Option<RaftError>,
}

/// When the periodic work of the Raft thread is due.
struct Timers {
    last_tick: Instant,
    next_tick: Instant,
    next_read_retry: Instant,
    has_reported_membership: bool,
}

impl RaftLoop {
    /// The lock of `shared` is never contended, because the queue lets only one thread handle inputs at a time.
    fn run(shared: &Arc<Mutex<Self>>, inputs: &mut Receiver<Input>) -> Result<(), RaftError> {
        let lent = shared.clone();
        let stand_in: StandIn<Input> = Arc::new(move |inputs| lent.lock().stand_in(inputs));
        let mut has_stand_in = false;

        let mut this = shared.lock();
        let start = Instant::now();
        let mut timers = Timers {
            last_tick: start,
            next_tick: start + this.heartbeat,
            next_read_retry: start + READ_INDEX_RETRY,
            has_reported_membership: false,
        };

        loop {
            this.route()?;
            if has_stand_in != this.has_peers() {
                has_stand_in = !has_stand_in;
                inputs.set_stand_in(has_stand_in.then(|| stand_in.clone()));
            }

            let first = MutexGuard::unlocked(&mut this, || inputs.recv_until(timers.next_tick));
            if let Some(error) = this.failure.take() {
                return Err(error);
            }
            if matches!(first, Err(RecvError::Closed)) {
                return Ok(());
            }

            this.now = Instant::now();
            let later = std::iter::from_fn(|| inputs.try_recv());
            for input in first.into_iter().chain(later).take(INPUTS_PER_ROUND) {
                if !this.take(input)? {
                    return this.route();
                }
            }
            while let Some(read) = this.catch_up.take_completed() {
                this.step(Event::WalRead(Box::new(read)))?;
            }
            if this.now >= timers.next_tick {
                this.run_timers(&mut timers)?;
            }
        }
    }

    /// Handles inputs on the thread that has sent the last of them.
    fn stand_in(&mut self, inputs: &mut VecDeque<Input>) {
        self.now = Instant::now();
        let handled = inputs.drain(..).try_for_each(|input| {
            let continues = self.take(input)?;
            assert!(continues, "a request to stop always wakes the Raft thread");
            Ok(())
        });

        if let Err(error) = handled.and_then(|()| self.route()) {
            self.failure = Some(error);
            // This also keeps further senders from standing in. The queue is open, because the Raft thread is waiting.
            let _ = self.common.to_raft.send(Input::Stop);
        }
        debug_assert!(self.has_peers(), "only the Raft thread changes the membership");
    }

    fn has_peers(&self) -> bool {
        self.member.peers().next().is_some()
    }

    fn run_timers(&mut self, timers: &mut Timers) -> Result<(), RaftError> {
        let now = self.now;
        self.tick(now)?;
        // A snapshot that has just arrived counts only once its actions are dispatched.
        self.route()?;
        self.check_membership(&mut timers.has_reported_membership);
        self.report_late_tick(now.duration_since(timers.last_tick));
        timers.last_tick = now;

        // Schedule the next tick relative to the previous one, so that small delays do not add up. If this thread was
        // stalled for more than a tick, skip the missed ticks instead of catching up. It could not process the leader's
        // heartbeats during the stall, so counting those ticks could start a needless election.
        timers.next_tick += self.heartbeat;
        if timers.next_tick <= now {
            timers.next_tick = now + self.heartbeat;
        }

        if now >= timers.next_read_retry {
            timers.next_read_retry = now + READ_INDEX_RETRY;
            if let Some(round) = self.common.reads.count_slow() {
                log::warn!("waiting for ReadIndex response took too long, retrying",
                    "sent-request-id" => round, "retry-timeout" => READ_INDEX_RETRY);
            }
            self.ask_for_reads()?;
        }
        Ok(())
    }

    /// Passes a tick to the member, and publishes what the other threads need to know about it.
    fn tick(&mut self, now: Instant) -> Result<(), RaftError> {
        let member::Progress { applied, log: (first_index, _), .. } = self.member.progress();
        self.inbox.tick(applied + 1 < first_index);

        if let Some(leader) = self.common.progress.health.only_other_voter.get().copied() {
            self.step(Event::AllowVotesFor(leader))?;
        }

        let was_silent = self.member.is_silent();
        self.step(Event::Tick(self.facts()))?;
        self.catch_up.tick(&self.member, &self.common, &self.publish);

        let write_age = self.member.pending_write_age(self.heartbeat);
        self.publish.write_pending_since(write_age.and_then(|age| now.checked_sub(age)));
        self.publish.successors(self.member.successors());
        self.common.metrics.wal_unsynced_bytes.set_count(self.member.unsynced_bytes());

        if self.member.is_silent() && !was_silent {
            log::warn!(
                "the WAL disk is stalled; not sending or answering heartbeats, so that members with working disks can \
                 elect a leader",
                "local-member-id" => self.member.id(), "pending-for" => write_age.unwrap_or_default());
        }
        Ok(())
    }

    fn step(&mut self, event: Event) -> Result<(), consensus::Error> {
        self.member.step(self.now, event)
    }

    fn facts(&self) -> Facts {
        let progress = &self.common.progress;
        Facts {
            database_bytes: self.backend.size_bytes(),
            max_catch_up_bytes: self.catch_up.max_bytes(),
            leader_priority: self.leader_priority,
            is_quarantined: progress.health.is_quarantined(),
            is_frozen: progress.health.is_frozen() || self.inbox.is_closed(),
            unreachable_voters: self.unreachable_voters(),
        }
    }

    fn unreachable_voters(&self) -> usize {
        let voters = self.member.conf_state().voters.into_iter().map(types::MemberId);
        voters.filter(|id| *id != self.member.id() && self.transport.active_since(*id).is_none()).count()
    }

    /// Compares Raft's voters with the stored ones. See [`member::machine::Machine::check_membership`].
    fn check_membership(&self, has_reported: &mut bool) {
        // A received database can have membership changes that Raft has not reached yet.
        if self.backend.stored_index() > self.member.progress().applied {
            return;
        }

        let stored = apply::members::conf_state(&self.shared.cluster());
        if !self.member.check_membership(&stored) && !*has_reported {
            *has_reported = true;
            log::error!(
                "the voters in the Raft snapshot differ from those in the database; compare etcdctl member list on all \
                 members, and remove members that no longer exist",
                "raft-voters" => format!("{:x?}", self.member.conf_state().voters),
                "stored-voters" => format!("{:x?}", stored.voters));
        }
    }

    /// Handles one input. Returns `false` if the thread must stop.
    fn take(&mut self, input: Input) -> Result<bool, RaftError> {
        let input = match input {
            Input::Propose(proposals) => Event::Propose(proposals),
            Input::ProposeConfChange(change) => Event::ProposeConfChange(change),
            Input::Withdraw(id) => Event::Withdraw(id),
            Input::ProposeLeading { term, payloads } => Event::ProposeLeading { term, payloads },
            Input::Message(message) => {
                self.inbox.taken();
                Event::Message(message)
            }
            Input::ReadIndex(round) => Event::ReadIndex(round),
            Input::TransferLeader(to) => Event::TransferLeader(to),
            Input::PeerUnreachable(peer) => Event::PeerUnreachable(peer),
            Input::PeerDown(peer) => return self.peer_down(peer).map(|()| true),
            Input::SnapshotReport { to, delivered } => Event::SnapshotReport { to, delivered },
            Input::Status(answer) => {
                // The requester may have stopped waiting.
                let _ = answer.send(self.member.status());
                return Ok(true);
            }
            Input::Persisted(number) => Event::Persisted(number),
            Input::Applied(index) => Event::Applied(index),
            Input::ConfChangeApplied(change) => Event::ConfChangeApplied(change),
            Input::Wake => return Ok(true),
            Input::Advance(ticks) => return self.advance_election_timer(ticks).map(|()| true),
            Input::FirstCampaign if self.member.term() > BOOTSTRAP_TERM => return Ok(true),
            Input::FirstCampaign => Event::Campaign,
            Input::Stop => return Ok(false),
        };
        self.step(input)?;
        Ok(true)
    }

    /// Skips ticks to start an election sooner. Skips none if a leader is known, whose heartbeats and quorum checks must not
    /// be due early, or during a WAL write, which would seem to have taken that long.
    fn advance_election_timer(&mut self, ticks: u32) -> Result<(), RaftError> {
        self.route()?;
        if self.member.leadership().leader.0 != 0 || self.member.pending_write_age(self.heartbeat).is_some() {
            return Ok(());
        }

        for _ in 0..ticks {
            self.step(Event::Tick(self.facts()))?;
        }
        Ok(())
    }

    /// Tells the member that a peer is down, and reports the early election if one starts.
    fn peer_down(&mut self, peer: MemberId) -> Result<(), RaftError> {
        // Dispatch the actions before and after the input, so that a change of leader can only be its result.
        self.route()?;
        let before = self.member.leadership();
        self.step(Event::PeerDown(peer))?;
        self.route()?;
        if self.member.leadership().leader != before.leader {
            self.common.progress.lost_leader_is_down(self.heartbeat);
            self.common.metrics.early_elections.inc();
            log::warn!("the leader closed its connections and refuses new ones; not waiting for the election timeout",
                "local-member-id" => self.member.id(), "leader-member-id" => peer, "term" => before.term);
        }
        Ok(())
    }

    /// Dispatches the member's actions until none are left.
    fn route(&mut self) -> Result<(), RaftError> {
        loop {
            let Actions { durable_index: durable, list: actions } = self.member.actions();
            if self.durable_index.replace(durable) != Some(durable) {
                self.backend.set_durable_index(durable);
            }
            if actions.is_empty() {
                break;
            }
            for action in actions {
                // A closed queue means that its thread has exited because the member is stopping.
                match action {
                    Action::Persist(persist) => drop(self.common.to_log.send(LogWork::Persist(persist))),
                    Action::PersistCommit(persist) => {
                        let _ = self.common.to_log.send_by_deadline(LogWork::Persist(persist));
                    }
                    Action::Write(persist) => {
                        // No tick reports this write, because it blocks this thread.
                        self.publish.write_pending_since(Some(Instant::now()));
                        self.log.lock().write_directly(&persist, &self.common)?;
                        self.publish.write_pending_since(None);
                        self.step(Event::Persisted(persist.number))?;
                    }
                    Action::OnlyMember(alone) => self.publish.only_member(alone),
                    Action::Apply(entries) => {
                        if let Some(last) = entries.last() {
                            self.publish.handed_out(last.index);
                        }
                        if self.member.leadership().is_leader {
                            self.common.reads.committed(&entries, &self.common.progress);
                        }
                        // Publish the commit index first, so that readers never see an applied index above it.
                        self.publish.commit(self.member.progress().commit);
                        match self.applies_here(&entries) {
                            true => self.machine.lock().apply(&entries)?,
                            false => drop(self.common.to_apply.send(ApplyWork::Entries(entries))),
                        }
                    }
                    Action::Leadership(leadership) => {
                        self.publish.successors(self.member.successors());
                        self.publish.leadership(leadership, self.member.early_term());
                        let _ = self.common.to_apply.send(ApplyWork::Leadership(leadership));
                        if leadership.leader.0 != 0 {
                            self.ask_for_reads()?;
                        }
                    }
                    Action::Transferring(transfer) => self.report_transfer(transfer),
                    Action::Send(messages) => self.transport.send(messages),
                    Action::Forward(forwarded) => {
                        self.transport.send_until(forwarded.messages, forwarded.deadline);
                    }
                    Action::ReadReady(read) => {
                        if let Some(round) = self.common.reads.answered(read, &self.common.progress) {
                            self.step(Event::ReadIndex(round))?;
                        }
                    }
                    Action::ReadWal(read) => self.catch_up.start(read),
                    Action::WalReadFailed(error) => {
                        log::warn!("failed to read entries from the WAL for a follower; it will get a snapshot", "error" => error);
                    }
                    Action::PauseLeases => self.common.progress.leases.pause(self.heartbeat),
                    Action::QuorumHeard(heard) => self.common.progress.leases.quorum_heard(heard),
                    // Only a sole voter does not abstain, and it ignores a sender that it does not know.
                    Action::Dropped(error @ StepError::LostEntries { from, .. })
                        if self.member.abstains_through().is_some()
                            || self.member.peers().any(|peer| peer.0 == from) =>
                    {
                        return Err(RaftError::LostEntries(error));
                    }
                    Action::Dropped(error) => {
                        log::warn!("dropped a Raft message from a peer", "error" => error.to_string());
                    }
                }
            }
        }
        self.publish.commit(self.member.progress().commit);
        self.report_stall();
        if let Some(backlog) = &self.inbox.backlog {
            backlog.update(self.member.unapplied_bytes(), self.member.has_local_work());
        }
        Ok(())
    }

    /// Keeps the next start out of elections, unless `--self-repair` is off.
    fn record_lost_entries(&self) {
        self.common.fatal.set_code("lost-entries");
        log::warn!("the leader counts on entries that this member no longer has", "reason-code" => "lost-entries");
        let Some(term) = self.member.abstains_through() else { return };
        let Some(member_dir) = self.common.progress.health.member_dir() else { return };
        let Some(leader) = self.member.loss_shown_by() else { return };

        // Nothing tells the former cluster's leader from the restored member that has its ID.
        if is_recently_recovered(member_dir) {
            log::warn!(
                "this member's data were restored or forced within the last day; if that leader belongs to the former cluster, stop it",
                "leader-member-id" => leader);
            return;
        }

        let lost = LostEntries { term, nonce: OsRandom.next_u64() as u32, leader: Some(leader) };
        if let Err(error) = lost.record(&*self.common.disk, member_dir) {
            log::error!("failed to record the lost entries for the next start", "error" => error.to_string());
        }
    }

    fn report_transfer(&self, Transfer { to, reason }: Transfer) {
        let id = self.member.id();
        match reason {
            TransferReason::SlowDisk => {
                self.common.metrics.slow_disk_transfers.inc();
                log::warn!("the WAL disk is stalled or much slower than the other members' disks; transferring leadership",
                    "local-member-id" => id, "transferee-member-id" => to);
            }
            TransferReason::Priority => log::info!(
                "another member has a higher --leader-priority; transferring leadership",
                "local-member-id" => id, "transferee-member-id" => to),
        }
    }

    /// Tells the workers whether a stalled WAL blocks this member, and logs each change.
    fn report_stall(&self) {
        let is_blocked = self.member.is_blocked_by_wal();
        if is_blocked == self.common.progress.is_blocked_by_wal() {
            return;
        }
        self.publish.blocked_by_wal(is_blocked);
        self.common.metrics.wal_stalled.set(is_blocked.into());
        match is_blocked {
            true => log::warn!(
                "the WAL disk is stalled and this member cannot apply further entries; refusing requests until the disk \
                 responds",
                "local-member-id" => self.member.id(), "unsynced-bytes" => self.member.unsynced_bytes()),
            false => log::info!("no longer blocked by the WAL disk; accepting requests again",
                "local-member-id" => self.member.id()),
        }
    }

    /// Returns whether the Raft thread should apply these entries itself instead of passing them to the apply thread.
    /// For a few entries, that is cheaper than waking the apply thread. Two more conditions must hold: the apply
    /// thread is idle, and the member has no peers, because their messages would be delayed meanwhile.
    ///
    /// The entries must also be durable. Applying can commit the database, which would wait for this thread otherwise.
    fn applies_here(&self, entries: &[Entry]) -> bool {
        entries.len() <= FEW_ENTRIES
            && !self.has_peers()
            && entries.last().map(|last| last.index) <= self.durable_index
            && self.common.to_apply.is_idle()
    }

    /// Logs and counts a late tick on the leader. Heartbeats are sent on ticks, so every peer's heartbeat is late too.
    fn report_late_tick(&self, since_last: Duration) {
        let expected = 2 * self.heartbeat;
        if since_last <= expected || !self.common.progress.is_leader() {
            return;
        }
        // Collect the peers into a set to log each one once. In a Raft joint configuration, `peers` returns a member
        // twice if it is in both the old and the new configuration.
        for peer in self.member.peers().collect::<BTreeSet<_>>() {
            self.common.metrics.heartbeat_send_failures.inc();
            log::warn!(
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk",
                "to" => peer,
                "heartbeat-interval" => self.heartbeat,
                "expected-duration" => expected,
                "exceeded-duration" => since_last - expected
            );
        }
    }

    /// If a batch of reads still waits for its read index, repeats the request.
    fn ask_for_reads(&mut self) -> Result<(), consensus::Error> {
        match self.common.reads.unanswered() {
            Some(round) => self.step(Event::ReadIndex(round)),
            None => Ok(()),
        }
    }
}

/// The reason why the Raft thread failed.
#[derive(Debug, thiserror::Error)]
enum RaftError {
    #[error("raft: {0}")]
    Consensus(#[from] consensus::Error),
    /// The member has lost entries that it acknowledged. The current leader will not send them again. The
    /// Kubernetes operator recognises the last words.
    #[error(
        "{0} If you are reverting the whole cluster, stop all members, and revert each before you start any. Otherwise \
         restart the leader or run etcdctl move-leader, and start this member again: it catches up from the next leader"
    )]
    LostEntries(StepError),
    #[error(transparent)]
    Wal(#[from] wal::Error),
    #[error(transparent)]
    Apply(#[from] FatalApplyError),
}
