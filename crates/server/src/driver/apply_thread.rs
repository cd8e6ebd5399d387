//! The apply thread owns the state machine and publishes results, watch events and read views. [`member::applying`]
//! decides which effects an entry has, and in which order.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use api::grpc::together;
use apply::{Applied, ApplyError, FatalApplyError, FollowUp, Reply, RequestKind};
use member::applying::{ApplyHooks, Applying, DueSnapshot};
use member::durable_commit::is_urgent_for_database;
use member::{Leadership, RaftStatus};
use mvcc::RevisionEvents;
use parking_lot::Mutex;
use peer::Transport;
use proto::etcdserverpb::{AlarmMember, AlarmType};
use types::{Entry, LogPosition, MemberId, RequestId, Snapshot, Version};

use super::lanes::{Answer, Answers};
use super::mailbox::{Receiver, Sender};
use super::store_threads::{BackendSignal, CompactionWork};
use super::task_event::TaskEvent;
use super::threads::Threads;
use super::watching::Watching;
use super::{Common, Input};
use crate::bootstrap;
use crate::log;
use crate::metrics::Metrics;
use crate::observe::changes;
use crate::observe::slow::AppliedEntry;
use crate::options::Options;
use backup_agent::Tap;

/// Work for the apply thread.
pub enum ApplyWork {
    /// Committed entries, in order.
    Entries(Vec<Entry>),
    /// Leadership changed, so lease expiry starts or stops on this member.
    Leadership(Leadership),
    /// A snapshot from the leader has been saved and recorded in the WAL. Its database replaces the local one.
    Install(Snapshot),
    /// Requests a consistent copy of the backend, with its Raft metadata.
    OpenSnapshot(SyncSender<Result<Image, backend::Error>>),
    /// Requests a Raft snapshot after the next entry.
    WantSnapshot,
    /// Finishes the queued work and stops the thread.
    Stop,
}

/// A snapshot of the database with its Raft metadata.
pub struct Image {
    /// The log position and the membership that the content corresponds to.
    pub snapshot: Snapshot,
    /// The contents of the database.
    pub content: backend::Snapshot,
}

/// The state of the apply thread.
pub struct ApplyThread {
    /// The state machine, shared with the Raft thread.
    pub machine: Arc<Mutex<Machine>>,
    /// The queue of incoming work.
    pub work: Receiver<ApplyWork>,
}

/// The state machine and its hooks. The thread that holds the lock applies entries: the apply thread, or the Raft
/// thread while the apply thread is idle.
pub struct Machine {
    /// Applies entries and decides their side effects.
    pub rules: Applying,
    /// Carries out the side effects.
    pub around: ServerHooks,
    /// The directory of received snapshots.
    pub snap_dir: PathBuf,
}

/// Connects the state machine to the other threads, the transport and the metrics.
pub struct ServerHooks {
    /// The ID of this member.
    pub member_id: MemberId,
    /// The version of this server.
    pub server_version: Version,
    /// Replicated state other than keys: membership, leases, alarms and auth.
    pub shared: Arc<apply::Shared>,
    /// Collects the answers to the requests of a batch.
    pub answers: Answers,
    /// Publishes watch events.
    pub(crate) watching: Watching,
    /// The events of the current batch. They are sent together with its answers.
    pub(crate) events: Vec<Arc<RevisionEvents>>,
    /// Tells the backend thread that there are changes to commit.
    pub backend: BackendSignal,
    /// The queue of the compaction thread.
    pub compactions: Sender<CompactionWork>,
    /// Publishes the revision of the last finished compaction, for which `compaction --physical` waits.
    compacted: tokio::sync::watch::Sender<i64>,
    /// The queue of the snapshot thread.
    pub snapshots: Sender<DueSnapshot>,
    /// The queue of the background tasks, for work that needs async code.
    pub duties: tokio::sync::mpsc::UnboundedSender<TaskEvent>,
    /// After a leader change, how long requests that were sent to the previous leader may still wait for their
    /// results. The time starts when the first entry of the new leader is applied.
    pub lost_leader_grace: Duration,
    /// The new leader whose first entry is in the current batch, if any.
    begun_term: Option<Leadership>,
    /// Whether the current batch has a change that a copy of the database should not miss, such as a deleted user.
    has_urgent_change: bool,
    /// Entries that take longer than this to apply are logged.
    pub slow_apply: Duration,
    /// The alarms as last seen, used to detect changes.
    pub alarms: Vec<AlarmMember>,
    /// The membership as last seen, which still has a member that the current entry removes.
    members: Arc<membership::Cluster>,
    /// The transport to the peers.
    pub transport: Transport,
    /// The peers that the transport knows, with their URLs.
    pub peers: BTreeMap<MemberId, Vec<String>>,
    /// The state shared by all threads of the member.
    pub common: Common,
    /// The timing of the current entry.
    pub timing: Timing,
    /// The request counts of the current batch.
    pub tally: Tally,
    /// Passes applied entries to the continuous backup.
    pub(crate) tap: Option<Tap>,
}

/// The destinations of the apply thread's output.
pub(crate) struct Outputs {
    pub watching: Watching,
    pub backend: BackendSignal,
    pub compactions: Sender<CompactionWork>,
    pub compacted: tokio::sync::watch::Sender<i64>,
    pub snapshots: Sender<DueSnapshot>,
    pub duties: tokio::sync::mpsc::UnboundedSender<TaskEvent>,
    pub tap: Option<Tap>,
}

/// The times at which applying an entry began and ended.
#[derive(Default)]
pub struct Timing {
    begun: Duration,
    ended: Duration,
    /// Whether the work that follows applying this entry, such as logging it, takes noticeable time. If so, the clock
    /// is read again after that work. Otherwise the end time of this entry serves as the start time of the next.
    is_long: bool,
}

impl ApplyThread {
    pub(crate) fn start(self, threads: &mut Threads) -> io::Result<()> {
        let to_apply = self.machine.lock().around.common.to_apply.clone();
        threads.start_low_latency("apply", || self.run(), move || _ = to_apply.send(ApplyWork::Stop))
    }

    /// Runs until it is asked to stop or an entry cannot be applied.
    pub fn run(mut self) {
        while let Some(work) = self.work.recv() {
            let mut machine = self.machine.lock();
            match work {
                ApplyWork::Entries(entries) => {
                    if let Err(error) = machine.apply(&entries) {
                        return machine.around.common.fatal.fail(&error);
                    }
                }
                ApplyWork::Leadership(leadership) => {
                    let Machine { rules, around, .. } = &mut *machine;
                    rules.lead(leadership, around);
                }
                ApplyWork::Install(snapshot) => {
                    machine.around.common.metrics.snapshot_apply_in_progress.set(1);
                    let installed = machine.install(&snapshot);
                    machine.around.common.metrics.snapshot_apply_in_progress.set(0);
                    if let Err(error) = installed {
                        return machine.around.common.fatal.fail(&error);
                    }
                }
                ApplyWork::OpenSnapshot(answer) => {
                    // The requester may have stopped waiting.
                    let _ = answer.send(machine.open_snapshot());
                }
                ApplyWork::WantSnapshot => machine.rules.want_snapshot(),
                ApplyWork::Stop => return,
            }
        }
    }
}

impl Machine {
    /// Applies committed entries, in order.
    ///
    /// # Errors
    /// An entry cannot be applied by this build: the member must stop.
    pub fn apply(&mut self, entries: &[Entry]) -> Result<(), FatalApplyError> {
        self.rules.apply(entries, &mut self.around)
    }

    /// Replaces the local state with a snapshot from the leader.
    fn install(&mut self, snapshot: &Snapshot) -> Result<(), InstallError> {
        let index = snapshot.position.index;
        log::info!("applying snapshot", "incoming-leader-snapshot-index" => index);
        let received = self.snap_dir.join(wal::snap::db_file_name(index));
        crate::eager_purge::during(|| self.rules.install(&received, snapshot, &mut self.around))?;
        self.around.common.progress.obsolete_databases.extend_to(index);
        log::info!("applied snapshot", "incoming-leader-snapshot-index" => index);
        Ok(())
    }

    /// Opens a snapshot that contains every entry applied so far.
    fn open_snapshot(&self) -> Result<Image, backend::Error> {
        let content = self.around.backend.snapshot()?;
        debug_assert!(
            content.position().index >= self.around.common.progress.applied.load(Acquire),
            "the copy is older than the membership that describes it"
        );
        Ok(Image { snapshot: self.rules.describe(content.position()), content })
    }
}

impl ApplyHooks for ServerHooks {
    /// Returns the current time. This is called at the start of a batch, so the time is also recorded as the start of
    /// the batch's first entry.
    fn now(&mut self) -> Duration {
        self.timing.begun = self.common.clock.now();
        self.timing.begun
    }

    fn entry_time(&mut self) -> Duration {
        self.timing.begun
    }

    fn standing(&self) -> &RaftStatus {
        &self.common.progress
    }

    fn applied(&mut self, entry: &Entry, applied: &Applied) {
        self.tally.add(applied, &self.common.metrics);
        self.timing.ended = self.common.clock.now();
        // Note whether this entry has side effects that take noticeable time. If it has none, its end time is reused
        // as the start time of the next entry, which saves a clock read.
        self.timing.is_long = applied.follow_up.is_some() || applied.note.is_some();
        if applied.kind.is_some() {
            let took = self.timing.ended.saturating_sub(self.timing.begun);
            let outcome = AppliedEntry { data: &entry.data, result: &applied.result, took };
            if outcome.is_notable(self.slow_apply) {
                changes::log_rejected_auth_change(applied);
                outcome.report(self.slow_apply, &self.common.metrics);
                self.timing.is_long = true;
            }
        }
        self.has_urgent_change |= applied.kind.is_some_and(is_urgent_for_database);
        if applied.kind == Some(RequestKind::Alarm) {
            self.log_alarms();
            self.timing.is_long = true;
        }
        if let Some(note) = &applied.note {
            changes::log_auth_change(note);
        }
        if let Some(FollowUp::ConfChange { .. }) = applied.follow_up {
            changes::log_conf_change(applied, self.member_id, &self.members, &self.shared.cluster());
        }
    }

    fn followed(&mut self) {
        self.timing.begun = if self.timing.is_long { self.common.clock.now() } else { self.timing.ended };
    }

    fn follow_up(&mut self, follow_up: FollowUp) {
        match follow_up {
            FollowUp::Compact(job) => drop(self.compactions.send(CompactionWork { job })),
            FollowUp::ClusterVersionSet { previous, current } => {
                self.check_version();
                if let Some(previous) = previous.filter(|previous| current < *previous) {
                    log::info!("Cluster version downgrade detected, forcing snapshot",
                        "prev-cluster-version" => previous.to_string(),
                        "new-cluster-version" => current.to_string());
                }
                let _ = self.duties.send(TaskEvent::ClusterVersionSet { previous, current });
            }
            FollowUp::AttributesPublished { member } => {
                let _ = self.duties.send(TaskEvent::AttributesPublished { member });
            }
            FollowUp::ConfChange { change } => {
                self.check_version();
                self.follow_members();
                let _ = self.common.to_raft.send(Input::ConfChangeApplied(change));
            }
            // Warn about a skipped v2 write. The last arm is empty because `member::applying` itself handles
            // `RaiseNoSpace` and `FirstCommitInTerm`.
            FollowUp::V2WriteSkipped { path } => log::warn!(
                "skipped a write through the v2 API of an etcd member; retcd does not store it, and etcd members lose it \
                 when they receive a snapshot from a retcd leader",
                "path" => path),
            FollowUp::RaiseNoSpace | FollowUp::FirstCommitInTerm { .. } => {}
        }
    }

    fn raise_no_space(&mut self, request: Option<RequestId>, result: Result<Reply, ApplyError>) {
        let applied = (self.timing.begun, self.timing.ended);
        let answer = request.map(|id| Answer { id, result, applied });
        let _ = self.duties.send(TaskEvent::RaiseNoSpace { answer });
    }

    fn term_began(&mut self, leadership: Leadership) {
        self.begun_term = Some(leadership);
        if leadership.is_leader {
            let _ = self.duties.send(TaskEvent::BecameLeader);
        }
    }

    fn answer(&mut self, id: RequestId, result: Result<Reply, ApplyError>) {
        self.answers.push(Answer { id, result, applied: (self.timing.begun, self.timing.ended) });
    }

    fn reached(&mut self, position: LogPosition) {
        // Tell the Raft thread the applied index. On a leader, nothing is waiting for this information, so queue it
        // without waking the thread. A send error is ignored, because it means that the Raft thread has already
        // stopped.
        let applied = Input::Applied(position.index);
        let _ = match self.common.progress.is_leader() {
            true => self.common.to_raft.send_without_waking(applied),
            false => self.common.to_raft.send_or_handle(applied),
        };
        // Wake the readers last. A client may read and then propose a membership change, which Raft ignores unless it
        // knows that the previous change is applied.
        self.common.reads.applied(position.index);
    }

    fn publish(&mut self, events: Vec<Arc<RevisionEvents>>) {
        debug_assert!(self.events.is_empty(), "the events of the previous batch were not delivered");
        self.events = events;
    }

    fn deliver(&mut self, entries: &[Entry], begun: Duration) {
        together(|| {
            if !self.events.is_empty() {
                self.watching.publish(std::mem::take(&mut self.events));
            }
            self.answers.flush();
        });
        // Do this after the flush, so that a request that the previous leader committed gets its real result.
        if let Some(successor) = self.begun_term.take() {
            self.common.progress.term_began(successor, self.lost_leader_grace);
        }
        self.backend.add_bytes(entries.iter().map(|entry| entry.data.len()).sum());
        if let Some(tap) = &self.tap {
            tap.hand_over(entries);
        }
        if std::mem::take(&mut self.has_urgent_change) {
            self.backend.commit_soon();
        }
        self.backend.pending();
        self.backend.limit_overshoot(self.shared.quota());
        let took = self.common.clock.now().saturating_sub(begun);
        self.common.metrics.applied(entries.len(), took);
        let mean = took / u32::try_from(entries.len().max(1)).unwrap_or(u32::MAX);
        self.tally.observe(mean, &self.common.metrics);
    }

    fn save(&mut self, due: DueSnapshot) {
        log::info!("triggering snapshot", "local-member-applied-index" => due.position().index);
        let _ = self.snapshots.send(due);
    }

    fn replaced(&mut self, lost_leases: usize) {
        if lost_leases > 0 {
            log::warn!("found keys attached to leases that do not exist; keeping them without a lease", "count" => lost_leases);
        }
        self.follow_members();
        self.alarms = self.shared.alarms().list(AlarmType::None as i32);
        if let Some(version) = self.shared.cluster().version() {
            self.check_version();
            self.common.metrics.agree_on_cluster_version(version);
        }
        // The snapshot may include compactions that never ran here. Loading the store has already read this value.
        if let Ok(Some(revision)) = backend::schema::finished_compact_revision(&self.backend.view()) {
            self.compacted.send_modify(|last| *last = revision.max(*last));
        }
        let _ = self.duties.send(TaskEvent::StateReplaced);
        self.watching.resync();
    }
}

impl ServerHooks {
    /// Creates the hooks at startup, and registers all other members with the transport.
    pub(crate) fn new(
        common: &Common,
        options: &Options,
        member_id: MemberId,
        shared: Arc<apply::Shared>,
        outputs: Outputs,
        transport: &Transport,
    ) -> Self {
        let Outputs { watching, backend, compactions, compacted, snapshots, duties, tap } = outputs;
        let mut around = Self {
            member_id,
            server_version: options.bootstrap.compat.server_version(),
            alarms: shared.alarms().list(AlarmType::None as i32),
            members: shared.cluster(),
            shared,
            answers: Answers::new(common.lanes.clone()),
            watching,
            events: Vec::new(),
            backend,
            compactions,
            compacted,
            snapshots,
            duties,
            lost_leader_grace: options.bootstrap.election_timeout(),
            begun_term: None,
            has_urgent_change: false,
            slow_apply: options.slow_apply,
            transport: transport.clone(),
            peers: BTreeMap::new(),
            common: common.clone(),
            timing: Timing::default(),
            tally: Tally::default(),
            tap,
        };
        around.follow_members();
        around
    }

    fn log_alarms(&mut self) {
        let now = self.shared.alarms().list(AlarmType::None as i32);
        let before = std::mem::replace(&mut self.alarms, now);
        let log_changes = |text: &str, alarms: &[AlarmMember], known: &[AlarmMember]| {
            for alarm in alarms.iter().filter(|alarm| !known.contains(alarm)) {
                let kind = AlarmType::try_from(alarm.alarm).map_or("", |kind| kind.as_str_name());
                log::warn(text, &[("alarm", kind.into()), ("from", MemberId(alarm.member_id).into())]);
            }
        };
        log_changes("alarm raised", &self.alarms, &before);
        log_changes("alarm disarmed", &before, &self.alarms);
    }

    /// Stops the member if its server version is lower than the cluster version, because it might not understand every
    /// Raft entry.
    fn check_version(&self) {
        let server = self.server_version;
        if let Some(cluster) = self.shared.cluster().version_too_new_for(self.member_id, server) {
            self.common.fatal.stop(bootstrap::Error::ServerTooOld { server, cluster }.to_string());
        }
    }

    /// Updates the transport's peers to match the membership. At startup this must run before the Raft thread sends
    /// anything, because the transport drops messages to unknown members.
    pub fn follow_members(&mut self) {
        let cluster = self.shared.cluster();
        self.members = cluster.clone();
        let own = cluster.member(self.member_id);
        self.common.progress.is_learner.store(own.is_some_and(|member| member.is_learner), Release);
        let gone: Vec<MemberId> =
            self.peers.keys().copied().filter(|id| cluster.member(*id).is_none()).collect();
        for id in gone {
            self.peers.remove(&id);
            self.transport.remove_peer(id);
        }
        for member in cluster.members().filter(|member| member.id != self.member_id) {
            let known = self.peers.get(&member.id);
            if known == Some(&member.peer_urls) {
                continue;
            }
            let result = match known {
                Some(_) => self.transport.update_peer(member.id, &member.peer_urls),
                None => self.transport.add_peer(member.id, &member.peer_urls),
            };
            match result {
                Ok(()) => drop(self.peers.insert(member.id, member.peer_urls.clone())),
                Err(error) => log::warn!(
                    "a member has invalid peer URLs; correct them with etcdctl member update",
                    "remote-peer-id" => member.id, "error" => error.to_string()
                ),
            }
        }
        if cluster.is_removed(self.member_id) {
            let _ = self.duties.send(TaskEvent::Removed);
        }
    }
}

/// The reason why a received snapshot could not be installed.
#[derive(Debug, thiserror::Error)]
enum InstallError {
    #[error("received snapshot: {0}")]
    Restore(#[from] apply::restore::RestoreError),
}

/// Counts the requests of a batch by kind and outcome. Consecutive requests with the same kind and outcome share one
/// counter. So a batch of puts updates the metrics with two additions, regardless of its length.
#[derive(Default)]
pub struct Tally {
    runs: Vec<(RequestKind, bool, u64)>,
}

impl Tally {
    fn add(&mut self, applied: &Applied, metrics: &Metrics) {
        let Some(kind) = applied.kind else { return };
        match &applied.result {
            Ok(Reply::LeaseGrant(granted)) => metrics.lease_granted(granted.ttl),
            Ok(Reply::LeaseRevoke(_)) => metrics.lease_revoked.inc(),
            _ => {}
        }
        let success = applied.result.is_ok();
        match self.runs.last_mut() {
            Some((last, outcome, times)) if *last == kind && *outcome == success => *times += 1,
            _ => self.runs.push((kind, success, 1)),
        }
    }

    fn observe(&mut self, mean: Duration, metrics: &Metrics) {
        for (kind, success, times) in self.runs.drain(..) {
            metrics.applied_operations(kind, success, mean, times);
        }
    }
}
