//! Sends and receives the Raft messages of a node.

use bytes::Bytes;
use member::machine::Event as Input;
use prost::Message;
use proto::raftpb;
use types::MemberId;

use super::{Action, Node, Running, Stage, StopReason, apply};
use crate::bugs::Bug;
use crate::context::{Context, Packet};
use crate::coverage::Situation;
use crate::profile::{MS, SECOND};
use crate::random::Draw;

impl Node {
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
        let is_recipient = packet.cluster == running.cluster && message.to() == running.id.0;
        if running.shared.cluster().is_removed(sender) || !is_recipient || !running.is_admitted {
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

    pub(super) fn send(&mut self, running: &mut Running, ctx: &mut Context, message: raftpb::Message) {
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
}
