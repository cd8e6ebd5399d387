//! Fast failover: the reports that a peer is down, and the check that each voter relies only on its own reports.
//!
//! When a member stops, its peers usually get a true report, each after its own delay. They get none if the machine
//! vanished or the link is blocked. During the fault phase, members also get false reports about a running leader.
//! Members differ in whether fast failover is enabled.
//!
//! These choices come from a separate random generator, so `--without fast-failover` changes nothing else in a run.

use std::collections::BTreeSet;

use env::{Random, SeededRandom};
use member::machine::{Event as Input, Machine};
use proto::raftpb::{Message, MessageType};
use types::MemberId;

use crate::context::{Context, Event};
use crate::node::{Action, Node};
use crate::oracle::CheckResult;
use crate::profile::{MS, SECOND};
use crate::random::Draw;
use crate::trace::mix;

/// The settings and the random choices of fast failover in one run.
pub(crate) struct Failover {
    random: SeededRandom,
    /// Bit n is set if the member in slot n, modulo 64, has fast failover enabled.
    enabled: u64,
    /// The mean interval between false reports, or 0 for none.
    false_report_every: u64,
}

impl Failover {
    pub(crate) fn draw(seed: u64, is_enabled: bool) -> Self {
        let mut random = SeededRandom::new(mix(seed, 1));
        let some = random.next_u64() | random.next_u64();
        let enabled = if is_enabled { random.pick(&[u64::MAX, u64::MAX, some]) } else { 0 };
        let false_report_every = if is_enabled { random.pick(&[0, 0, SECOND, 4 * SECOND]) } else { 0 };
        Self { random, enabled, false_report_every }
    }

    /// Returns the value of `--fast-failover` for the member in this slot.
    pub(crate) fn is_enabled(&self, slot: usize) -> bool {
        self.enabled >> (slot % 64) & 1 == 1
    }
}

/// Tells the running members that the process of member `peer`, in slot `from`, has ended.
pub(crate) fn process_ended(ctx: &mut Context, from: usize, peer: MemberId) {
    let has_machine_vanished = ctx.failover.random.percent(30);
    if has_machine_vanished || ctx.failover.enabled == 0 {
        return;
    }
    let reachable = ctx.contacts.keys().filter_map(|id| ctx.contact(from, *id));
    for slot in reachable.map(|contact| contact.slot).collect::<Vec<_>>() {
        report(ctx, slot, peer);
    }
}

/// Schedules a report. It takes one trip for the closed connection and a round trip for the refused one.
fn report(ctx: &mut Context, slot: usize, peer: MemberId) {
    let (fastest, slowest) = ctx.profile.latency;
    let random = &mut ctx.failover.random;
    let delay = random.between(3 * fastest, 3 * slowest) + random.pick(&[0, 0, 0, 10 * MS, 100 * MS]);
    ctx.after(delay, Event::PeerDown { slot, peer });
}

/// Passes a report to the member that now runs on `node`.
pub(crate) fn deliver(ctx: &mut Context, node: &mut Node, peer: MemberId) {
    ctx.note("peer-down", &[node.slot as u64, peer.0], || format!("{} about {:x}", node.name, peer.0));
    node.act(ctx, Action::Inputs(vec![Input::PeerDown(peer)]));
}

/// Schedules the next false reports.
pub(crate) fn schedule(ctx: &mut Context) {
    let every = ctx.failover.false_report_every * ctx.profile.time_scale;
    if every > 0 && ctx.in_fault_phase() && !ctx.profile.episodes {
        let delay = ctx.failover.random.between(every / 4, every * 2);
        ctx.after(delay, Event::FalseReports);
    }
}

/// Tells some followers that their leader is down, whether or not it is.
pub(crate) fn report_falsely(ctx: &mut Context, nodes: &[Node]) {
    schedule(ctx);
    for node in nodes {
        let Some(running) = &node.running else { continue };
        if ctx.in_fault_phase() && ctx.failover.random.percent(40) {
            ctx.stats.false_reports += 1;
            report(ctx, node.slot, running.leadership.leader);
        }
    }
}

/// Checks that a member grants no pre-vote while it must protect its leader. That duty begins with each message from
/// the leader. It ends after an election timeout, or when a member with fast failover gets a report about that leader.
pub(crate) struct VoterCheck {
    election_ticks: u32,
    trusts_reports: bool,
    /// The protected leader, its term, and the remaining ticks.
    protected: Option<(u64, u64, u32)>,
    /// The sender and term of each pre-vote request that arrived while no leader was protected.
    grantable: BTreeSet<(u64, u64)>,
}

impl VoterCheck {
    pub(crate) fn new(ctx: &Context, slot: usize) -> Self {
        Self {
            election_ticks: ctx.profile.election_ticks,
            trusts_reports: ctx.profile.pre_vote && ctx.failover.is_enabled(slot),
            protected: None,
            grantable: BTreeSet::new(),
        }
    }

    /// Records an input that `member` is about to handle.
    pub(crate) fn input(&mut self, member: &Machine, input: &Input) {
        match input {
            Input::Tick(_) => {
                let ticked = self.protected.map(|(leader, term, ticks)| (leader, term, ticks - 1));
                self.protected = ticked.filter(|(.., ticks)| *ticks > 0);
            }
            Input::Campaign => self.protected = None,
            Input::PeerDown(peer) if self.trusts_reports => {
                self.protected.take_if(|(leader, ..)| *leader == peer.0);
            }
            Input::Message(message) => match message.r#type() {
                MessageType::MsgApp | MessageType::MsgHeartbeat if message.term() >= member.term() => {
                    self.protected = Some((message.from(), message.term(), self.election_ticks));
                }
                // Raft grants a delayed request from the member that it has voted for in this term. That grant cannot
                // lead to a higher term, so it does not endanger the leader.
                MessageType::MsgPreVote
                    if message.term() == member.term()
                        || self.protected.is_none_or(|(_, term, _)| term < member.term()) =>
                {
                    self.grantable.insert((message.from(), message.term()));
                }
                _ => {}
            },
            _ => {}
        }
    }

    /// Checks a message that the member sends.
    pub(crate) fn sent(&self, message: &Message) -> CheckResult {
        let is_grant = message.r#type() == MessageType::MsgPreVoteResp && !message.reject();
        match is_grant && !self.grantable.contains(&(message.to(), message.term())) {
            true => Err(format!(
                "{:x} granted a pre-vote for term {} without its own evidence that the leader is down",
                message.from(),
                message.term()
            )),
            false => Ok(()),
        }
    }
}
