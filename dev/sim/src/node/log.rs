//! The WAL writer of a node, as directed by [`member::log`]. A write and its fsync are separate events, so a crash can
//! occur between them.

use std::collections::VecDeque;
use std::time::Duration;

use member::durable_commit::HeldResponses;
use member::log::{CommitWrite, Round, Step};
use member::machine::Event as Input;
use member::{Persist, RuleBug};
use types::{Entry, HardState, Snapshot};
use wal::{Batch, Wal};

use super::serve::reply;
use super::{Action, Answer, Node, Running, StopReason};
use crate::bugs::Bug;
use crate::context::Context;
use crate::node::apply;

/// Work for the WAL writer.
#[derive(Debug)]
pub(super) enum Work {
    /// A write to the WAL, and a copy of its entries for the oracle's check that all Raft logs match.
    Persist(Persist, Vec<Logged>),
    /// A snapshot that this member took itself.
    Snapshot(Snapshot),
}

/// An entry and the term of the preceding entry.
pub(super) type Logged = (Entry, u64);

/// A response that waits until the member's files hold the entry at `index` as committed.
#[derive(Debug)]
pub(crate) struct HeldResponse {
    pub(super) index: u64,
    pub(super) client: usize,
    pub(super) op: u64,
    pub(super) answer: Answer,
}

/// The state of the WAL writer.
#[derive(Debug)]
pub(super) struct Log {
    queue: VecDeque<Work>,
    rules: member::log::WalPlanner,
    /// The index of the latest snapshot that is recorded in the WAL.
    recorded: u64,
    round: Option<Round>,
    round_begun: u64,
    /// The entries of the writes that are batched in `round`.
    gathered: Vec<Logged>,
    /// `Some` while the WAL writer waits for the disk: `Some(true)` for an fsync of the WAL, and `Some(false)` for any
    /// other operation.
    waits: Option<bool>,
    /// The time of the latest scheduled [`Action::SyncDue`].
    wakes_at: Duration,
    /// Whether the writer is idle until that time.
    awaits_deadline: bool,
    /// The WAL write that the Raft loop is performing itself, if any. The loop is blocked until that write is durable.
    own: Option<OwnWrite>,
    /// Entries that are written but not yet synced.
    unsynced: Vec<Logged>,
    /// The entry that [`Bug::LoseLastLogRecord`] is holding back.
    held: Option<Entry>,
    responses: HeldResponses<HeldResponse>,
}

/// A write that the Raft loop performs itself.
#[derive(Debug)]
struct OwnWrite {
    number: u64,
    takes: Duration,
}

impl Log {
    pub(super) fn new(newest_snapshot: u64, bug: Option<Bug>) -> Self {
        let mut rules = member::log::WalPlanner::new(newest_snapshot);
        if let Some(Bug::Member(bug)) = bug {
            rules.plant(bug);
        }
        if let Some(Bug::Rule(bug)) = bug {
            rules.plant_rule(bug);
        }
        Self {
            queue: VecDeque::new(),
            rules,
            recorded: newest_snapshot,
            round: None,
            round_begun: 0,
            gathered: Vec::new(),
            waits: None,
            wakes_at: Duration::ZERO,
            awaits_deadline: false,
            own: None,
            unsynced: Vec::new(),
            held: None,
            responses: HeldResponses::default(),
        }
    }

    /// Returns whether the WAL has a snapshot record at or after this index.
    pub(super) fn has_snapshot(&self, index: u64) -> bool {
        index <= self.recorded
    }

    /// Returns whether the Raft loop is blocked because it is writing the WAL itself.
    pub(super) fn blocks_raft(&self) -> bool {
        self.own.is_some()
    }

    fn next_step(&mut self, wal: &Wal, now: u64) -> Option<Step> {
        loop {
            if let Some(step) = self.round.as_mut().and_then(Iterator::next) {
                return Some(step);
            }
            if self.round.take().is_some() {
                self.rules.round_ended(wal, Duration::from_micros(now - self.round_begun));
            }

            self.round_begun = now;
            let mut round = match self.queue.pop_front()? {
                Work::Snapshot(snapshot) => self.rules.save(snapshot),
                Work::Persist(first, logged) => {
                    self.gathered.extend(logged);
                    self.rules.write(first)
                }
            };
            while let Some(Work::Persist(next, logged)) =
                self.queue.pop_front_if(|work| matches!(work, Work::Persist(next, _) if round.takes(next)))
            {
                self.gathered.extend(logged);
                round.join(next);
            }
            self.round = Some(round);
        }
    }
}

impl Node {
    /// Queues work for the WAL writer.
    pub(super) fn log(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        work: Work,
    ) -> Result<(), StopReason> {
        running.log.queue.push_back(work);
        self.log_next(running, ctx)
    }

    /// Performs [`member::machine::Action::PersistCommit`].
    pub(super) fn log_commit(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        persist: Persist,
    ) -> Result<(), StopReason> {
        running.log.queue.push_back(Work::Persist(persist, Vec::new()));
        if !running.log.awaits_deadline {
            return self.log_next(running, ctx);
        }

        running.log.rules.commit_queued(Duration::from_micros(ctx.now));
        Ok(())
    }

    pub(super) fn hold_response(&self, running: &mut Running, ctx: &mut Context, response: HeldResponse) {
        let index = if ctx.has(Bug::Rule(RuleBug::AnswerBeforeDurableCommit)) { 0 } else { response.index };
        running.log.responses.hold(index, response);
        self.after(ctx, 0, Action::SyncDue);
    }

    fn release_responses(&mut self, running: &mut Running, ctx: &mut Context) {
        for HeldResponse { index, client, op, answer } in running.log.responses.release(&running.wal) {
            self.acknowledged.record_durable_change(index);
            reply(ctx, client, op, answer);
        }
    }

    /// Runs the WAL writer until it has to wait for the disk or has no more work.
    pub(super) fn log_next(&mut self, running: &mut Running, ctx: &mut Context) -> Result<(), StopReason> {
        running.log.awaits_deadline = false;
        while running.log.waits.is_none() {
            self.release_responses(running, ctx);
            let Some(step) = running.log.next_step(&running.wal, ctx.now) else {
                return self.write_commit_index(running, ctx);
            };
            match step {
                Step::SaveFile(snapshot) => {
                    wal::snap::save(&self.disk, &Self::snap_dir(), &snapshot)?;
                    self.wait_for_log(running, ctx, false);
                }
                Step::Record(record) => {
                    running.wal.save_snapshot(&record)?;
                    running.wal.release_to(record.position.index);
                    let useless = record.position.index.min(running.applied());
                    running.obsolete_below = running.obsolete_below.max(useless);
                    running.log.recorded = running.log.recorded.max(record.position.index);
                    self.wait_for_log(running, ctx, false);
                }
                Step::Write { persist, sync } => {
                    let has_entries = !persist.entries.is_empty();
                    let logged =
                        if has_entries { std::mem::take(&mut running.log.gathered) } else { Vec::new() };
                    if self.append(running, ctx, persist, logged)? || sync {
                        self.wait_for_log(running, ctx, true);
                    }
                }
                Step::Install(snapshot) => {
                    running.work.push_back(apply::Work::Install(snapshot));
                    self.wake_apply(running, ctx);
                }
                Step::Report(number) => {
                    running.durability_check.completed(number);
                    let delay = ctx.draw((1, 50));
                    self.send_to_raft(running, ctx, delay, vec![Input::Persisted(number)]);
                }
            }
        }
        Ok(())
    }

    /// Lets the idle WAL writer write a buffered commit index, now or at its deadline.
    fn write_commit_index(&mut self, running: &mut Running, ctx: &mut Context) -> Result<(), StopReason> {
        if running.log.responses.needs_sync(&running.wal) {
            self.wait_for_log(running, ctx, true);
            return Ok(());
        }

        let now = Duration::from_micros(ctx.now);
        while let Some(deadline) = running.log.rules.sync_deadline(&running.wal, now) {
            if deadline > now {
                if std::mem::replace(&mut running.log.wakes_at, deadline) != deadline {
                    self.after(ctx, (deadline - now).as_micros() as u64, Action::SyncDue);
                }
                running.log.awaits_deadline = true;
                break;
            }

            match running.log.rules.commit_write() {
                CommitWrite::Flush => running.wal.flush()?,
                CommitWrite::Sync => {
                    self.wait_for_log(running, ctx, true);
                    break;
                }
            }
        }
        Ok(())
    }

    fn wait_for_log(&mut self, running: &mut Running, ctx: &mut Context, syncs: bool) {
        running.log.waits = Some(syncs);
        let latency = self.sync_latency(ctx);
        self.after(ctx, latency, Action::LogDone);
    }

    /// Returns how much longer than usual an fsync takes, in microseconds.
    pub(crate) fn fsync_delay(&self, ctx: &Context) -> u64 {
        if ctx.now < self.slow_disk.0 { self.slow_disk.1 } else { 0 }
    }

    fn sync_latency(&mut self, ctx: &mut Context) -> u64 {
        let slow = self.fsync_delay(ctx);
        if slow > 0 {
            self.acknowledged.wal_delayed(ctx.now + slow);
        }

        ctx.draw(ctx.profile.sync_latency) + slow + self.wal_stalled_until.saturating_sub(ctx.now)
    }

    /// Resumes the WAL writer when its disk operation has completed.
    pub(super) fn log_done(&mut self, running: &mut Running, ctx: &mut Context) -> Result<(), StopReason> {
        if running.log.waits.take() == Some(true) {
            self.sync(running, ctx)?;
        }
        self.log_next(running, ctx)
    }

    /// Writes to the WAL from the Raft loop, which blocks until the write is durable.
    pub(super) fn write(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        persist: Persist,
    ) -> Result<(), StopReason> {
        let (number, logged) = (persist.number, with_terms(running, &persist));
        if !self.append(running, ctx, persist, logged)? {
            running.member.step(ctx.instant(ctx.now), Input::Persisted(number))?;
            return self.log_next(running, ctx);
        }

        let latency = self.sync_latency(ctx);
        running.log.own = Some(OwnWrite { number, takes: Duration::from_micros(latency) });
        self.after(ctx, latency, Action::Written);
        Ok(())
    }

    /// Resumes the Raft loop when its own WAL write has completed.
    pub(super) fn written(&mut self, running: &mut Running, ctx: &mut Context) -> Result<(), StopReason> {
        let Some(OwnWrite { number, takes }) = running.log.own.take() else { return Ok(()) };
        self.sync(running, ctx)?;
        running.log.rules.round_ended(&running.wal, takes);

        running.member.step(ctx.instant(ctx.now), Input::Persisted(number))?;
        self.drive(running, ctx)?;
        let waiting = std::mem::take(&mut running.deferred_inputs);
        self.inputs(running, ctx, waiting)
    }

    /// Appends to the WAL, and returns whether the write needs an fsync.
    fn append(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        mut persist: Persist,
        logged: Vec<Logged>,
    ) -> Result<bool, StopReason> {
        // This bug must be found by its consequences.
        if !ctx.has(Bug::LoseLastLogRecord) {
            member::log::assert_continues(&running.wal, &persist);
        }

        running.log.unsynced.extend(logged);
        let mut hard_state = persist.hard_state;
        if ctx.has(Bug::ForgetVote) {
            hard_state = hard_state.map(|state| HardState { vote: 0, ..state });
        }
        if ctx.has(Bug::LoseLastLogRecord) {
            hold_back(&mut running.log.held, &mut persist.entries);
        }
        let appended = running.wal.append(&Batch { entries: &persist.entries, hard_state })?;
        ctx.note("append", &[self.slot as u64, persist.number, appended.bytes], || {
            format!("{} #{} {:?} {hard_state:?}", self.name, persist.number, persist.entries)
        });
        Ok(appended.needs_sync)
    }

    fn sync(&mut self, running: &mut Running, ctx: &mut Context) -> Result<(), StopReason> {
        running.wal.sync()?;
        self.acknowledged.synced_at = ctx.now;
        // The buffer is empty now, so this cancels the deadline.
        running.log.rules.sync_deadline(&running.wal, Duration::from_micros(ctx.now));

        for (entry, previous) in running.log.unsynced.drain(..) {
            let result = ctx.oracle.logged(&entry, previous);
            ctx.check(result);
        }
        Ok(())
    }
}

/// Pairs each entry of a write with the term of the preceding entry. The first entry is omitted if the term of its
/// predecessor is no longer in memory.
pub(super) fn with_terms(running: &Running, persist: &Persist) -> Vec<Logged> {
    let Some(first) = persist.entries.first() else { return Vec::new() };
    let mut previous = match &persist.snapshot {
        Some(snapshot) if snapshot.position.index + 1 == first.index => Some(snapshot.position.term),
        _ => running.member.position_of(first.index - 1).map(|position| position.term),
    };
    let mut logged = Vec::with_capacity(persist.entries.len());
    for entry in &persist.entries {
        logged.extend(previous.map(|previous| (entry.clone(), previous)));
        previous = Some(entry.term);
    }
    logged
}

/// Holds the last entry back until the next write.
fn hold_back(held: &mut Option<Entry>, entries: &mut Vec<Entry>) {
    let last = entries.pop();
    if let Some(late) = held.take() {
        let next = entries.first().or(last.as_ref());
        if next.is_none_or(|next| next.index == late.index + 1) {
            entries.insert(0, late);
        }
    }
    *held = last;
}
