//! What committed entries and snapshots bring about, in which order.
//!
//! ```text
//!  each entry   apply ─▶ applied ─▶ what it asks for ─▶ its answer, collected
//!  each batch   position published ─▶ reached ─▶ events ─▶ answers ─▶ a snapshot, if one is due
//!  snapshot     state replaced ─▶ replaced ─▶ compaction resumed ─▶ position published ─▶ reached
//! ```
//!
//! Invariants:
//! - whoever hears of an entry, by an answer, an event or a read, finds it applied;
//! - the core hears of a batch before its answers leave: who has the answer to a change of members may ask for
//!   the next one, which is refused as long as the core takes this one for pending;
//! - leases run on the leader only, from the first entry of its term on: then all that was ever acknowledged is
//!   applied here;
//! - a snapshot is saved when the database holds what it stands for.
//!
//! Belongs to the one thread that applies. What it cannot do itself is asked of [`Surroundings`].

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Release;
use std::time::Duration;

use apply::restore::RestoreError;
use apply::{Applied, Applier, ApplyError, FatalApplyError, FollowUp, Reply, Shared};
use backend::Backend;
use mvcc::RevisionEvents;
use types::{Entry, LogPosition, RequestId, Snapshot};

use crate::{Bug, Leadership, Standing};

/// Entries applied before their answers are delivered: bounds how long the first one waits for
/// the last.
const ENTRIES_PER_BATCH: usize = 256;
/// Entries whose memory the processor is asked for together.
const ENTRIES_PER_GROUP: usize = 32;

/// Time between two disk snapshots if they are due all the time.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(2);
/// Entries of so many bytes are due for one as well, however few they are: a start reads them all into memory.
const SNAPSHOT_BYTES: usize = 256 << 20;
/// How much of that time may be taken in advance: a few snapshots in a row are taken as they are due.
const SNAPSHOT_ADVANCE: Duration = SNAPSHOT_INTERVAL.saturating_mul(16);

/// Carries out what follows from entries. The methods are called in the order of the module documentation.
pub trait Surroundings {
    fn now(&mut self) -> Duration;

    /// What others may know.
    fn standing(&self) -> &Standing;

    /// An entry is applied: with its index, its result, and its changes by revision. For who follows what the log
    /// decided, entry by entry; nobody has been told of it yet.
    fn applied(&mut self, entry: &Entry, applied: &Applied);

    /// The entry asks for this. Of these the machine itself sees to leases and to the answer to a full database.
    fn follow_up(&mut self, follow_up: FollowUp);

    /// The quota was passed: raise the alarm, and answer this request, if it is one, when that is committed.
    fn raise_no_space(&mut self, request: Option<RequestId>, result: Result<Reply, ApplyError>);

    /// The first entry of this leader's term is applied. If that is this member, it is the primary now.
    fn term_began(&mut self, leadership: Leadership);

    /// Keep this answer until [`Surroundings::deliver`].
    fn answer(&mut self, request: RequestId, result: Result<Reply, ApplyError>);

    /// All that follows from the entry is handed on.
    fn followed(&mut self) {}

    /// Everything up to here can be read: tell who waits for it, and the core.
    fn reached(&mut self, position: LogPosition);

    fn publish(&mut self, events: Vec<Arc<RevisionEvents>>);

    /// Let the answers go. The batch with these entries began at `begun`.
    fn deliver(&mut self, entries: &[Entry], begun: Duration);

    /// Save this snapshot, when the time for it is there.
    fn save(&mut self, due: DueSnapshot);

    /// The state of the leader took the place of ours; so many keys name leases that do not exist.
    fn replaced(&mut self, lost_leases: usize);
}

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Added to the TTL of each lease when this member becomes leader.
    pub lease_extension: Duration,
    /// Applied entries between two disk snapshots.
    pub snapshot_count: u64,
    /// Records looked at per compaction batch.
    pub compaction_batch: usize,
}

/// See the module documentation.
pub struct Applying {
    options: Options,
    applier: Applier,
    shared: Arc<Shared>,
    leadership: Leadership,
    /// Index of the last disk snapshot.
    last_snapshot: u64,
    /// Bytes of the entries applied since.
    unsaved_bytes: usize,
    /// A disk snapshot is to be taken after this batch, however few entries there are.
    snapshot_wanted: bool,
    /// No disk snapshot before this time.
    next_snapshot: Duration,
    planted: Option<Bug>,
}

impl Applying {
    /// Goes on where `applier` stands, with a disk snapshot at `last_snapshot`.
    pub fn new(options: Options, applier: Applier, shared: Arc<Shared>, last_snapshot: u64) -> Self {
        Self {
            options,
            applier,
            shared,
            leadership: Leadership::default(),
            last_snapshot,
            unsaved_bytes: 0,
            snapshot_wanted: false,
            next_snapshot: Duration::ZERO,
            planted: None,
        }
    }

    pub fn plant(&mut self, bug: Bug) {
        self.planted = Some(bug);
    }

    /// Applies committed entries, in order.
    ///
    /// # Errors
    /// An entry cannot be applied by this build: the member must stop.
    pub fn apply(
        &mut self,
        entries: &[Entry],
        around: &mut impl Surroundings,
    ) -> Result<(), FatalApplyError> {
        entries.chunks(ENTRIES_PER_BATCH).try_for_each(|batch| self.apply_batch(batch, around))
    }

    fn apply_batch(
        &mut self,
        batch: &[Entry],
        around: &mut impl Surroundings,
    ) -> Result<(), FatalApplyError> {
        let Some(last) = batch.last() else { return Ok(()) };
        let begun = around.now();
        let mut events: Vec<Arc<RevisionEvents>> = Vec::new();
        if self.planted == Some(Bug::ApplyTwiceAfterSnapshot) && batch[0].index == self.last_snapshot + 1 {
            self.applier.apply(&batch[0], begun)?;
        }
        for group in batch.chunks(ENTRIES_PER_GROUP) {
            self.applier.prefetch(group);
            for entry in group {
                let applied = self.applier.apply(entry, begun)?;
                self.unsaved_bytes += entry.data.len();
                around.applied(entry, &applied);
                self.follow(applied, around, &mut events);
                around.followed();
            }
        }
        let position = LogPosition { index: last.index, term: last.term };
        Self::reach(position, around);
        if !events.is_empty() {
            around.publish(events);
        }
        around.deliver(batch, begun);
        self.snapshot_if_due(position, around);
        Ok(())
    }

    fn follow(
        &mut self,
        applied: Applied,
        around: &mut impl Surroundings,
        events: &mut Vec<Arc<RevisionEvents>>,
    ) {
        events.extend(applied.events);
        match applied.follow_up {
            None => {}
            Some(FollowUp::RaiseNoSpace) => return around.raise_no_space(applied.request, applied.result),
            Some(FollowUp::FirstCommitInTerm { term }) => self.begin_term(term, around),
            Some(FollowUp::Compact(job)) => {
                around.follow_up(FollowUp::Compact(job.with_batch(self.options.compaction_batch)));
            }
            Some(FollowUp::ConfChange { .. })
                if self.planted == Some(Bug::ForgetConfChange) && !self.leadership.is_leader => {}
            Some(follow_up) => {
                if let FollowUp::ClusterVersionSet { previous: Some(previous), current } = &follow_up {
                    // A downgrade: the older server is to find a snapshot of its own version.
                    self.snapshot_wanted |= current < previous;
                }
                around.follow_up(follow_up);
            }
        }
        if let Some(request) = applied.request {
            around.answer(request, applied.result);
        }
    }

    /// The first entry of a term is applied. If this member leads that term, everything that was
    /// ever acknowledged is applied here, and its leases count from now.
    fn begin_term(&mut self, term: u64, around: &mut impl Surroundings) {
        if self.leadership.term != term || self.leadership.leader.0 == 0 {
            return;
        }
        if self.leadership.is_leader {
            let mut lessor = self.shared.lessor.lock();
            lessor.promote(around.now(), self.options.lease_extension);
            around.standing().primary_term.store(term, Release);
            drop(lessor);
            around.standing().leads_and_caught_up.store(true, Release);
        }
        around.term_began(self.leadership);
    }

    /// The core says who leads.
    pub fn lead(&mut self, leadership: Leadership, around: &mut impl Surroundings) {
        let is_deposed = self.leadership.is_leader && !leadership.is_leader;
        if is_deposed && self.planted != Some(Bug::DeposedLeaderEndsLeases) {
            self.shared.lessor.lock().demote();
            // Who drives the core said so already, perhaps before `begin_term` said the opposite.
            around.standing().leads_and_caught_up.store(false, Release);
        }
        if leadership.is_leader && self.planted == Some(Bug::ReadBeforeCaughtUp) {
            around.standing().leads_and_caught_up.store(true, Release);
        }
        self.leadership = leadership;
    }

    /// Takes the leader's state, the database `db` with its snapshot, in place of the own.
    ///
    /// # Errors
    /// The database cannot be used: the member must stop.
    pub fn install(
        &mut self,
        db: &Path,
        snapshot: &Snapshot,
        around: &mut impl Surroundings,
    ) -> Result<(), RestoreError> {
        let installed = self.applier.install(db, snapshot)?;
        around.replaced(installed.lost_leases);
        if let Some(job) = installed.resume_compaction {
            around.follow_up(FollowUp::Compact(job.with_batch(self.options.compaction_batch)));
        }
        self.last_snapshot = snapshot.position.index;
        self.unsaved_bytes = 0;
        Self::reach(snapshot.position, around);
        Ok(())
    }

    fn reach(position: LogPosition, around: &mut impl Surroundings) {
        let standing = around.standing();
        standing.applied_term.store(position.term, Release);
        standing.applied.store(position.index, Release);
        around.reached(position);
    }

    /// The raft snapshot of what is applied now, which is everything up to `position`.
    pub fn describe(&self, position: LogPosition) -> Snapshot {
        let cluster = self.shared.cluster();
        let conf_state = apply::members::conf_state(&cluster);
        Snapshot { position, conf_state, data: cluster.to_v2_store().into() }
    }

    fn snapshot_if_due(&mut self, position: LogPosition, around: &mut impl Surroundings) {
        let is_wanted = std::mem::take(&mut self.snapshot_wanted);
        let is_due = position.index.saturating_sub(self.last_snapshot) > self.options.snapshot_count
            || self.unsaved_bytes > SNAPSHOT_BYTES;
        if !is_wanted && !is_due {
            return;
        }
        // Many more entries a second than upstream would make for many snapshots a second, each
        // with its syncs; what one saves is only the replay of so many entries.
        let now = around.now();
        if !is_wanted && now + SNAPSHOT_ADVANCE <= self.next_snapshot {
            return;
        }
        self.next_snapshot = self.next_snapshot.max(now) + SNAPSHOT_INTERVAL;
        self.last_snapshot = position.index;
        self.unsaved_bytes = 0;
        around.save(DueSnapshot { snapshot: self.describe(position), planted: self.planted });
    }
}

/// A disk snapshot that is not to be saved before the database holds what it stands for: at the next start the
/// log may be read from there on only.
#[derive(Debug)]
pub struct DueSnapshot {
    snapshot: Snapshot,
    planted: Option<Bug>,
}

impl DueSnapshot {
    /// Where the snapshot stands.
    pub fn position(&self) -> LogPosition {
        self.snapshot.position
    }

    /// Brings the database on the disk that far. What it returns may be saved.
    ///
    /// # Errors
    /// The commit failed: the member must stop.
    pub fn settle(self, backend: &Backend) -> Result<Snapshot, backend::Error> {
        if self.planted != Some(Bug::SnapshotTooEarly) {
            backend.commit()?;
        }
        Ok(self.snapshot)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Acquire;

    use apply::{Alarms, Quota};
    use bytes::Bytes;
    use env::sim::SimDisk;
    use lease::Lessor;
    use membership::Cluster;
    use mvcc::Store;
    use prost::Message;
    use proto::etcdserverpb as pb;
    use types::{ClusterId, CompatVersion, EntryKind, MemberId};

    use super::*;

    const ID: MemberId = MemberId(1);

    /// Notes what it is told, in order.
    #[derive(Default)]
    struct Notes {
        lines: Vec<String>,
        standing: Standing,
    }

    impl Surroundings for Notes {
        fn now(&mut self) -> Duration {
            Duration::ZERO
        }

        fn standing(&self) -> &Standing {
            &self.standing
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

    fn new(snapshot_count: u64) -> Applying {
        let disk = Arc::new(SimDisk::new());
        let backend = Backend::open(disk, Path::new("db"), backend::Options::default()).unwrap();
        let store = Arc::new(Store::open(backend.clone()).unwrap().0);
        let lessor = Lessor::new(lease::Options::default());
        let shared = Arc::new(Shared::new(Cluster::new(ClusterId(7), 1), Alarms::default(), lessor));
        let (compat, quota) = (CompatVersion::V3_7, Quota::Off);
        let options = apply::Options { member: ID, compat, quota, bcrypt_cost: 4 };
        let applier = Applier::new(options, backend, store, shared.clone());
        let options = Options { lease_extension: Duration::ZERO, snapshot_count, compaction_batch: 10 };
        Applying::new(options, applier, shared, 0)
    }

    /// An entry of term 2, with a put of this request or without anything.
    fn entry(index: u64, request: Option<u64>) -> Entry {
        let put = |id| {
            let header = Some(pb::RequestHeader { id, ..Default::default() });
            let put = Some(pb::PutRequest { key: "key".into(), ..Default::default() });
            pb::InternalRaftRequest { header, put, ..Default::default() }.encode_to_vec().into()
        };
        Entry { index, term: 2, kind: EntryKind::Normal, data: request.map_or_else(Bytes::new, put) }
    }

    #[test]
    fn the_core_hears_of_a_batch_first_then_watchers_then_clients() {
        let (mut applying, mut notes) = (new(2), Notes::default());
        applying.lead(Leadership { term: 2, leader: ID, is_leader: true }, &mut notes);
        assert!(!notes.standing.leads_and_caught_up.load(Acquire), "its log is not applied");
        let entries = [entry(1, None), entry(2, Some(7)), entry(3, Some(8))];
        applying.apply(&entries, &mut notes).unwrap();
        let each = ["applied 1, 0 changes", "term 2 began", "applied 2, 1 changes", "answer 7"];
        let all = ["applied 3, 1 changes", "answer 8", "reached 3", "publish 2", "deliver 3", "save 3"];
        assert_eq!(notes.lines, [&each[..], &all[..]].concat());
        assert!(
            notes.standing.leads_and_caught_up.load(Acquire) && applying.shared.lessor.lock().is_primary()
        );
        applying.lead(Leadership { term: 3, leader: MemberId(2), is_leader: false }, &mut notes);
        assert!(
            !notes.standing.leads_and_caught_up.load(Acquire) && !applying.shared.lessor.lock().is_primary()
        );
    }

    /// A start reads all entries since the last one into memory.
    #[test]
    fn a_snapshot_is_due_for_bytes_as_well() {
        let (mut applying, mut notes) = (new(10_000), Notes::default());
        let saves = |notes: &Notes| notes.lines.iter().filter(|line| line.starts_with("save")).count();
        applying.apply(&[entry(1, Some(7))], &mut notes).unwrap();
        assert_eq!(saves(&notes), 0);
        applying.unsaved_bytes = SNAPSHOT_BYTES;
        applying.apply(&[entry(2, Some(8))], &mut notes).unwrap();
        applying.apply(&[entry(3, Some(9))], &mut notes).unwrap();
        assert_eq!(saves(&notes), 1);
    }
}
