//! The events on a node, and what each of them does.

use std::sync::atomic::Ordering::Acquire;

use env::Random;
use env::sim::Survival;
use member::applying::DueSnapshot;
use member::machine::Event as Input;
use server::versions::VERSION_INTERVAL;
use types::MemberId;

use super::background::AdmissionRefused;
use super::{Answer, Node, Running, StopReason, TICK, log, routes};
use crate::context::{Context, Event, Packet};
use crate::coverage::Situation;
use crate::oracle::CheckResult;
use crate::profile::{MS, SECOND};
use crate::random::Draw;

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
    /// The database is committed for a response, which then waits for the WAL.
    CommitFor(Box<log::HeldResponse>),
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

impl Node {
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
            Action::Snapshot(_) | Action::Defragment | Action::CommitFor(_)
                if running.commit_would_wait() =>
            {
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
            Action::CommitFor(response) => {
                running.backend.commit()?;
                self.hold_response(running, ctx, *response);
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
                wal::purge(&self.disk, &Self::snap_dir(), ".snap", 2, None, &|| false)?;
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
}

impl Running {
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
}
