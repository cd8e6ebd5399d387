//! The Raft loop of a node: passes inputs to [`member::machine::Machine`], and carries out its effects.

use std::path::Path;
use std::sync::atomic::Ordering::Release;
use std::time::Duration;

use datadir::repair::Marker;
use member::confirmation::Confirmation;
use member::health::State;
use member::machine::{Action as Effect, Actions, Event as Input, Facts};
use member::{Forwarded, Leadership, Transfer, TransferReason};
use types::MemberId;

use super::{Action, Node, Running, StopReason, TICK, apply, leases, log};
use crate::context::Context;
use crate::coverage::Situation;
use crate::damage::MEMBER_DIR;
use crate::stalls;

impl Node {
    /// Delivers inputs to the Raft loop in the order in which they were sent, like a channel between threads.
    pub(super) fn send_to_raft(
        &self,
        running: &mut Running,
        ctx: &mut Context,
        delay: u64,
        inputs: Vec<Input>,
    ) {
        running.last_input_at = running.last_input_at.max(ctx.now + delay);
        let wait = running.last_input_at - ctx.now;
        self.after(ctx, wait, Action::Inputs(inputs));
    }

    /// Passes one input to the member and carries out the resulting effects.
    pub(super) fn input(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        input: Input,
    ) -> Result<(), StopReason> {
        self.inputs(running, ctx, vec![input])
    }

    pub(super) fn inputs(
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
    pub(super) fn drive(&mut self, running: &mut Running, ctx: &mut Context) -> Result<(), StopReason> {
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

    pub(super) fn facts(&self, running: &Running, ctx: &Context) -> Facts {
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
}
