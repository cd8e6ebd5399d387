//! Groups WAL writes into rounds that share one fsync, and defines the order of the steps in a round.
//!
//! ```text
//!  entries and hard state     Write ─▶ Report
//!  snapshot from the leader   SaveFile ─▶ Record ─▶ Write ─▶ Install ─▶ Report
//!  local snapshot             SaveFile ─▶ Record
//! ```
//!
//! Invariants:
//! - A write is reported to the Raft state machine only after its entries, term and vote are on disk.
//! - A new commit index reaches the disk with the next entries, or after 50 ms if there are none. On a slow disk, it is
//!   then only handed to the operating system, and a later fsync makes it durable. After uncommitted entries, the
//!   writer looks at its queue within that time by itself, so that it need not be woken for their commit index.
//!   A commit index that a response waits for is fsynced without a delay (`durable_commit.rs`).
//! - A snapshot record is written to the WAL only after its `.snap` file exists.
//! - A received database replaces the local one only after its snapshot is recorded in the WAL. If the member crashes
//!   between the two steps, the next startup completes the replacement. The write is reported last, so entries after
//!   the snapshot are applied after it is installed.
//!
//! All writes that queue up during an fsync share the next one (group commit).

use std::time::Duration;

use consensus::Injected;
use types::{Entry, HardState, Snapshot};
use wal::{Wal, WalSnapshot};

use crate::{Bug, Persist, RuleBug};

/// A round (a group of WAL writes that share one fsync) accepts no further writes once it has this many entries. This
/// bounds its memory use.
const MAX_ENTRIES_PER_ROUND: usize = 16 * 1024;
/// A round (a group of WAL writes that share one fsync) accepts no further writes once it has this many payload
/// bytes. The limit also keeps each round short. A very long round would look like a stalled disk, which makes a
/// leader give up leadership.
const MAX_BYTES_PER_ROUND: usize = 16 << 20;
/// How long a new commit index may wait for other records to share their fsync. Without a leader, a restarted member
/// applies no entry after the stored commit index, and etcd's `--force-new-cluster` discards them. etcd's bound is 100 ms.
const COMMIT_SYNC_DELAY: Duration = Duration::from_millis(50);
/// If the last fsync took longer than this, a commit index gets no fsync of its own, which would delay the next write.
const MAX_EXTRA_SYNC: Duration = Duration::from_millis(100);

/// One step of a round, which is a group of WAL writes that share one fsync. Each step must finish before the next one
/// starts.
#[derive(Debug)]
pub enum Step {
    /// Write and fsync the `.snap` file of this snapshot.
    SaveFile(Snapshot),
    /// Write and fsync this WAL record, then release the WAL segments that only older snapshots need.
    Record(WalSnapshot),
    /// Append to the WAL, and fsync if the WAL requires it for this write.
    Write {
        persist: Persist,
        /// Forces an fsync.
        sync: bool,
    },
    /// Tell the apply thread to install the database that came with this snapshot.
    Install(Snapshot),
    /// Report this write number to the Raft state machine with [`crate::machine::Event::Persisted`].
    Report(u64),
}

/// How to write a commit index that no entry follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitWrite {
    /// With [`Wal::sync`].
    Sync,
    /// With [`Wal::flush`].
    Flush,
}

/// A [`Step`] that is planned, and does not have its data yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    SaveFile,
    Record,
    /// Writes only the hard state, to mark a snapshot from the leader as committed. This step is needed only if the
    /// same round also appends entries after that snapshot.
    State,
    Write,
    Install,
    Report,
}

/// Whether a new commit index is likely to follow.
#[derive(Clone, Copy, Debug)]
enum NextCommit {
    Unexpected,
    /// The last round has left uncommitted entries in the WAL.
    Expected,
    /// The writer looks for it at this time.
    DueAt(Duration),
}

/// Groups WAL writes into rounds that share one fsync. See the module documentation.
#[derive(Debug)]
pub struct WalPlanner {
    /// The index of the newest saved snapshot.
    newest_snapshot: u64,
    /// The time at which the buffered commit index must be written, if there is one.
    sync_deadline: Option<Duration>,
    next_commit: NextCommit,
    /// The duration of the last round that had an fsync.
    last_sync: Duration,
    planted: Injected<Bug>,
    planted_rule: Injected<RuleBug>,
}

impl WalPlanner {
    /// Creates a planner for a WAL whose newest snapshot has index `newest_snapshot`.
    pub fn new(newest_snapshot: u64) -> Self {
        Self {
            newest_snapshot,
            sync_deadline: None,
            next_commit: NextCommit::Unexpected,
            last_sync: Duration::ZERO,
            planted: Injected::NONE,
            planted_rule: Injected::NONE,
        }
    }

    pub fn plant(&mut self, bug: Bug) {
        self.planted = Injected::new(bug);
    }

    pub fn plant_rule(&mut self, bug: RuleBug) {
        self.planted_rule = Injected::new(bug);
    }

    /// Starts a round with a write requested by the Raft state machine.
    pub fn write(&mut self, mut first: Persist) -> Round {
        use Part::{Install, Record, Report, SaveFile, State, Write};

        let snapshot = first.snapshot.take();
        let index = snapshot.as_ref().map_or(0, |snapshot| snapshot.position.index);
        let is_new = index > self.newest_snapshot;
        self.newest_snapshot = self.newest_snapshot.max(index);

        let parts: &[Part] = match (&snapshot, self.planted.get()) {
            (None, Some(Bug::AckBeforeSync)) => &[Report, Write],
            (None, _) => &[Write, Report],
            (Some(_), Some(Bug::InstallBeforeSave)) => &[Install, SaveFile, Record, State, Write, Report],
            (Some(_), planted) if is_new && planted != Some(Bug::SnapshotWithoutLogRecord) => {
                &[SaveFile, Record, State, Write, Install, Report]
            }
            (Some(_), _) => &[State, Write, Install, Report],
        };

        Round {
            parts: parts.iter(),
            snapshot,
            number: first.number,
            bytes: payload_bytes(&first),
            persist: Some(first),
        }
    }

    /// Returns the steps that save a snapshot taken by this member. There are no steps if a snapshot at the same or a
    /// later index, such as one from the leader, is already saved.
    pub fn save(&mut self, snapshot: Snapshot) -> Round {
        let is_new = snapshot.position.index > self.newest_snapshot;
        self.newest_snapshot = self.newest_snapshot.max(snapshot.position.index);

        let parts: &[Part] = if is_new { &[Part::SaveFile, Part::Record] } else { &[] };
        Round { parts: parts.iter(), snapshot: Some(snapshot), number: 0, persist: None, bytes: 0 }
    }

    /// Records how long the steps of a round took.
    pub fn round_ended(&mut self, wal: &Wal, took: Duration) {
        // A round without an fsync leaves its record in the buffer.
        if wal.buffered_bytes() == 0 {
            self.last_sync = took;
            let has_uncommitted = wal.last_index() > wal.hard_state().commit;
            self.next_commit = if has_uncommitted { NextCommit::Expected } else { NextCommit::Unexpected };
        }
    }

    /// Records that a commit index was queued at `time`, without waking the writer.
    pub fn commit_queued(&mut self, time: Duration) {
        self.sync_deadline.get_or_insert(time + COMMIT_SYNC_DELAY);
    }

    /// Returns how to write a buffered commit index whose deadline has passed.
    pub fn commit_write(&self) -> CommitWrite {
        if self.last_sync > MAX_EXTRA_SYNC || self.planted_rule.is(RuleBug::CommitIndexWithoutFsync) {
            CommitWrite::Flush
        } else {
            CommitWrite::Sync
        }
    }

    /// Returns the time at which the caller must take its queued writes. If there are none, it must then perform
    /// [`WalPlanner::commit_write`] for any buffered records. The time is at most 50 ms away. Call this after each round,
    /// and after each deadline.
    pub fn sync_deadline(&mut self, wal: &Wal, now: Duration) -> Option<Duration> {
        let expected = match std::mem::replace(&mut self.next_commit, NextCommit::Unexpected) {
            NextCommit::Unexpected => None,
            NextCommit::Expected => Some(now + COMMIT_SYNC_DELAY),
            NextCommit::DueAt(time) => Some(time),
        };

        if wal.buffered_bytes() > 0 {
            self.sync_deadline = self.sync_deadline.or(Some(now + COMMIT_SYNC_DELAY));
            return self.sync_deadline;
        }

        self.sync_deadline = None;
        let time = expected.filter(|time| *time > now)?;
        self.next_commit = NextCommit::DueAt(time);
        Some(time)
    }
}

/// Asserts that `persist` continues `wal`. Call this before each append.
///
/// # Panics
/// If the write would leave a gap, which makes the WAL unreadable, or take back a term or a vote.
pub fn assert_continues(wal: &Wal, persist: &Persist) {
    let stored = wal.hard_state();

    if let Some(Entry { index, .. }) = persist.entries.first() {
        assert!(
            *index <= wal.last_index() + 1,
            "entry {index} follows entry {} in the WAL",
            wal.last_index()
        );
        debug_assert!(*index > stored.commit, "entry {index} overwrites a committed entry");
    }

    if let Some(state) = persist.hard_state {
        let keeps_vote = state.term == stored.term && (stored.vote == 0 || state.vote == stored.vote);
        assert!(
            state.term > stored.term || keeps_vote,
            "{state:?} takes back the term or vote of {stored:?}"
        );
        debug_assert!(state.commit >= stored.commit, "{state:?} lowers the commit index of {stored:?}");
    }
}

/// An iterator over the steps of one group commit.
#[derive(Debug)]
pub struct Round {
    parts: std::slice::Iter<'static, Part>,
    snapshot: Option<Snapshot>,
    /// The number of the round's last write.
    number: u64,
    /// All writes of the round, merged into one.
    persist: Option<Persist>,
    /// The total payload size of the round's entries.
    bytes: usize,
}

fn payload_bytes(persist: &Persist) -> usize {
    persist.entries.iter().map(|entry| entry.data.len()).sum()
}

impl Round {
    /// Returns whether the queued write `next` can be added to this round.
    pub fn takes(&self, next: &Persist) -> bool {
        let has_room = self.persist.as_ref().is_some_and(|own| own.entries.len() < MAX_ENTRIES_PER_ROUND)
            && self.bytes < MAX_BYTES_PER_ROUND;
        has_room && next.snapshot.is_none()
    }

    /// Adds a write to this round. Call this only before the first step.
    pub fn join(&mut self, next: Persist) {
        assert!(next.snapshot.is_none(), "a snapshot must start its own round");
        debug_assert!(next.number > self.number, "write {} follows write {}", next.number, self.number);

        self.number = next.number;
        self.bytes += payload_bytes(&next);

        let own = self.persist.get_or_insert_default();
        own.number = next.number;
        own.entries.extend(next.entries);
        own.hard_state = next.hard_state.or(own.hard_state);
    }

    /// Returns a write of only the hard state, which marks a received snapshot as committed. It must be on disk before
    /// any entry after the snapshot. Otherwise, the next startup could ignore the snapshot and find a gap in the WAL
    /// before those entries.
    fn state_before_entries(&self) -> Option<Persist> {
        let snapshot = self.snapshot.as_ref()?;
        let persist = self.persist.as_ref().filter(|persist| !persist.entries.is_empty())?;
        let state = persist.hard_state?;

        let committed = HardState { commit: state.commit.min(snapshot.position.index), ..state };
        Some(Persist { hard_state: Some(committed), ..Persist::default() })
    }

    /// Returns the step for `part`, or `None` if it has nothing to do.
    fn step(&mut self, part: Part) -> Option<Step> {
        let snapshot = || self.snapshot.clone().unwrap_or_default();
        Some(match part {
            Part::SaveFile => Step::SaveFile(snapshot()),
            Part::Record => {
                let Snapshot { position, conf_state, .. } = snapshot();
                Step::Record(WalSnapshot { position, conf_state: Some(conf_state) })
            }
            Part::State => Step::Write { persist: self.state_before_entries()?, sync: true },
            Part::Write => Step::Write {
                persist: self.persist.take().unwrap_or_default(),
                sync: self.snapshot.is_some(),
            },
            Part::Install => Step::Install(snapshot()),
            Part::Report => Step::Report(self.number),
        })
    }
}

impl Iterator for Round {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        loop {
            let part = *self.parts.next()?;
            if let Some(step) = self.step(part) {
                return Some(step);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::path::Path;
    use std::sync::Arc;

    use env::sim::SimDisk;
    use types::LogPosition;

    use super::*;

    fn write(number: u64, entries: std::ops::Range<u64>) -> Persist {
        let entries = entries.map(|index| Entry { index, ..Entry::default() }).collect();
        Persist { number, entries, ..Persist::default() }
    }

    fn snapshot(index: u64) -> Snapshot {
        Snapshot { position: LogPosition { index, term: 1 }, ..Snapshot::default() }
    }

    fn empty_wal() -> Wal {
        let options = wal::Options { segment_bytes: 1 << 16, no_sync: false };
        Wal::create(Arc::new(SimDisk::new()), Path::new("wal"), b"", options).unwrap()
    }

    fn steps(round: Round) -> Vec<String> {
        let name = |step| match step {
            Step::SaveFile(snapshot) => format!("file {}", snapshot.position.index),
            Step::Record(record) => format!("record {}", record.position.index),
            Step::Write { persist, sync } => {
                let indexes: Vec<u64> = persist.entries.iter().map(|entry| entry.index).collect();
                format!("write {indexes:?}{}", if sync { " and sync" } else { "" })
            }
            Step::Install(snapshot) => format!("install {}", snapshot.position.index),
            Step::Report(number) => format!("report {number}"),
        };
        round.map(name).collect()
    }

    #[test]
    fn queued_writes_share_one_fsync() {
        let mut round = WalPlanner::new(0).write(write(1, 1..3));
        let with_state = HardState { term: 2, ..HardState::default() };
        for next in [Persist { hard_state: Some(with_state), ..write(2, 3..4) }, write(3, 4..5)] {
            assert!(round.takes(&next));
            round.join(next);
        }
        assert!(!round.takes(&Persist { snapshot: Some(snapshot(9)), ..write(4, 5..6) }));
        assert_eq!(round.persist.as_ref().unwrap().hard_state, Some(with_state));
        assert_eq!(steps(round), ["write [1, 2, 3, 4]", "report 3"]);
    }

    #[test]
    fn a_round_is_limited_to_16384_entries_and_16_mib() {
        let takes_more = |entries| WalPlanner::new(0).write(write(1, 0..entries)).takes(&write(2, 0..1));
        assert!(takes_more(16_383));
        assert!(!takes_more(16_384));

        let sized = |number, bytes| {
            let mut persist = write(number, number..number + 1);
            persist.entries[0].data = vec![0; bytes].into();
            persist
        };
        let mut round = WalPlanner::new(0).write(sized(1, (16 << 20) - 1));
        assert!(round.takes(&sized(2, 1)));
        round.join(sized(2, 1));
        assert!(!round.takes(&sized(3, 1)));
    }

    #[test]
    fn a_received_snapshot_is_saved_before_it_is_installed() {
        let mut planner = WalPlanner::new(7);
        let received = |number, index| Persist { snapshot: Some(snapshot(index)), ..write(number, 0..0) };
        let saved = ["file 9", "record 9", "write [] and sync", "install 9", "report 1"];
        assert_eq!(steps(planner.write(received(1, 9))), saved);
        assert_eq!(steps(planner.write(received(2, 9))), ["write [] and sync", "install 9", "report 2"]);
    }

    /// The hard state that commits a received snapshot must be on disk before any later entry. If the entries came
    /// first, a power failure between the two writes would leave a gap in the WAL.
    #[test]
    fn a_received_snapshot_is_committed_before_later_entries_are_written() {
        let state = |commit| Some(HardState { term: 1, vote: 0, commit });
        let round = || {
            let received = Persist { snapshot: Some(snapshot(9)), hard_state: state(9), ..write(1, 0..0) };
            let mut round = WalPlanner::new(7).write(received);
            round.join(Persist { hard_state: state(11), ..write(2, 10..12) });
            round
        };
        let all = ["write [] and sync", "write [10, 11] and sync", "install 9", "report 2"];
        assert_eq!(steps(round())[2..], all);
        let states = round().filter_map(|step| match step {
            Step::Write { persist, .. } => Some(persist.hard_state),
            _ => None,
        });
        assert_eq!(states.collect::<Vec<_>>(), [state(9), state(11)]);
    }

    #[test]
    fn an_own_snapshot_is_saved_unless_there_is_a_newer_one() {
        let mut planner = WalPlanner::new(7);
        let round = planner.save(snapshot(8));
        assert!(!round.takes(&write(1, 1..2)));
        assert_eq!(steps(round), ["file 8", "record 8"]);
        assert!(steps(planner.save(snapshot(8))).is_empty());

        planner.write(Persist { snapshot: Some(snapshot(20)), ..write(1, 0..0) });
        planner.write(write(2, 21..22));
        for late in [9, 10] {
            assert!(steps(planner.save(snapshot(late))).is_empty());
        }
    }

    #[test]
    fn a_commit_index_gets_its_own_fsync_only_if_no_entry_follows() {
        let mut wal = empty_wal();
        let mut planner = WalPlanner::new(0);
        let mut deadline_after = |now_ms, entries, commit| {
            let hard_state = Some(HardState { term: 1, vote: 0, commit });
            wal.append(&wal::Batch { entries: &write(0, entries).entries, hard_state }).unwrap();
            planner.sync_deadline(&wal, Duration::from_millis(now_ms)).map(|deadline| deadline.as_millis())
        };

        assert_eq!(deadline_after(100, 1..3, 0), None);
        assert_eq!(deadline_after(110, 0..0, 1), Some(160));
        assert_eq!(deadline_after(120, 0..0, 2), Some(160), "a later commit index does not postpone it");
        assert_eq!(deadline_after(130, 3..4, 2), None);
        assert_eq!(deadline_after(140, 0..0, 3), Some(190));
    }

    #[test]
    fn a_commit_index_that_waits_in_the_queue_keeps_its_deadline() {
        let millis = Duration::from_millis;
        // Each round has the time at which it was queued without a wake-up, its end, its entries and its commit index.
        let deadline = |rounds: &[(Option<u64>, u64, std::ops::Range<u64>, u64)], now_ms| {
            let (mut wal, mut planner) = (empty_wal(), WalPlanner::new(0));
            for (queued_ms, end_ms, entries, commit) in rounds.iter().cloned() {
                if let Some(queued_ms) = queued_ms {
                    planner.commit_queued(millis(queued_ms));
                }
                let hard_state = Some(HardState { term: 1, vote: 0, commit });
                wal.append(&wal::Batch { entries: &write(0, entries).entries, hard_state }).unwrap();
                planner.round_ended(&wal, Duration::ZERO);
                planner.sync_deadline(&wal, millis(end_ms));
            }
            planner.sync_deadline(&wal, millis(now_ms)).map(|deadline| deadline.as_millis())
        };

        assert_eq!(deadline(&[(None, 100, 1..3, 0)], 149), Some(150));
        assert_eq!(deadline(&[(None, 100, 1..3, 0)], 150), None, "nothing was committed");
        assert_eq!(deadline(&[(None, 100, 1..3, 2)], 100), None, "everything is committed");
        assert_eq!(deadline(&[(None, 100, 1..3, 0), (Some(140), 150, 0..0, 2)], 150), Some(190));
        assert_eq!(deadline(&[(None, 100, 1..3, 0), (Some(110), 120, 3..4, 2)], 120), Some(170));
    }

    #[test]
    fn a_gap_or_a_second_vote_is_never_written() {
        let state = |term, vote| Some(HardState { term, vote, commit: 1 });
        let is_accepted = |stored_vote, hard_state, entries| {
            let mut wal = empty_wal();
            wal.append(&wal::Batch { entries: &write(1, 1..3).entries, hard_state: state(5, stored_vote) })
                .unwrap();
            let persist = Persist { hard_state, ..write(2, entries) };
            catch_unwind(AssertUnwindSafe(|| assert_continues(&wal, &persist))).is_ok()
        };

        assert!(is_accepted(0, state(5, 7), 3..4));
        assert!(is_accepted(7, state(5, 7), 3..4));
        assert!(is_accepted(7, state(6, 8), 2..3));
        assert!(!is_accepted(7, state(5, 8), 3..4));
        assert!(!is_accepted(7, state(4, 7), 3..4));
        assert!(!is_accepted(7, None, 4..5));
    }
}
