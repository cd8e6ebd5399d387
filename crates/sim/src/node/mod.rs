//! A node: one member on a simulated disk, driven by the event loop.
//!
//! Events replace the server's threads. The WAL is written when work arrives and synced later, the applier works
//! through its queue, the backend commits periodically, and snapshots are taken and installed, all at times drawn from
//! the seed. The state machines of [`member`] decide the order of these steps, as they do in the server. A crash drops
//! everything except the disk.

mod acknowledged;
mod apply;
mod background;
mod catch_up;
mod health;
mod leases;
mod log;
mod older_snapshot;
mod requests;
mod restore;
mod routes;
mod serve;
mod space;
mod stages;

use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use ::apply::Shared;
use backend::Backend;
use bytes::Bytes;
use env::sim::{SimDisk, Survival};
use env::{Clock, Disk, Random};
use member::applying::{self, Applying, DueSnapshot};
use member::confirmation::Confirmation;
use member::health::State;
use member::machine::{Action as Effect, Actions, Event as Input, Facts, Machine, Settings};
use member::{Forwarded, Leadership, RaftStatus, Transfer, TransferReason};
use membership::InitialCluster;
use mvcc::watch::{Hub, HubWorker, Stream};
use mvcc::{CompactionJob, Store};
use prost::Message;
use proto::raftpb;
use server::bootstrap::{self, Existing, Integrity};
use server::repair::Marker;
use server::space::Report;
use server::versions::VERSION_INTERVAL;
use types::{ClusterId, CompatVersion, MemberId};
use wal::Wal;

use crate::bugs::Bug;
use crate::context::{Contact, Context, Event, Packet};
use crate::coverage::Situation;
use crate::damage::{self, MEMBER_DIR};
use crate::failover::{self, VoterCheck};
use crate::oracle::CheckResult;
use crate::profile::{MS, SECOND};
use crate::random::Draw;
use crate::stalls::{self, DurabilityCheck};
use background::AdmissionRefused;

pub(crate) use health::BARRIER_CLIENT;
pub(crate) use routes::ROUTING_CLIENT;
pub(crate) use serve::{Answer, Body, Request, empty_write};
pub(crate) use stages::Stage;

/// The length of a Raft tick.
pub(crate) const TICK: u64 = 100 * MS;

/// An event on a node.
#[derive(Debug)]
pub(crate) enum Action {
    Tick,
    /// The disk operation that the WAL writer was waiting for has completed.
    LogDone,
    /// A commit index that is buffered in the WAL may be due for its fsync.
    SyncDue,
    /// The WAL write that the Raft loop was waiting for has completed.
    Written,
    /// The applier takes its next piece of work.
    Apply,
    /// The Raft loop receives these inputs.
    Inputs(Vec<Input>),
    Commit,
    /// The member takes a snapshot.
    Snapshot(DueSnapshot),
    /// A snapshot whose transfer was stalled leaves for a follower.
    SendSnapshot {
        to: MemberId,
        packet: Packet,
    },
    /// Entries for a follower are read from the WAL.
    ReadWal(member::catch_up::WalRead),
    /// So many writes arrive at once that the Raft log is compacted, and absent followers need a snapshot.
    Burst,
    /// The next step of a compaction.
    Compact,
    /// The watch hub's worker runs one step.
    Watch,
    /// The grace period for the requests to a lost leader ends.
    FailRequests,
    /// The primary lessor checks for expired leases.
    Leases,
    /// The next expired lease may be revoked.
    Revoke,
    /// The poll interval of some lease renewals ends.
    Renewals,
    /// A renewal that has no answer from the leader is tried again.
    NextAttempt(routes::Routed),
    /// The member checks whether this attempt of a renewal is still worth waiting for.
    PollAttempt(u64),
    AttemptAnswered {
        op: u64,
        answer: Answer,
    },
    /// The member publishes its name and client URLs.
    Publish,
    /// A restored member asks its peers whether it may join.
    AskForAdmission,
    /// The member compares the server, cluster and storage versions. With `again`, this repeats every four seconds.
    Versions {
        again: bool,
    },
    /// The compactor checks whether an auto-compaction is due.
    CompactByTime,
    /// Space recovery compares the size of the data with the quota.
    RecoverSpace,
    /// Old WAL and snapshot files are removed.
    Purge,
    /// The next WAL segment is preallocated.
    Prepare,
    /// The backend is defragmented.
    Defragment,
    /// The member scrubs its database, and acts on any damage.
    Health,
    /// The node loses power, and restarts after this many microseconds.
    PowerCut(u64),
}

impl Action {
    /// Returns whether the action is periodic and has no effect while the cluster is idle.
    pub(crate) fn repeats(&self) -> bool {
        matches!(
            self,
            Self::Tick
                | Self::Commit
                | Self::Leases
                | Self::RecoverSpace
                | Self::Purge
                | Self::Health
                | Self::Prepare
                | Self::Versions { again: true }
        )
    }
}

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

    /// Checks that Raft's configuration equals the stored membership, if both are at the same index.
    fn check_membership(&self, name: &str) -> CheckResult {
        let stored = ::apply::members::conf_state(&self.shared.cluster()).sorted();
        // The server runs this assertion at any index.
        self.member.check_membership(&stored);

        let progress = self.member.progress();
        let awaits_snapshot = progress.log.0 > progress.applied + 1;
        // A new cluster's members are in Raft's configuration before the entries of term 1, which add them, are applied.
        let is_bootstrapping = self.standing.applied_term.load(Acquire) <= 1;
        let is_behind_database = progress.applied < self.stored_index;
        if awaits_snapshot || is_bootstrapping || is_behind_database || progress.applied != self.applied() {
            return Ok(());
        }

        let in_raft = self.member.conf_state().sorted();
        if in_raft == stored {
            return Ok(());
        }
        Err(format!(
            "the Raft configuration of {name} differs from its stored membership: {in_raft:?}, {stored:?}"
        ))
    }

    fn count_unblocked_leader(&mut self, ctx: &mut Context) {
        let is_leader = self.leadership.is_leader;
        let is_blocked = self.member.is_blocked_by_wal() || self.member.is_silent();
        let was_blocked = std::mem::replace(&mut self.was_blocked_leader, is_leader && is_blocked);
        ctx.stats.coverage.count_if(Situation::LeaderUnblocked, was_blocked && is_leader && !is_blocked);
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

    /// Delivers inputs to the Raft loop in the order in which they were sent, like a channel between threads.
    fn send_to_raft(&self, running: &mut Running, ctx: &mut Context, delay: u64, inputs: Vec<Input>) {
        running.last_input_at = running.last_input_at.max(ctx.now + delay);
        let wait = running.last_input_at - ctx.now;
        self.after(ctx, wait, Action::Inputs(inputs));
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

    fn options(&self, ctx: &mut Context) -> bootstrap::Options {
        let profile = &ctx.profile;
        bootstrap::Options {
            name: self.name.clone(),
            data_dir: PathBuf::from("data"),
            wal_dir: None,
            initial_cluster: self.initial_cluster.clone(),
            initial_cluster_token: "sim".to_owned(),
            advertise_peer_urls: vec![self.url.clone()],
            compat: self.release,
            quota: ::apply::Quota::Off,
            heartbeat: Duration::from_micros(TICK),
            election_ticks: profile.election_ticks,
            pre_vote: profile.pre_vote,
            catch_up_entries: profile.catch_up_entries,
            max_learners: 2,
            backend_batch_limit: 10_000,
            compaction_batch_limit: profile.compaction_batch,
            checkpoint_interval: profile.checkpoints.then_some(Duration::from_secs(profile.stretch)),
            persist_checkpoints: false,
            force_new_cluster: false,
            no_sync: ctx.bug == Some(Bug::NoSync),
            lock_memory: false,
            defragment_from_bytes: None,
            // Set a low threshold for shrinking the database file, because simulated databases are small.
            shrink_from_bytes: 16 << 10,
            wal_segment_bytes: profile.segment_bytes,
            seed: ctx.random.next_u64(),
            tokens: Default::default(),
            bcrypt_cost: 4,
        }
    }

    fn settings(&self, ctx: &Context) -> Settings {
        Settings {
            heartbeat: Duration::from_micros(TICK),
            fast_failover: ctx.failover.is_enabled(self.slot),
            max_unsynced_bytes: stalls::max_unsynced_bytes(ctx, self.slot),
            // A simulated member that has lost entries gets a peer's database before it starts again.
            abstains_through: None,
        }
    }

    fn facts(&self, running: &Running, ctx: &Context) -> Facts {
        let voters = running.member.conf_state().voters.into_iter().map(MemberId);
        let unreachable = voters.filter(|id| *id != running.id && ctx.contact(self.slot, *id).is_none());

        Facts {
            database_bytes: running.backend.size_bytes(),
            max_catch_up_bytes: running.max_catch_up_bytes,
            leader_priority: stalls::leader_priority(ctx, self.slot),
            is_quarantined: running.health.state == State::Quarantined,
            // The server freezes a member only while it preserves an outvoted database, which is not simulated.
            is_frozen: false,
            unreachable_voters: if ctx.profile.link_reports { unreachable.count() } else { 0 },
        }
    }

    /// Draws the drift of the node's clock, which runs slightly fast or slow.
    pub(crate) fn drift(&mut self, ctx: &mut Context) {
        let most = ctx.profile.drift;
        self.clock_rate = 1_000_000 - most + ctx.random.below(2 * most + 1);
    }

    /// Starts the member from the data on its disk.
    pub(crate) fn start(&mut self, ctx: &mut Context) {
        if self.removed || self.running.is_some() {
            return;
        }
        let survival = damage::interrupt_start(ctx, self);
        if let Err(reason) = self.try_start(ctx) {
            if !self.disk_fault && !self.is_victim(ctx) {
                return ctx.fail(format!("{} cannot start: {reason}", self.name));
            }
            let was_interrupted = self.disk_fault;
            ctx.note("no start", &[self.slot as u64], || format!("{}: {reason}", self.name));
            self.crash(ctx, survival);
            if self.is_victim(ctx) && !was_interrupted {
                let helped = self.help_repair(ctx);
                ctx.check(
                    helped.map_err(|error| format!("{} cannot be helped to start: {error}", self.name)),
                );
            }
            ctx.after(SECOND, Event::Start(self.slot));
        }
    }

    fn try_start(&mut self, ctx: &mut Context) -> Result<(), StopReason> {
        self.inject_index_bug(ctx)?;
        let options = self.options(ctx);
        let clock: Arc<dyn env::Clock> = Arc::new(FixedClock(self.clock(ctx)));
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let existing = match &self.existing {
            Some(existing) if !wal::exists(&*disk, &options.wal_dir())? => {
                let initial = InitialCluster::parse(&self.initial_cluster)?;
                let members = initial.match_existing(&existing.members, membership::same_text)?;
                Some(Existing { cluster_id: existing.cluster_id, members })
            }
            _ => None,
        };
        let peers = health::Peers {
            ctx,
            slot: self.slot,
            barrier: self.barrier,
            wants_barrier: Cell::new(false),
            was_asked: Cell::new(false),
        };
        let settings = bootstrap::Settings {
            options: &options,
            integrity: Integrity::default(),
            sources: &peers,
            memory: None,
        };
        let no_wait = Arc::new(|| {});
        let parts = bootstrap::bootstrap_with(disk, &clock, settings, existing.as_ref(), no_wait);
        self.has_asked_peer = peers.was_asked.get();
        if peers.wants_barrier.get() {
            if !self.is_victim(ctx) {
                ctx.fail(format!("{} wants to replace its WAL, but its files were never damaged", self.name));
            }
            match ctx.has(Bug::CopyWithoutBarrier) {
                true => self.barrier = Some(0),
                false => self.request_barrier(ctx),
            }
        }
        self.count_repairs(ctx)?;
        let (parts, health) = (parts?, self.initial_health(ctx));
        self.report_rebuilt_entries(&parts, ctx)?;
        if self.barrier.take().is_some() {
            ctx.stats.wal_replacements += 1;
            ctx.oracle.forget_votes(parts.member_id.0, parts.member.term());
            self.has_damaged_wal = false;
        }
        self.starts += 1;
        ctx.check(self.acknowledged.check_start(&self.name, parts.member.progress().commit));
        let faults = parts.backend.check();
        if !faults.is_empty() && !self.is_victim(ctx) {
            return Err(format!("the database is damaged: {faults:?}").into());
        }
        let watch = mvcc::watch::Options {
            queue_responses: ctx.profile.watch_queue,
            seed: options.seed,
            ..Default::default()
        };
        let (hub, worker) = Hub::new(parts.store.clone(), watch);
        let (snapshot, applied) = (parts.snapshot_index, parts.applied);
        let is_behind_database = parts.applier.position_behind_database().is_some();
        ctx.stats.coverage.count_if(Situation::StartBehindReceivedDatabase, is_behind_database);
        let (id, revision) = (parts.member_id, parts.store.current_revision());
        ctx.slots.insert(id.0, self.slot);
        let space = Report { settings: ctx.profile.space(self.slot), lowest_bytes: u64::MAX };
        let (shared, backend, is_outvoted) =
            (parts.shared.clone(), parts.backend.clone(), health.outvoted_by.is_some());
        if is_outvoted && !ctx.has(Bug::CopyFromQuarantinedPeer) {
            backend.withhold_snapshots();
        }
        let contact = Contact { slot: self.slot, release: self.release, shared, space, backend, is_outvoted };
        ctx.contacts.insert(id, contact);
        self.member_id = Some(id);
        // A single-member cluster has no peers to ask.
        let is_admitted = !(parts.is_restored && parts.member.has_peers()) || ctx.has(Bug::AdmitRestored);
        ctx.note("start", &[self.slot as u64, applied, revision as u64], || {
            let progress = parts.member.progress();
            format!("{} as {:x} from snapshot {snapshot}, {progress:?}, revision {revision}", self.name, id.0)
        });
        let seed = options.seed;
        let options = applying::Options {
            lease_extension: Duration::from_micros(TICK * u64::from(ctx.profile.election_ticks)),
            snapshot_count: ctx.profile.snapshot_count,
            compaction_batch: ctx.profile.compaction_batch,
        };
        let stored = parts.applier.position();
        let mut member = parts.member.into_machine(self.settings(ctx));
        let max_catch_up_bytes =
            if ctx.profile.wal_catch_up { catch_up::configure(&mut member, seed) } else { 0 };
        // The WAL is written on this thread, so a commit that waited for it would never end.
        parts.backend.stop_waiting_for_wal();
        let mut rules = Applying::new(options, parts.applier, parts.shared.clone(), snapshot);
        if let Some(Bug::Member(bug)) = ctx.bug {
            member.plant(bug);
            rules.plant(bug);
        }
        if let Some(Bug::Rule(bug)) = ctx.bug {
            member.plant_rule(bug);
        }
        parts.shared.prefix_quotas().set_bounds(crate::prefix_quotas::BOUNDS);
        ctx.stats.quota_restarts += u64::from(parts.shared.prefix_quotas().has_rules());
        let standing = RaftStatus::default();
        standing.applied.store(applied, Release);
        standing.applied_term.store(stored.term, Release);
        let mut running = Running {
            id,
            cluster: parts.cluster_id,
            release: self.release,
            is_admitted,
            member,
            max_catch_up_bytes,
            leases: leases::Leases::new(ctx.bug, seed),
            attempts: Vec::new(),
            rules: Some(rules),
            standing,
            backend: parts.backend,
            store: parts.store,
            shared: parts.shared,
            hub,
            leadership: Leadership::default(),
            health,
            voter_check: VoterCheck::new(ctx, self.slot),
            durability_check: DurabilityCheck::default(),
            awaiting_wal: Vec::new(),
            stalled_actions: Vec::new(),
            was_blocked_leader: false,
            effects: VecDeque::new(),
            deferred_inputs: Vec::new(),
            worker,
            watch_at: None,
            preparer: parts.wal.preparer(),
            wal: parts.wal,
            lookup: wal::EntryLookup::new(Arc::new(self.disk.clone()), &Self::wal_dir()),
            purged_below: 0,
            may_read_purged: false,
            log: log::Log::new(snapshot, ctx.bug),
            work: VecDeque::new(),
            applying: false,
            stored_index: stored.index,
            older_snapshots: older_snapshot::OlderSnapshots::starting_at(stored.index),
            obsolete_below: 0,
            compactions: parts.resume_compaction.into_iter().collect(),
            serving: serve::Serving::new(id, self.slot, self.epoch, clock.unix()),
            requests: requests::Requests::new(ctx),
            background: background::BackgroundTasks::default(),
            space: None,
            ticks: 0,
            last_input_at: 0,
        };
        let first_tick = ctx.random.below(TICK);
        self.after(ctx, first_tick, Action::Tick);
        let first_commit = ctx.random.below(ctx.profile.commit_interval);
        self.after(ctx, first_commit, Action::Commit);
        if self.is_victim(ctx) {
            self.after(ctx, health::INTERVAL, Action::Health);
        }
        // A single member can repair any damage to its database only from a complete WAL.
        if !self.is_victim(ctx) || ctx.profile.nodes > 1 {
            self.after(ctx, 3 * SECOND, Action::Purge);
        }
        self.start_background_tasks(&mut running, ctx);
        if ctx.profile.prepares_log {
            self.after(ctx, MS, Action::Prepare);
        }
        if !running.compactions.is_empty() {
            self.after(ctx, ctx.profile.compaction_pause, Action::Compact);
        }
        let result = self.drive(&mut running, ctx);
        self.running = Some(Box::new(running));
        result
    }

    /// Cuts the node's power. `survival` decides which unsynced writes survive.
    pub(crate) fn crash(&mut self, ctx: &mut Context, survival: Survival) {
        ctx.stats.crashes += 1;
        self.acknowledged.crashed(ctx);
        let is_ahead = self
            .running
            .as_ref()
            .is_some_and(|running| running.durability_check.is_pending(running.applied()));
        ctx.stats.crashes_ahead += u64::from(is_ahead);
        ctx.note("crash", &[self.slot as u64], || format!("{} {survival:?}", self.name));
        self.applied_before = self.running.as_ref().map_or(0, |running| running.applied());
        self.exit_process(ctx);
        let has_lied = std::mem::take(&mut self.has_lying_wal);
        let loses_records = has_lied && damage::is_provable_loss(&self.disk, survival);
        self.has_damaged_wal |= loses_records;
        self.disk = self.disk.crash(if has_lied && !loses_records { Survival::Everything } else { survival });
        self.disk_fault = false;
        self.paused_until = 0;
    }

    /// Shuts the member down cleanly.
    pub(crate) fn stop(&mut self, ctx: &mut Context) {
        if let Some(running) = &self.running {
            // If the commit fails, the result is the same as if the process had been killed.
            let _ = running.backend.commit();
        }
        self.crash(ctx, Survival::Everything);
    }

    /// Ends the member's process: drops its in-memory state and invalidates its pending events.
    fn exit_process(&mut self, ctx: &mut Context) {
        self.epoch += 1;
        if let Some(running) = self.running.take() {
            ctx.contacts.remove(&running.id);
            failover::process_ended(ctx, self.slot, running.id);
        }
    }

    /// Returns whether this node was created for a newly added member and has not been started yet.
    pub(crate) fn never_started(&self) -> bool {
        self.initial_cluster.is_empty()
    }

    /// Prepares the first start of a newly added member.
    pub(crate) fn join(&mut self, initial_cluster: String, release: CompatVersion, existing: Existing) {
        self.initial_cluster = initial_cluster;
        self.release = release;
        self.existing = Some(existing);
    }

    /// Stops the node permanently, because its member was removed.
    pub(crate) fn retire(&mut self, ctx: &mut Context) {
        ctx.note("retire", &[self.slot as u64], || self.name.clone());
        self.exit_process(ctx);
        self.removed = true;
    }

    /// Handles an event on this node.
    pub(crate) fn act(&mut self, ctx: &mut Context, action: Action) {
        if let Action::PowerCut(rest) = action {
            if self.running.is_some() && ctx.in_fault_phase() {
                let survival = Survival::Random(ctx.random.next_u64());
                self.crash(ctx, survival);
                ctx.after(rest, Event::Start(self.slot));
            }
            return;
        }
        self.with(ctx, |node, running, ctx| node.try_act(running, ctx, action));
    }

    /// Runs `run` on the member, if it is running. An error stops the member, as it would stop the server process.
    pub(crate) fn with(
        &mut self,
        ctx: &mut Context,
        run: impl FnOnce(&mut Self, &mut Running, &mut Context) -> Result<(), StopReason>,
    ) {
        let Some(mut running) = self.running.take() else { return };
        running.serving.points.set_virtual_time(ctx.instant(ctx.now));
        let result = run(self, &mut running, ctx);
        // Only a database that the leader has sent may be ahead of the WAL.
        let stored = running.backend.stored_consistent_position().index;
        if stored > running.stored_index {
            ctx.check(running.durability_check.check(&self.name, stored));
        }
        self.running = Some(running);
        let Err(reason) = result else { return };
        if reason.is::<AdmissionRefused>() && self.original_data.is_some() {
            return self.undo_restore(ctx, &*reason);
        }
        if !self.disk_fault && !self.is_victim(ctx) {
            return ctx.fail(format!("{} stopped: {reason}", self.name));
        }
        ctx.note("stop", &[self.slot as u64], || format!("{}: {reason}", self.name));
        let survival = Survival::Random(ctx.random.next_u64());
        self.crash(ctx, survival);
        let delay = ctx.random.between(50 * MS, 3 * SECOND);
        ctx.after(delay, Event::Start(self.slot));
    }

    fn try_act(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        action: Action,
    ) -> Result<(), StopReason> {
        if let Some(stage) = self.stalled_stage(running, &action) {
            running.wait_for_stage(ctx, stage, action);
            return Ok(());
        }

        match action {
            Action::Snapshot(_) | Action::Defragment if running.commit_would_wait() => {
                running.awaiting_wal.push(action);
                Ok(())
            }
            Action::Tick => {
                if running.knows_damage() && !self.is_victim(ctx) {
                    ctx.fail(format!("{} reports damage, but its files were never damaged", self.name));
                }
                if running.ticks.is_multiple_of(5) {
                    ctx.check(running.check_membership(&self.name));
                }
                running.count_unblocked_leader(ctx);

                running.ticks += 1;
                let facts = self.facts(running, ctx);
                self.after(ctx, TICK, Action::Tick);
                self.input(running, ctx, Input::Tick(facts))?;
                if running.ticks.is_multiple_of(5)
                    && let Some(round) = running.serving.unanswered(ctx)
                {
                    self.input(running, ctx, Input::ReadIndex(round))?;
                }
                self.fail_requests(running, ctx)
            }
            Action::FailRequests => self.fail_requests(running, ctx),
            Action::LogDone => self.log_done(running, ctx),
            Action::SyncDue => self.log_next(running, ctx),
            Action::Written => self.written(running, ctx),
            Action::Apply => self.apply_next(running, ctx),
            Action::Inputs(inputs) => self.inputs(running, ctx, inputs),
            Action::Commit => {
                let interval = ctx.profile.commit_interval;
                self.after(ctx, interval, Action::Commit);
                if running.try_commit()? {
                    let index = running.backend.stored_consistent_position().index;
                    ctx.note("commit", &[self.slot as u64, index], || format!("{} index {index}", self.name));
                    let cluster = running.shared.cluster();
                    let published =
                        cluster.members().filter(|member| !member.attributes.client_urls.is_empty());
                    self.stored_publications.extend(published.map(|member| member.id));
                }
                Ok(())
            }
            Action::Snapshot(due) => {
                let snapshot = due.settle(&running.backend)?;
                self.log(running, ctx, log::Work::Snapshot(snapshot))
            }
            Action::SendSnapshot { to, packet } => {
                self.transmit_snapshot(ctx, to, packet);
                Ok(())
            }
            Action::ReadWal(read) => self.read_wal(running, ctx, read),
            Action::Burst => self.propose_burst(running, ctx),
            Action::Compact => self.compact_next(running, ctx),
            Action::Watch => {
                if running.watch_at.is_none_or(|planned| planned > ctx.now) {
                    return Ok(());
                }
                running.watch_at = None;
                let now = self.clock(ctx);
                let step = running.worker.step(now);
                if let Some(error) = step.error.filter(|_| !running.knows_damage()) {
                    return Err(error.into());
                }
                if step.busy {
                    self.wake_watch(running, ctx);
                } else if let Some(next) = step.next {
                    let wait = next.saturating_sub(now).as_micros() as u64 + MS;
                    self.step_watch_in(running, ctx, wait);
                }
                Ok(())
            }
            Action::Leases => {
                self.after(ctx, 500 * MS, Action::Leases);
                self.expire_leases(running, ctx)
            }
            Action::Revoke => self.revoke_leases(running, ctx),
            Action::Renewals => self.resume_renewals(running, ctx),
            Action::NextAttempt(renewal) => self.next_attempt(running, ctx, renewal),
            Action::PollAttempt(op) => self.poll_attempt(running, ctx, op),
            Action::AttemptAnswered { op, answer } => self.attempt_answered(running, ctx, op, answer),
            Action::Publish => self.publish(running, ctx),
            Action::AskForAdmission => self.ask_for_admission(running, ctx),
            Action::Versions { again } => {
                if again {
                    self.after(ctx, VERSION_INTERVAL.as_micros() as u64, Action::Versions { again });
                }
                self.update_versions(running, ctx)
            }
            Action::CompactByTime => self.compact_by_time(running, ctx),
            Action::RecoverSpace => self.recover_space(running, ctx),
            Action::Purge => {
                self.after(ctx, 3 * SECOND, Action::Purge);
                let obsolete_below = std::mem::take(&mut running.obsolete_below);
                wal::snap::remove_db_files_below(&self.disk, &Self::snap_dir(), obsolete_below)?;
                self.purge_wal(running, ctx)?;
                wal::purge(&self.disk, &Self::snap_dir(), ".snap", 2)?;
                Ok(())
            }
            Action::Health => self.check_health(running, ctx),
            Action::Prepare => {
                let pause = ctx.random.between(10 * MS, 400 * MS);
                self.after(ctx, pause, Action::Prepare);
                running.preparer.step()?;
                Ok(())
            }
            Action::Defragment => match running.backend.defragment() {
                Err(error) if !running.knows_damage() => Err(error.into()),
                _ => Ok(()),
            },
            // `act` handles power cuts before it calls this function.
            Action::PowerCut(_) => Ok(()),
        }
    }

    fn wake_watch(&self, running: &mut Running, ctx: &mut Context) {
        if running.watch_at.is_none_or(|planned| planned > ctx.now + 2 * MS) {
            let delay = ctx.draw((20, 2 * MS));
            self.step_watch_in(running, ctx, delay);
        }
    }

    /// Schedules a step of the watch hub's worker after `delay`, unless an earlier step is already scheduled.
    fn step_watch_in(&self, running: &mut Running, ctx: &mut Context, delay: u64) {
        let at = ctx.now + delay;
        if running.watch_at.is_none_or(|planned| planned > at) {
            running.watch_at = Some(at);
            self.after(ctx, delay, Action::Watch);
        }
    }

    /// Handles a packet from another node.
    pub(crate) fn receive(&mut self, ctx: &mut Context, from: usize, packet: Packet) {
        self.with(ctx, |node, running, ctx| node.try_receive(running, ctx, from, packet));
    }

    fn try_receive(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        from: usize,
        packet: Packet,
    ) -> Result<(), StopReason> {
        let message = raftpb::Message::decode(packet.bytes)?;
        // Like the real transport, drop messages from removed members and messages addressed to another member or
        // cluster.
        let sender = MemberId(message.from());
        let is_ours = packet.cluster == running.cluster && message.to() == running.id.0;
        if running.shared.cluster().is_removed(sender) || !is_ours || !running.is_admitted {
            return Ok(());
        }
        if let Some(db) = packet.db {
            let index = message.snapshot.as_ref().and_then(|s| s.metadata.as_ref()).map_or(0, |m| m.index());
            wal::snap::save_db(&self.disk, &Self::snap_dir(), index, &mut db.as_slice())?;
            ctx.note("received", &[self.slot as u64, index], || {
                format!("{} snapshot {index} from n{from}", self.name)
            });
        }
        let is_read = message.r#type() == raftpb::MessageType::MsgReadIndex;
        if is_read && std::mem::take(&mut self.pauses_in_read) && ctx.in_fault_phase() {
            // The pause is long enough for the other members to elect a new leader.
            let duration = ctx.random.between(2 * SECOND, 4 * SECOND);
            self.pause(ctx, duration);
        }
        self.input(running, ctx, Input::Message(Box::new(message)))
    }

    /// Pauses the process, as a VM migration or swapping does.
    pub(crate) fn pause(&mut self, ctx: &mut Context, duration: u64) {
        ctx.note("pause", &[self.slot as u64, duration], || {
            format!("{} for {} ms", self.name, duration / MS)
        });
        // A second pause must not shorten the first, because the timers that it deferred would still come late.
        self.paused_until = self.paused_until.max(ctx.now + duration);
        self.resume_order = ctx.random.next_u64();
    }

    /// Passes one input to the member and carries out the resulting effects.
    fn input(&mut self, running: &mut Running, ctx: &mut Context, input: Input) -> Result<(), StopReason> {
        self.inputs(running, ctx, vec![input])
    }

    fn inputs(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        inputs: Vec<Input>,
    ) -> Result<(), StopReason> {
        if running.log.blocks_raft() {
            running.deferred_inputs.extend(inputs);
            return Ok(());
        }

        let leader = running.leadership.leader;
        let is_leader_down = matches!(inputs[..], [Input::PeerDown(peer)] if peer == leader);
        for input in inputs {
            running.voter_check.input(&running.member, &input);
            running.member.step(ctx.instant(ctx.now), input)?;
        }
        self.drive(running, ctx)?;

        if is_leader_down && running.leadership.leader != leader {
            running.requests.history.lost_leader_is_down(Duration::from_micros(TICK));
        }
        Ok(())
    }

    /// Carries out the member's effects until none are left or the Raft loop blocks on a WAL write.
    fn drive(&mut self, running: &mut Running, ctx: &mut Context) -> Result<(), StopReason> {
        while !running.log.blocks_raft() {
            let Some(effect) = running.effects.pop_front() else {
                let Actions { durable_index, list } = running.member.actions();
                running.effects.extend(list);
                running.backend.set_durable_index(durable_index);
                if !running.awaiting_wal.is_empty() && !running.commit_would_wait() {
                    running.awaiting_wal.drain(..).for_each(|action| self.after(ctx, 0, action));
                }
                match running.effects.is_empty() {
                    true => break,
                    false => continue,
                }
            };
            match effect {
                Effect::Persist(persist) => {
                    let overtakes = persist.snapshot.is_some()
                        && running.work.iter().any(apply::Work::changes_membership);
                    ctx.stats.coverage.count_if(Situation::SnapshotOvertakesMembershipChange, overtakes);

                    running.durability_check.requested(&persist);
                    let logged = log::with_terms(running, &persist);
                    self.log(running, ctx, log::Work::Persist(persist, logged))?;
                }
                Effect::PersistCommit(persist) => {
                    running.durability_check.requested(&persist);
                    self.log_commit(running, ctx, persist)?;
                }
                Effect::Write(persist) => self.write(running, ctx, persist)?,
                Effect::OnlyMember(alone) => running.standing.only_member.store(alone, Release),
                Effect::Send(messages) | Effect::Forward(Forwarded { messages, .. }) => {
                    for message in messages {
                        self.send(running, ctx, message);
                    }
                }
                Effect::Apply(entries) => {
                    if let Some(last) = entries.last() {
                        ctx.oracle.takeovers.entry(last.term).or_insert(ctx.now);
                        running.requests.handed_out = last.index;
                    }

                    let wakes_renewals = running.member.leadership().is_leader;
                    if wakes_renewals {
                        running.serving.points.committed(&entries, &running.standing);
                    }
                    running.work.push_back(apply::Work::Entries(entries.into()));
                    self.wake_apply(running, ctx);
                    if wakes_renewals {
                        self.answer_reads(running, ctx)?;
                    }
                }
                Effect::Transferring(Transfer { to, reason }) => {
                    ctx.note("transfer", &[self.slot as u64, to.0], || {
                        format!("{} to {to}: {reason:?}", self.name)
                    });
                    match reason {
                        TransferReason::SlowDisk => ctx.stats.slow_disk_transfers += 1,
                        TransferReason::Priority => ctx.stats.priority_transfers += 1,
                    }
                }
                Effect::ReadWal(read) => self.start_wal_read(running, ctx, read),
                Effect::WalReadFailed(error) => self.check_failed_wal_read(running, ctx, &error),
                Effect::PauseLeases => running.leases.state.pause(Duration::from_micros(TICK)),
                Effect::QuorumHeard(heard) => {
                    let now = Confirmation { at: ctx.instant(ctx.now), ..heard };
                    if heard.covers(now, Duration::from_micros(ctx.profile.election_timeout())) {
                        leases::check_promise(ctx, now);
                    }

                    running.leases.state.quorum_heard(heard);
                }
                Effect::ReadReady(read) => self.read_ready(running, ctx, read)?,
                Effect::Leadership(leadership) => {
                    self.lead(running, ctx, leadership);
                    if leadership.leader.0 != 0
                        && let Some(round) = running.serving.unanswered(ctx)
                    {
                        running.member.step(ctx.instant(ctx.now), Input::ReadIndex(round))?;
                    }
                }
                Effect::Dropped(error @ consensus::StepError::LostEntries { .. }) if self.has_damaged_wal => {
                    // The simulated operator asks for a peer's copy, instead of waiting for another leader.
                    Marker::LostEntries.save(&self.disk, Path::new(MEMBER_DIR))?;
                    return Err(error.into());
                }
                Effect::Dropped(consensus::StepError::LostEntries { commit, last, .. }) => {
                    ctx.fail(format!(
                        "{} lost entries: its log ends at {last}, but it acknowledged {commit}",
                        self.name
                    ));
                }
                Effect::Dropped(error) => {
                    ctx.note("dropped", &[self.slot as u64], || format!("{}: {error}", self.name));
                }
            }
        }
        Ok(())
    }

    fn lead(&mut self, running: &mut Running, ctx: &mut Context, leadership: Leadership) {
        ctx.note("lead", &[self.slot as u64, leadership.term, leadership.leader.0], || {
            format!("{} term {} leader {:x}", self.name, leadership.term, leadership.leader.0)
        });
        if leadership.is_leader && !running.leadership.is_leader {
            let is_slow = self.fsync_delay(ctx) >= ctx.profile.election_timeout();
            ctx.stats.coverage.count_if(Situation::ElectionOnSlowDisk, is_slow);
            ctx.stats.elections += 1;
            ctx.stats.early_elections += u64::from(running.member.early_term() == leadership.term);
            let member = &running.member;
            let term_of = |index| member.position_of(index).map(|position| position.term);
            let (id, last) = (running.id.0, member.progress().log.1);
            let result = ctx.oracle.leads(id, leadership.term, last, term_of);
            ctx.check(result);
        }
        running.leadership = leadership;
        running.standing.early_term.store(running.member.early_term(), Release);
        running.standing.follow(leadership);
        running.requests.follow(self, ctx, leadership);
        running.work.push_back(apply::Work::Leadership(leadership));
        self.wake_apply(running, ctx);
    }

    fn send(&mut self, running: &mut Running, ctx: &mut Context, message: raftpb::Message) {
        use raftpb::MessageType as Kind;
        let kind = message.r#type();
        let (id, term) = (running.id.0, message.term());
        ctx.check(running.voter_check.sent(&message));
        let vote = match kind {
            Kind::MsgVote => Some(id),
            Kind::MsgVoteResp if !message.reject() => Some(message.to()),
            _ => None,
        };
        // A member that is not yet admitted cannot win an election, so its vote for itself is not checked.
        if let Some(candidate) = vote.filter(|_| running.is_admitted) {
            let result = ctx.oracle.votes(id, term, candidate);
            ctx.check(result);
            if ctx.in_fault_phase() && ctx.random.percent(ctx.profile.cuts_after_votes) {
                let (delay, rest) = (ctx.random.between(1, 5 * MS), ctx.random.between(MS, 50 * MS));
                self.after(ctx, delay, Action::PowerCut(rest));
            }
        }
        if kind == Kind::MsgSnap {
            let is_stalled = self.stalled.contains(&Stage::Wal) || self.wal_stalled_until > ctx.now;
            ctx.stats.coverage.count_if(Situation::SnapshotFromStalledLeader, is_stalled);

            // The applier attaches the database to the message.
            running.work.push_back(apply::Work::SendSnapshot(Box::new(message)));
            return self.wake_apply(running, ctx);
        }
        if ctx.has(Bug::CommitByMinority) && kind == Kind::MsgApp && ctx.random.percent(3) {
            self.forge_answer(ctx, &message);
        }
        let Some(to) = ctx.slots.get(&message.to()).copied() else { return };
        // The simulated network duplicates messages, although the real transport never does. Raft tolerates that for
        // all messages except proposals: a duplicated proposal would be applied twice.
        let may_duplicate = kind != Kind::MsgProp;
        let bytes = Bytes::from(message.encode_to_vec());
        let is_heartbeat = matches!(kind, Kind::MsgHeartbeat | Kind::MsgHeartbeatResp);
        let packet = Packet { bytes, cluster: running.cluster, is_heartbeat, db: None };
        if !ctx.send(self.slot, to, packet, may_duplicate) && ctx.random.percent(20) {
            let peer = MemberId(message.to());
            self.after(ctx, 2 * MS, Action::Inputs(vec![Input::PeerUnreachable(peer)]));
        }
    }

    fn forge_answer(&self, ctx: &mut Context, message: &raftpb::Message) {
        let Some(last) = message.entries.last() else { return };
        let answer = raftpb::Message {
            r#type: Some(raftpb::MessageType::MsgAppResp.into()),
            from: message.to,
            to: message.from,
            term: message.term,
            index: last.index,
            ..Default::default()
        };
        self.after(ctx, MS, Action::Inputs(vec![Input::Message(Box::new(answer))]));
    }

    /// Returns the next time at which a lease may expire or be due for a checkpoint.
    pub(crate) fn next_lease_event(&self, ctx: &Context) -> Option<u64> {
        let running = self.running.as_ref()?;
        let left = running.shared.lessor.lock().next_event(self.clock(ctx))?;
        Some(ctx.now + left.as_micros() as u64 * 1_000_000 / self.clock_rate)
    }

    /// Opens a watch stream for a client.
    pub(crate) fn stream(&mut self, ctx: &mut Context) -> Option<Stream> {
        let running = self.running.as_mut().filter(|running| running.health.state != State::Quarantined)?;
        let stream = running.hub.stream(|| {});
        let mut running = self.running.take()?;
        self.wake_watch(&mut running, ctx);
        self.running = Some(running);
        Some(stream)
    }

    /// Wakes the watch hub after a client has used its stream.
    pub(crate) fn wake_watch_hub(&mut self, ctx: &mut Context) {
        if let Some(mut running) = self.running.take() {
            self.wake_watch(&mut running, ctx);
            self.running = Some(running);
        }
    }

    /// Injects the bugs that store a wrong consistent index.
    fn inject_index_bug(&self, ctx: &mut Context) -> Result<(), StopReason> {
        let path = Self::snap_dir().join("db");
        if self.applied_before == 0 || !self.disk.exists(&path)? {
            return Ok(());
        }
        let index = match ctx.bug {
            Some(Bug::ApplyTwiceAfterCrash) => {
                let stored = self.stored_index(&path)?;
                stored.saturating_sub(ctx.random.between(1, 3))
            }
            Some(Bug::IndexBeforeData) => self.applied_before.max(self.stored_index(&path)?),
            _ => return Ok(()),
        };
        let db = bolt::Db::open(Arc::new(self.disk.clone()), &path, bolt::Options::default())?;
        let mut tx = db.write()?;
        tx.create_bucket_if_missing(b"meta")?.put(b"consistent_index", &index.to_be_bytes())?;
        tx.commit()?;
        Ok(())
    }

    fn stored_index(&self, path: &Path) -> Result<u64, StopReason> {
        let backend = Backend::open(Arc::new(self.disk.clone()), path, backend::Options::default())?;
        Ok(backend.stored_consistent_position().index)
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
