//! Applies committed entries and snapshots, and defines the order of their side effects.
//!
//! The steps below are named after the methods of [`ApplyHooks`]:
//!
//! ```text
//!  each entry   apply ─▶ applied ─▶ follow_up ─▶ answer (queued) ─▶ followed
//!  each batch   store applied index ─▶ reached ─▶ commit (membership change) ─▶ publish ─▶ deliver ─▶ save (if due)
//!  snapshot     replace state ─▶ replaced ─▶ follow_up (resume compaction) ─▶ store applied index ─▶ reached
//! ```
//!
//! Invariants:
//! - An entry is fully applied before a client can observe it through a response, a watch event or a read.
//! - The Raft state machine is told about a batch before its responses are sent. A client that receives the response to
//!   a membership change may request the next change at once, and Raft would reject that while it considers the first
//!   one pending.
//! - A membership change is on disk before its response is sent. Raft is told first, so that a leader with a slow
//!   commit accepts the next change, which may come through another member.
//! - Leases expire only on the leader, and only after the first entry of its term is applied. At that point, every
//!   acknowledged write has been applied on this member.
//! - A snapshot is saved only after the database on disk contains all entries that the snapshot covers.
//!
//! The apply thread owns this state machine. All other side effects go through [`ApplyHooks`].

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use apply::restore::RestoreError;
use apply::{Applied, Applier, ApplyError, FatalApplyError, FollowUp, Reply, Shared};
use backend::Backend;
use mvcc::RevisionEvents;
use types::{Entry, EntryKind, LogPosition, RequestId, Snapshot};

#[doc(hidden)]
pub use crate::released_names::Surroundings;
use crate::{Bug, Leadership, RaftStatus};

/// The maximum number of entries applied before their responses are delivered. This bounds how long the first response
/// waits for the last entry.
const ENTRIES_PER_BATCH: usize = 256;
/// The number of entries whose data is prefetched into the CPU cache together.
const ENTRIES_PER_GROUP: usize = 32;

/// The minimum average interval between two Raft snapshots that are saved to disk.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(2);
/// A disk snapshot is also due after this many bytes of entries, regardless of their number. This bounds memory use at
/// startup, which reads all entries since the last snapshot.
const SNAPSHOT_BYTES: usize = 256 << 20;
/// How far saving Raft snapshots may run ahead of the average rate of one per `SNAPSHOT_INTERVAL`. This allows about
/// 16 snapshots in quick succession.
const SNAPSHOT_BURST: Duration = SNAPSHOT_INTERVAL.saturating_mul(16);

/// The side effects of applying entries, implemented by the server and by the simulator. The module documentation gives
/// the order of the calls.
pub trait ApplyHooks {
    fn now(&mut self) -> Duration;

    /// Returns the Raft status that is shared with other threads.
    fn standing(&self) -> &RaftStatus;

    /// Called after each entry is applied, with its result and events. This hook is for code that follows the Raft log
    /// entry by entry. No client has seen the result yet.
    fn applied(&mut self, entry: &Entry, applied: &Applied);

    /// Performs an action that an applied entry requires outside the state machine, such as updating the peer list.
    /// Two kinds of action have their own hooks instead: [`ApplyHooks::term_began`] for the start of a term, and
    /// [`ApplyHooks::raise_no_space`] for an exceeded quota.
    fn follow_up(&mut self, follow_up: FollowUp);

    /// Called when the quota is exceeded. Raises the NOSPACE alarm and, once the alarm is committed, responds to
    /// `request` if there is one.
    fn raise_no_space(&mut self, request: Option<RequestId>, result: Result<Reply, ApplyError>);

    /// Called when the first entry of the current leader's term is applied. If this member is that leader, it is
    /// responsible for expiring leases from now on.
    fn term_began(&mut self, leadership: Leadership);

    /// Queues a response until the next call of [`ApplyHooks::deliver`].
    fn answer(&mut self, request: RequestId, result: Result<Reply, ApplyError>);

    /// Called after all other hooks for an entry.
    fn followed(&mut self) {}

    /// Called when all entries up to `position` are visible to readers. Notifies waiting reads and the Raft state
    /// machine.
    fn reached(&mut self, position: LogPosition);

    fn publish(&mut self, events: Vec<Arc<RevisionEvents>>);

    /// Sends the queued responses. `begun` is the time at which applying `entries` started.
    fn deliver(&mut self, entries: &[Entry], begun: Duration);

    /// Saves a Raft snapshot to disk. The implementation must first call [`DueSnapshot::settle`], which commits the
    /// database up to the snapshot's index.
    fn save(&mut self, due: DueSnapshot);

    /// Called after the leader's snapshot has replaced the local state. `lost_leases` is the number of keys attached to
    /// leases that do not exist.
    fn replaced(&mut self, lost_leases: usize);
}

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The time added to the TTL of every lease when this member becomes the leader. It is added twice after a fast
    /// failover.
    pub lease_extension: Duration,
    /// The number of applied entries between two disk snapshots.
    pub snapshot_count: u64,
    /// The number of records examined per compaction batch.
    pub compaction_batch: usize,
}

/// The state machine that applies entries and snapshots. See the module documentation.
pub struct Applying {
    options: Options,
    applier: Applier,
    shared: Arc<Shared>,
    leadership: Leadership,
    /// The index of the last Raft snapshot that was saved to disk.
    last_snapshot: u64,
    /// The payload bytes applied since the last Raft snapshot that was saved to disk.
    unsaved_bytes: usize,
    /// Forces a disk snapshot after the current batch, regardless of the number of entries.
    snapshot_wanted: bool,
    /// The time at which the next snapshot would be allowed at the average rate of one per `SNAPSHOT_INTERVAL`. A
    /// snapshot may be taken up to `SNAPSHOT_BURST` earlier than this.
    next_snapshot: Duration,
    planted: Option<Bug>,
}

impl Applying {
    /// Continues from the applied index of `applier`. `last_snapshot` is the index of the newest disk snapshot.
    pub fn new(options: Options, applier: Applier, shared: Arc<Shared>, last_snapshot: u64) -> Self {
        // The member may have crashed after it lowered the cluster version, and before it saved the snapshot for that.
        let snapshot_wanted = shared.cluster().downgrade().enabled;

        Self {
            options,
            applier,
            shared,
            leadership: Leadership::default(),
            last_snapshot,
            unsaved_bytes: 0,
            snapshot_wanted,
            next_snapshot: Duration::ZERO,
            planted: None,
        }
    }

    pub fn plant(&mut self, bug: Bug) {
        self.planted = Some(bug);
    }

    /// Applies committed entries in order.
    ///
    /// # Errors
    /// Fails if this build cannot apply an entry, or a commit fails. The member must then stop.
    pub fn apply(&mut self, entries: &[Entry], hooks: &mut impl ApplyHooks) -> Result<(), FatalApplyError> {
        // A membership change is a batch of its own. Its commit then delays no earlier response, and includes no later
        // entry, for which it might have to wait for the WAL.
        entries
            .chunk_by(|entry, next| entry.kind == EntryKind::Normal && next.kind == EntryKind::Normal)
            .flat_map(|run| run.chunks(ENTRIES_PER_BATCH))
            .try_for_each(|batch| self.apply_batch(batch, hooks))
    }

    fn apply_batch(&mut self, batch: &[Entry], hooks: &mut impl ApplyHooks) -> Result<(), FatalApplyError> {
        let Some(last) = batch.last() else { return Ok(()) };
        let begun = hooks.now();
        let mut events: Vec<Arc<RevisionEvents>> = Vec::new();
        let mut must_commit = false;
        if self.planted == Some(Bug::ApplyTwiceAfterSnapshot) && batch[0].index == self.last_snapshot + 1 {
            self.applier.apply(&batch[0], begun)?;
        }
        for group in batch.chunks(ENTRIES_PER_GROUP) {
            self.applier.prefetch(group);
            for entry in group {
                let applied = self.applier.apply(entry, begun)?;
                must_commit |= self.must_commit(entry, &applied);
                self.unsaved_bytes += entry.data.len();
                hooks.applied(entry, &applied);
                self.follow(applied, hooks, &mut events);
                hooks.followed();
            }
        }
        let position = LogPosition { index: last.index, term: last.term };
        Self::reach(position, hooks);
        if must_commit {
            self.applier.commit()?;
        }
        if !events.is_empty() {
            hooks.publish(events);
        }
        hooks.deliver(batch, begun);
        self.snapshot_if_due(position, hooks);
        Ok(())
    }

    /// Returns whether the database must be committed before the response to `entry`, which is so for a membership
    /// change. The WAL has the entry, but may not yet record that it is committed. After a crash, the member would then
    /// need a quorum of the old membership, which may no longer exist.
    ///
    /// A change without a request is replayed or was written at startup, so it is already stored as committed. A removed
    /// member must respond before its peers make it exit.
    fn must_commit(&self, entry: &Entry, applied: &Applied) -> bool {
        entry.kind == EntryKind::ConfChange
            && applied.request.is_some()
            && applied.result.is_ok()
            && !self.applier.is_removed()
    }

    fn follow(
        &mut self,
        applied: Applied,
        hooks: &mut impl ApplyHooks,
        events: &mut Vec<Arc<RevisionEvents>>,
    ) {
        events.extend(applied.events);
        match applied.follow_up {
            None => {}
            Some(FollowUp::RaiseNoSpace) => return hooks.raise_no_space(applied.request, applied.result),
            Some(FollowUp::FirstCommitInTerm { term }) => self.begin_term(term, hooks),
            Some(FollowUp::Compact(job)) => {
                hooks.follow_up(FollowUp::Compact(job.with_batch(self.options.compaction_batch)));
            }
            Some(FollowUp::ConfChange { .. })
                if self.planted == Some(Bug::ForgetConfChange) && !self.leadership.is_leader => {}
            Some(follow_up) => {
                if let FollowUp::ClusterVersionSet { previous: Some(previous), current } = &follow_up {
                    // Force a Raft snapshot when the cluster version is lowered. The older etcd release that runs
                    // after the downgrade then starts from this snapshot, and does not replay entries from the time
                    // of the newer version.
                    self.snapshot_wanted |= current < previous;
                }
                hooks.follow_up(follow_up);
            }
        }
        if let Some(request) = applied.request {
            hooks.answer(request, applied.result);
        }
    }

    /// Handles the first entry of a term. If this member is the leader of that term, it has now applied every
    /// acknowledged write, so it starts the lease timers.
    fn begin_term(&mut self, term: u64, hooks: &mut impl ApplyHooks) {
        if self.leadership.term != term || self.leadership.leader.0 == 0 {
            return;
        }
        if self.leadership.is_leader {
            // Fast failover skips one election timeout. Give that time back to the leases, so that their holders have
            // as long to reconnect as after a regular election.
            let is_early = hooks.standing().early_term.load(Acquire) == term;
            let extension = self.options.lease_extension * if is_early { 2 } else { 1 };
            let mut lessor = self.shared.lessor.lock();
            lessor.promote(hooks.now(), extension);
            hooks.standing().primary_term.store(term, Release);
            drop(lessor);
            hooks.standing().leads_and_caught_up.store(true, Release);
        }
        hooks.term_began(self.leadership);
    }

    /// Handles a change of leader, role or term reported by Raft.
    pub fn lead(&mut self, leadership: Leadership, hooks: &mut impl ApplyHooks) {
        let is_deposed = self.leadership.is_leader && !leadership.is_leader;
        if is_deposed && self.planted != Some(Bug::DeposedLeaderEndsLeases) {
            self.shared.lessor.lock().demote();
            // Clear the flag again. The Raft thread cleared it when leadership was lost, but `begin_term` runs on
            // this thread and may have set it after that.
            hooks.standing().leads_and_caught_up.store(false, Release);
        }
        if leadership.is_leader && self.planted == Some(Bug::ReadBeforeCaughtUp) {
            hooks.standing().leads_and_caught_up.store(true, Release);
        }
        self.leadership = leadership;
    }

    /// Replaces the local state with the leader's `snapshot` and its database file `db`.
    ///
    /// # Errors
    /// Fails if the database is unusable. The member must then stop.
    pub fn install(
        &mut self,
        db: &Path,
        snapshot: &Snapshot,
        hooks: &mut impl ApplyHooks,
    ) -> Result<(), RestoreError> {
        let installed = self.applier.install(db, snapshot)?;
        hooks.replaced(installed.lost_leases);
        if let Some(job) = installed.resume_compaction {
            hooks.follow_up(FollowUp::Compact(job.with_batch(self.options.compaction_batch)));
        }
        self.last_snapshot = snapshot.position.index;
        self.unsaved_bytes = 0;
        Self::reach(snapshot.position, hooks);
        Ok(())
    }

    fn reach(position: LogPosition, hooks: &mut impl ApplyHooks) {
        let status = hooks.standing();
        status.applied_term.store(position.term, Release);
        status.applied.store(position.index, Release);
        hooks.reached(position);
    }

    /// Saves a Raft snapshot after the next batch of entries, whether or not one is due.
    pub fn want_snapshot(&mut self) {
        self.snapshot_wanted = true;
    }

    /// Builds the Raft snapshot of the current state. `position` must be that of the last applied entry.
    pub fn describe(&self, position: LogPosition) -> Snapshot {
        let cluster = self.shared.cluster();
        let conf_state = apply::members::conf_state(&cluster);
        Snapshot { position, conf_state, data: cluster.to_v2_store().into() }
    }

    fn snapshot_if_due(&mut self, position: LogPosition, hooks: &mut impl ApplyHooks) {
        let is_wanted = std::mem::take(&mut self.snapshot_wanted);
        let is_due = position.index.saturating_sub(self.last_snapshot) > self.options.snapshot_count
            || self.unsaved_bytes > SNAPSHOT_BYTES;
        if !is_wanted && !is_due {
            return;
        }
        // Rate-limit snapshots. retcd applies far more entries per second than etcd, so the entry count alone would
        // trigger many snapshots per second. Each snapshot costs several fsyncs, and its only benefit is a shorter WAL
        // replay at startup.
        let now = hooks.now();
        if !is_wanted && now + SNAPSHOT_BURST <= self.next_snapshot {
            return;
        }
        self.next_snapshot = self.next_snapshot.max(now) + SNAPSHOT_INTERVAL;
        self.last_snapshot = position.index;
        self.unsaved_bytes = 0;
        hooks.save(DueSnapshot { snapshot: self.describe(position), planted: self.planted });
    }
}

/// A Raft snapshot that is due but cannot be saved yet. The database on disk must first contain all entries up to the
/// snapshot's index. After a restart, the WAL may be replayed only from the snapshot onward, so earlier entries that
/// were missing from the database would be lost.
#[derive(Debug)]
pub struct DueSnapshot {
    snapshot: Snapshot,
    planted: Option<Bug>,
}

impl DueSnapshot {
    /// Returns the index and term of the snapshot.
    pub fn position(&self) -> LogPosition {
        self.snapshot.position
    }

    /// Commits the backend so that the database on disk covers the snapshot. Returns the snapshot, which is now safe to
    /// save.
    ///
    /// # Errors
    /// Fails if the commit fails. The member must then stop.
    pub fn settle(self, backend: &Backend) -> Result<Snapshot, backend::Error> {
        if self.planted != Some(Bug::SnapshotTooEarly) {
            backend.commit()?;
        }
        Ok(self.snapshot)
    }
}

#[cfg(test)]
mod tests {
    use apply::{Alarms, Quota};
    use bytes::Bytes;
    use env::sim::{SimDisk, Survival};
    use lease::Lessor;
    use membership::{Cluster, ConfChange};
    use mvcc::Store;
    use prost::Message;
    use proto::etcdserverpb as pb;
    use types::{ClusterId, CompatVersion, MemberId};

    use super::*;

    const ID: MemberId = MemberId(1);

    /// Records the hook calls in order.
    #[derive(Default)]
    struct Recorder {
        lines: Vec<String>,
        status: RaftStatus,
    }

    impl ApplyHooks for Recorder {
        fn now(&mut self) -> Duration {
            Duration::ZERO
        }

        fn standing(&self) -> &RaftStatus {
            &self.status
        }

        fn applied(&mut self, entry: &Entry, applied: &Applied) {
            let changes = applied.events.as_ref().map_or(0, |revision| revision.events.len());
            self.lines.push(format!("applied {}, {changes} changes", entry.index));
        }

        fn follow_up(&mut self, follow_up: FollowUp) {
            self.lines.push(format!("{follow_up:?}"));
        }

        fn raise_no_space(&mut self, _: Option<RequestId>, _: Result<Reply, ApplyError>) {
            self.lines.push("no space".to_owned());
        }

        fn term_began(&mut self, leadership: Leadership) {
            self.lines.push(format!("term {} began", leadership.term));
        }

        fn answer(&mut self, request: RequestId, _: Result<Reply, ApplyError>) {
            self.lines.push(format!("answer {}", request.0));
        }

        fn reached(&mut self, position: LogPosition) {
            self.lines.push(format!("reached {}", position.index));
        }

        fn publish(&mut self, events: Vec<Arc<RevisionEvents>>) {
            self.lines.push(format!("publish {}", events.len()));
        }

        fn deliver(&mut self, entries: &[Entry], _: Duration) {
            self.lines.push(format!("deliver {}", entries.len()));
        }

        fn save(&mut self, due: DueSnapshot) {
            self.lines.push(format!("save {}", due.position().index));
        }

        fn replaced(&mut self, _: usize) {
            self.lines.push("replaced".to_owned());
        }
    }

    fn open(disk: SimDisk) -> Backend {
        Backend::open(Arc::new(disk), Path::new("db"), backend::Options::default()).unwrap()
    }

    fn new(snapshot_count: u64) -> Applying {
        with_backend(open(SimDisk::new()), snapshot_count)
    }

    fn with_backend(backend: Backend, snapshot_count: u64) -> Applying {
        let store = Arc::new(Store::open(backend.clone()).unwrap().0);
        let lessor = Lessor::new(lease::Options::default());
        let shared = Arc::new(Shared::new(Cluster::new(ClusterId(7), 1), Alarms::default(), lessor));
        let (compat, quota) = (CompatVersion::V3_7, Quota::Off);
        let options = apply::Options { member: ID, compat, quota, bcrypt_cost: 4 };
        let applier = Applier::new(options, backend, store, shared.clone());
        let options = Options { lease_extension: Duration::ZERO, snapshot_count, compaction_batch: 10 };
        Applying::new(options, applier, shared, 0)
    }

    /// Returns an entry of term 2 that holds a put with the given request ID, or an empty entry for `None`.
    fn entry(index: u64, request: Option<u64>) -> Entry {
        let put = |id| {
            let header = Some(pb::RequestHeader { id, ..Default::default() });
            let put = Some(pb::PutRequest { key: "key".into(), ..Default::default() });
            pb::InternalRaftRequest { header, put, ..Default::default() }.encode_to_vec().into()
        };
        Entry { index, term: 2, kind: EntryKind::Normal, data: request.map_or_else(Bytes::new, put) }
    }

    #[test]
    fn a_batch_is_reported_to_raft_then_watchers_then_clients() {
        let (mut applying, mut recorder) = (new(2), Recorder::default());
        applying.lead(Leadership { term: 2, leader: ID, is_leader: true }, &mut recorder);
        assert!(
            !recorder.status.leads_and_caught_up.load(Acquire),
            "the first entry of the term is not applied yet"
        );
        let entries = [entry(1, None), entry(2, Some(7)), entry(3, Some(8))];
        applying.apply(&entries, &mut recorder).unwrap();
        let each = ["applied 1, 0 changes", "term 2 began", "applied 2, 1 changes", "answer 7"];
        let all = ["applied 3, 1 changes", "answer 8", "reached 3", "publish 2", "deliver 3", "save 3"];
        assert_eq!(recorder.lines, [&each[..], &all[..]].concat());
        assert!(
            recorder.status.leads_and_caught_up.load(Acquire) && applying.shared.lessor.lock().is_primary()
        );
        applying.lead(Leadership { term: 3, leader: MemberId(2), is_leader: false }, &mut recorder);
        assert!(
            !recorder.status.leads_and_caught_up.load(Acquire) && !applying.shared.lessor.lock().is_primary()
        );
    }

    #[test]
    fn a_fast_failover_gives_the_skipped_election_timeout_to_the_leases() {
        for (early_term, remaining_seconds) in [(0, 13), (1, 13), (2, 16)] {
            let (mut applying, mut recorder) = (new(100), Recorder::default());
            applying.options.lease_extension = Duration::from_secs(3);
            applying.shared.lessor.lock().grant(types::LeaseId(7), 10, Duration::ZERO).unwrap();
            recorder.status.early_term.store(early_term, Release);
            applying.lead(Leadership { term: 2, leader: ID, is_leader: true }, &mut recorder);
            applying.apply(&[entry(1, None)], &mut recorder).unwrap();
            let times =
                applying.shared.lessor.lock().time_to_live(types::LeaseId(7), Duration::ZERO).unwrap();
            assert_eq!(times.remaining_seconds, Some(remaining_seconds), "early term {early_term}");
        }
    }

    /// Startup reads all entries since the last snapshot into memory, so their total size must be bounded.
    #[test]
    fn a_snapshot_is_due_for_bytes_as_well() {
        let (mut applying, mut recorder) = (new(10_000), Recorder::default());
        let saves =
            |recorder: &Recorder| recorder.lines.iter().filter(|line| line.starts_with("save")).count();
        applying.apply(&[entry(1, Some(7))], &mut recorder).unwrap();
        assert_eq!(saves(&recorder), 0);
        applying.unsaved_bytes = SNAPSHOT_BYTES;
        applying.apply(&[entry(2, Some(8))], &mut recorder).unwrap();
        applying.apply(&[entry(3, Some(9))], &mut recorder).unwrap();
        assert_eq!(saves(&recorder), 1);
    }

    fn member(id: u64, is_learner: bool) -> membership::Member {
        let voter = membership::Member::new(MemberId(id), vec![format!("http://host:{id}")]);
        membership::Member { is_learner, ..voter }
    }

    fn conf_change(index: u64, request: u64, change: &ConfChange) -> Entry {
        let data = change.encode(request).encode_to_vec().into();
        Entry { index, term: 2, kind: EntryKind::ConfChange, data }
    }

    /// Returns the first entries of a cluster with voters 1 and 2 and learner 3.
    fn initial_members() -> [Entry; 3] {
        [1, 2, 3].map(|id| conf_change(id, 0, &ConfChange::Add(member(id, id == 3))))
    }

    #[test]
    fn a_membership_change_survives_a_power_failure() {
        for (change, voters) in [
            (ConfChange::Remove(MemberId(2)), vec![1]),
            (ConfChange::Promote(MemberId(3)), vec![1, 2, 3]),
            (ConfChange::Add(member(4, false)), vec![1, 2, 4]),
        ] {
            let disk = SimDisk::new();
            let mut applying = with_backend(open(disk.clone()), 100);
            let mut recorder = Recorder::default();
            applying.apply(&initial_members(), &mut recorder).unwrap();
            applying.apply(&[conf_change(4, 7, &change)], &mut recorder).unwrap();

            let restarted = open(disk.crash(Survival::Nothing));
            let cluster = apply::restore::cluster(&restarted.view(), ClusterId(7), 1, &[]).unwrap();
            assert_eq!(apply::members::conf_state(&cluster).voters, voters, "{change:?}");
        }
    }

    /// Returns a member of a new cluster on which every commit fails.
    fn unable_to_commit() -> Applying {
        let backend = open(SimDisk::new());
        backend.set_durable_index(0);
        backend.stop_waiting_for_wal();
        let mut applying = with_backend(backend, 100);
        applying.apply(&initial_members(), &mut Recorder::default()).unwrap();
        applying
    }

    #[test]
    fn only_the_response_to_a_membership_change_waits_for_its_commit() {
        let mut recorder = Recorder::default();
        let entries =
            [entry(4, Some(7)), conf_change(5, 8, &ConfChange::Remove(MemberId(2))), entry(6, Some(9))];
        let result = unable_to_commit().apply(&entries, &mut recorder);

        assert!(matches!(result, Err(FatalApplyError::Store { index: 5, .. })), "{result:?}");
        recorder.lines.retain(|line| line.starts_with("reached") || line.starts_with("deliver"));
        assert_eq!(recorder.lines, ["reached 4", "deliver 1", "reached 5"]);
    }

    #[test]
    fn a_rejected_change_and_the_own_removal_need_no_commit() {
        for id in [MemberId(9), ID] {
            let removal = conf_change(4, 7, &ConfChange::Remove(id));
            unable_to_commit().apply(&[removal], &mut Recorder::default()).unwrap();
        }
    }

    fn internal(index: u64, request: pb::InternalRaftRequest) -> Entry {
        Entry { data: request.encode_to_vec().into(), ..entry(index, None) }
    }

    /// Applies `entry`, and returns whether a snapshot is saved after it.
    fn saves(applying: &mut Applying, entry: Entry) -> bool {
        let mut recorder = Recorder::default();
        applying.apply(&[entry], &mut recorder).unwrap();
        recorder.lines.iter().any(|line| line.starts_with("save"))
    }

    #[test]
    fn a_downgrade_forces_a_snapshot_and_another_after_a_restart() {
        let version = |minor| membership::version_change(types::Version::new(3, minor, 0));
        let job = proto::membershippb::DowngradeInfoSetRequest { enabled: true, ver: "3.6.0".to_owned() };
        let enable = pb::InternalRaftRequest { downgrade_info_set: Some(job.into()), ..Default::default() };

        let mut applying = new(100);
        for (request, index) in [version(6), version(7), version(7), enable].into_iter().zip(1..) {
            assert!(!saves(&mut applying, internal(index, request)), "entry {index}");
        }
        assert!(saves(&mut applying, internal(5, version(6))));

        let mut restarted = Applying::new(applying.options, applying.applier, applying.shared, 0);
        assert!(saves(&mut restarted, entry(6, None)));
        assert!(!saves(&mut restarted, entry(7, None)));
    }
}
