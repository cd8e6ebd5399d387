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

mod schedule;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::time::Duration;

use apply::restore::RestoreError;
use apply::{Applied, Applier, ApplyError, FatalApplyError, FollowUp, Reply, Shared};
use backend::Backend;
use consensus::Injected;
use mvcc::RevisionEvents;
use types::{Entry, EntryKind, LogPosition, RequestId, Snapshot};

use crate::{Bug, Leadership, RaftStatus};
use schedule::SnapshotSchedule;

/// The maximum number of entries applied before their responses are delivered. This bounds how long the first response
/// waits for the last entry.
const ENTRIES_PER_BATCH: usize = 256;
/// The number of entries whose data is prefetched into the CPU cache together.
const ENTRIES_PER_GROUP: usize = 32;

/// The side effects of applying entries, implemented by the server and by the simulator. The module documentation gives
/// the order of the calls.
pub trait ApplyHooks {
    fn now(&mut self) -> Duration;

    /// Returns the time at which the next entry starts. An implementation can reuse the end time of the previous one.
    fn entry_time(&mut self) -> Duration {
        self.now()
    }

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
    snapshots: SnapshotSchedule,
    planted: Injected<Bug>,
}

impl Applying {
    /// Continues from the applied index of `applier`. `last_snapshot` is the index of the newest disk snapshot.
    pub fn new(options: Options, applier: Applier, shared: Arc<Shared>, last_snapshot: u64) -> Self {
        let mut snapshots = SnapshotSchedule::new(options.snapshot_count, last_snapshot);
        if shared.cluster().downgrade().enabled {
            // The member may have crashed after it lowered the cluster version, and before it saved the snapshot.
            snapshots.force();
        }

        Self {
            options,
            applier,
            shared,
            leadership: Leadership::default(),
            snapshots,
            planted: Injected::NONE,
        }
    }

    pub fn plant(&mut self, bug: Bug) {
        self.planted = Injected::new(bug);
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
        let previous = self.applier.position().index;
        assert!(
            batch[0].index <= previous + 1,
            "entry {} is applied directly after entry {previous}",
            batch[0].index
        );
        debug_assert!(batch.is_sorted_by(|entry, next| entry.index + 1 == next.index), "the batch has a gap");

        let mut begun = hooks.now();
        if self.planted.is(Bug::ApplyTwiceAfterSnapshot) && batch[0].index == self.snapshots.last_index() + 1
        {
            self.applier.apply(&batch[0], begun)?;
        }

        let mut events = Vec::new();
        let mut unanswered_from = 0;
        for (offset, entry) in batch.iter().enumerate() {
            if offset.is_multiple_of(ENTRIES_PER_GROUP) {
                self.applier.prefetch(&batch[offset..batch.len().min(offset + ENTRIES_PER_GROUP)]);
            }

            let applied = self.applier.apply(entry, hooks.entry_time())?;
            let must_commit = self.must_commit(entry, &applied);
            // A new lease's timer is running, so its response must not wait for later entries, which may be slow.
            let is_urgent = matches!(applied.result, Ok(Reply::LeaseGrant(_)));
            self.snapshots.add_bytes(entry.data.len());

            hooks.applied(entry, &applied);
            self.follow(applied, hooks, &mut events);
            hooks.followed();

            let is_last = offset + 1 == batch.len();
            if !is_last && !is_urgent {
                continue;
            }

            let position = LogPosition { index: entry.index, term: entry.term };
            Self::reach(position, hooks);
            if must_commit {
                self.applier.commit()?;
            }

            if !events.is_empty() {
                hooks.publish(std::mem::take(&mut events));
            }
            hooks.deliver(&batch[unanswered_from..=offset], begun);

            if is_last {
                self.snapshot_if_due(position, hooks);
            } else {
                unanswered_from = offset + 1;
                begun = hooks.now();
            }
        }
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

    /// Collects the events of an applied entry, starts the work that it requires, and queues its response.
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
                if self.planted.is(Bug::ForgetConfChange) && !self.leadership.is_leader => {}
            Some(follow_up) => {
                if let FollowUp::ClusterVersionSet { previous: Some(previous), current } = &follow_up
                    && current < previous
                {
                    // Force a Raft snapshot when the cluster version is lowered. The older etcd release that runs
                    // after the downgrade then starts from this snapshot, and does not replay entries from the time
                    // of the newer version.
                    self.snapshots.force();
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
        debug_assert!(
            leadership.term >= self.leadership.term,
            "{leadership:?} follows {:?}",
            self.leadership
        );

        let is_deposed = self.leadership.is_leader && !leadership.is_leader;
        if is_deposed && !self.planted.is(Bug::DeposedLeaderEndsLeases) {
            self.shared.lessor.lock().demote();
            // Clear the flag again. The Raft thread cleared it when leadership was lost, but `begin_term` runs on
            // this thread and may have set it after that.
            hooks.standing().leads_and_caught_up.store(false, Release);
        }
        if leadership.is_leader && self.planted.is(Bug::ReadBeforeCaughtUp) {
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
        let applied = self.applier.position_behind_database().unwrap_or(self.applier.position()).index;
        assert!(
            snapshot.position.index >= applied,
            "snapshot {} would undo entry {applied}",
            snapshot.position.index
        );

        let installed = self.applier.install(db, snapshot)?;

        hooks.replaced(installed.lost_leases);
        if let Some(job) = installed.resume_compaction {
            hooks.follow_up(FollowUp::Compact(job.with_batch(self.options.compaction_batch)));
        }

        self.snapshots.restart_at(snapshot.position.index);
        Self::reach(snapshot.position, hooks);
        Ok(())
    }

    /// Publishes the applied position.
    fn reach(position: LogPosition, hooks: &mut impl ApplyHooks) {
        let status = hooks.standing();
        status.applied_term.store(position.term, Release);
        status.applied.store(position.index, Release);
        hooks.reached(position);
    }

    /// Saves a Raft snapshot after the next batch of entries, whether or not one is due.
    pub fn want_snapshot(&mut self) {
        self.snapshots.force();
    }

    /// Builds the Raft snapshot of the current state. `position` must be that of the last applied entry.
    ///
    /// While the database is ahead of Raft, the snapshot has Raft's position, because the membership may lack the later
    /// changes.
    pub fn describe(&self, position: LogPosition) -> Snapshot {
        let position = self.applier.position_behind_database().unwrap_or(position);
        let cluster = self.shared.cluster();
        let conf_state = apply::members::conf_state(&cluster);
        Snapshot { position, conf_state, data: cluster.to_v2_store().into() }
    }

    fn snapshot_if_due(&mut self, position: LogPosition, hooks: &mut impl ApplyHooks) {
        // Check the size first, because most batches then need no clock read.
        if !self.snapshots.is_due(position.index) {
            return;
        }
        let now = hooks.now();
        if self.snapshots.is_rate_limited(now) {
            return;
        }

        self.snapshots.taken(position.index, now);
        hooks.save(DueSnapshot { snapshot: self.describe(position), planted: self.planted });
    }
}

/// A Raft snapshot that is due but cannot be saved yet. The database on disk must first contain all entries up to the
/// snapshot's index. After a restart, the WAL may be replayed only from the snapshot onward, so earlier entries that
/// were missing from the database would be lost.
#[derive(Debug)]
pub struct DueSnapshot {
    snapshot: Snapshot,
    planted: Injected<Bug>,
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
        if !self.planted.is(Bug::SnapshotTooEarly) {
            backend.commit()?;
            let stored = backend.stored_consistent_position().index;
            assert!(
                stored >= self.position().index,
                "the database ends at entry {stored}, before the snapshot"
            );
        }
        Ok(self.snapshot)
    }
}

#[cfg(test)]
mod tests;
