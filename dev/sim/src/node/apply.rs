//! Entry application, snapshots and compaction on a node, as directed by [`member::applying`].

use std::collections::VecDeque;
use std::io::Read;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

use apply::{Applied, ApplyError, FollowUp, Reply};
use bytes::Bytes;
use env::Random;
use member::applying::{ApplyHooks, Applying, DueSnapshot};
use member::machine::Event as Input;
use member::{Leadership, RaftStatus};
use mvcc::RevisionEvents;
use prost::Message;
use proto::{etcdserverpb as pb, raftpb};
use types::{Entry, EntryKind, LogPosition, MemberId, RequestId, Snapshot};

use super::acknowledged::Acknowledgement;
use super::older_snapshot::{self, OlderSnapshots};
use super::{Action, Node, Running, Stage, StopReason};
use crate::bugs::Bug;
use crate::context::{Context, Event, Packet};
use crate::coverage::Situation;
use crate::prefix_quotas;
use crate::profile::{MS, SECOND};
use crate::random::Draw;

#[derive(Debug)]
pub(super) enum Work {
    Entries(VecDeque<Entry>),
    Leadership(Leadership),
    /// A received snapshot whose WAL record is durable.
    Install(Snapshot),
    /// A snapshot message to which the database still has to be attached.
    SendSnapshot(Box<raftpb::Message>),
}

impl Work {
    pub(super) fn changes_membership(&self) -> bool {
        self.last_membership_change().is_some()
    }

    fn last_membership_change(&self) -> Option<u64> {
        let Self::Entries(entries) = self else { return None };
        entries.iter().rfind(|entry| entry.kind != EntryKind::Normal).map(|entry| entry.index)
    }

    /// Returns whether this work commits the database, and that commit would have to wait for the WAL.
    fn waits_for_wal(&self, running: &Running) -> bool {
        match self {
            Self::Install(_) | Self::SendSnapshot(_) => running.commit_would_wait(),
            _ => self.last_membership_change().is_some_and(|index| !running.backend.is_durable_in_wal(index)),
        }
    }
}

impl Node {
    pub(super) fn wake_apply(&self, running: &mut Running, ctx: &mut Context) {
        if !std::mem::replace(&mut running.applying, true) {
            let delay = ctx.draw(ctx.profile.apply_latency);
            self.after(ctx, delay, Action::Apply);
        }
    }

    pub(super) fn apply_next(&mut self, running: &mut Running, ctx: &mut Context) -> Result<(), StopReason> {
        if running.work.front().is_some_and(|work| work.waits_for_wal(running)) {
            running.awaiting_wal.push(Action::Apply);
            return Ok(());
        }
        running.applying = false;
        match running.work.pop_front() {
            None => return Ok(()),
            Some(Work::Entries(mut entries)) => {
                let count = ctx.random.between(1, 64).min(entries.len() as u64) as usize;
                let rest = entries.split_off(count);
                if !rest.is_empty() {
                    running.work.push_front(Work::Entries(rest));
                }
                let mut entries: Vec<Entry> = entries.into();
                if ctx.has(Bug::ReorderApply) {
                    reorder(ctx, &mut entries);
                }
                if let Some(rules) = &running.rules {
                    let term = running.standing.applied_term.load(Acquire);
                    let applied = LogPosition { index: running.applied(), term };
                    running.older_snapshots.observe(rules, applied, &entries);
                }
                self.with_applying(running, ctx, |rules, apply_ctx| Ok(rules.apply(&entries, apply_ctx)?))?;
                ctx.stats.applied_ahead += u64::from(running.durability_check.is_pending(running.applied()));
            }
            Some(Work::Leadership(leadership)) => {
                self.with_applying(running, ctx, |rules, apply_ctx| {
                    rules.lead(leadership, apply_ctx);
                    Ok(())
                })?;
            }
            Some(Work::Install(snapshot)) => self.install(running, ctx, &snapshot)?,
            Some(Work::SendSnapshot(message)) => self.send_snapshot(running, ctx, *message)?,
        }
        if !running.work.is_empty() {
            self.wake_apply(running, ctx);
        }
        Ok(())
    }

    /// Runs a step of the apply state machine and carries out its effects.
    fn with_applying(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        run: impl FnOnce(&mut Applying, &mut ApplyContext<'_>) -> Result<(), StopReason>,
    ) -> Result<(), StopReason> {
        let Some(mut rules) = running.rules.take() else { return Ok(()) };
        let mut apply_ctx = ApplyContext {
            node: self,
            running,
            ctx,
            index: 0,
            inputs: Vec::new(),
            answers: Vec::new(),
            acknowledgements: Vec::new(),
        };
        let result = run(&mut rules, &mut apply_ctx);
        let ApplyContext { inputs, .. } = apply_ctx;
        running.rules = Some(rules);
        result?;
        if ctx.profile.prefix_quotas {
            self.check_prefix_quotas(running, ctx);
        }
        if !inputs.is_empty() {
            let delay = ctx.draw((1, 100));
            self.send_to_raft(running, ctx, delay, inputs);
        }
        self.answer_reads(running, ctx)
    }

    /// Lets the member count some keys, as its background task would, and compares its counts with its records.
    fn check_prefix_quotas(&self, running: &Running, ctx: &mut Context) {
        let quotas = running.shared.prefix_quotas();
        for _ in 0..ctx.random.pick(&[0, 1, 3, 20]) {
            quotas.count_step(&running.store);
        }
        match prefix_quotas::check(quotas, &running.store) {
            Ok(checked) => ctx.stats.quota_checks += checked,
            // The member counts again after its repair.
            Err(_) if running.knows_damage() => {}
            Err(finding) => ctx.fail(format!("{}: {finding}", self.name)),
        }
    }

    fn install(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        snapshot: &Snapshot,
    ) -> Result<(), StopReason> {
        let index = snapshot.position.index;
        if !running.log.has_snapshot(index) {
            ctx.fail(format!("{} installs snapshot {index}, which is not recorded in its WAL", self.name));
        }

        let conf_state = &snapshot.conf_state;
        let promotes =
            running.shared.cluster().learners().any(|learner| conf_state.voters.contains(&learner.id.0));
        ctx.stats.coverage.count_if(Situation::SnapshotPromotesLearner, promotes);
        ctx.stats.coverage.count_if(Situation::SnapshotWithSeveralLearners, conf_state.learners.len() > 1);

        let received = Self::snap_dir().join(wal::snap::db_file_name(index));
        self.with_applying(running, ctx, |rules, apply_ctx| {
            Ok(rules.install(&received, snapshot, apply_ctx)?)
        })?;
        running.stored_index = running.backend.consistent_position().index;
        running.older_snapshots = OlderSnapshots::starting_at(running.stored_index);
        if running.stored_index > index && ctx.random.percent(50) {
            let (delay, rest) = (ctx.random.below(20 * MS), ctx.random.between(10 * MS, 200 * MS));
            self.after(ctx, delay, Action::PowerCut(rest));
        }

        ctx.stats.snapshots += 1;
        ctx.stats.quota_snapshots += u64::from(running.shared.prefix_quotas().has_rules());
        ctx.note("install", &[self.slot as u64, index], || format!("{} snapshot {index}", self.name));
        running.obsolete_below = running.obsolete_below.max(index);
        Ok(())
    }

    /// Attaches the current database to a snapshot message and sends the message. The database may be newer than the
    /// snapshot that Raft asked for.
    fn send_snapshot(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        mut message: raftpb::Message,
    ) -> Result<(), StopReason> {
        let peer = MemberId(message.to());
        let (position, db) = match copy_database(&running.backend) {
            Err(_) if running.knows_damage() || running.health.outvoted_by.is_some() => {
                let report = Input::SnapshotReport { to: peer, delivered: false };
                self.after(ctx, 50 * MS, Action::Inputs(vec![report]));
                return Ok(());
            }
            copy => copy?,
        };
        let Some(rules) = &running.rules else { return Ok(()) };
        let mut snapshot = older_snapshot::choose(running, ctx, rules.describe(position));
        snapshot.position.index += u64::from(ctx.has(Bug::SnapshotIndexAhead));
        message.snapshot = Some(consensus::snapshot_to_wire(snapshot));
        let packet = Packet {
            bytes: message.encode_to_vec().into(),
            cluster: running.cluster,
            is_heartbeat: false,
            db: Some(Rc::new(db)),
        };

        if self.stalled.contains(&Stage::SnapshotSend) {
            running.wait_for_stage(ctx, Stage::SnapshotSend, Action::SendSnapshot { to: peer, packet });
        } else {
            self.transmit_snapshot(ctx, peer, packet);
        }
        Ok(())
    }

    /// Sends a snapshot, and reports the outcome to Raft.
    pub(super) fn transmit_snapshot(&self, ctx: &mut Context, peer: MemberId, packet: Packet) {
        let sent = ctx.slots.get(&peer.0).copied().is_some_and(|to| ctx.send(self.slot, to, packet, true));
        let delay = if sent { 50 * MS } else { SECOND };
        let report = Input::SnapshotReport { to: peer, delivered: sent };
        self.after(ctx, delay, Action::Inputs(vec![report]));
    }

    pub(super) fn compact_next(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        let Some(job) = running.compactions.front_mut() else { return Ok(()) };
        let (commits, has_ended) = match running.store.compaction_step(job) {
            Ok(step) => (step.commit, step.finished),
            Err(_) if running.knows_damage() => (false, true),
            Err(error) => return Err(error.into()),
        };
        if commits {
            running.try_commit()?;
        }
        if has_ended {
            running.compactions.pop_front();
        }
        if !running.compactions.is_empty() {
            let pause = ctx.profile.compaction_pause;
            self.after(ctx, pause, Action::Compact);
        }
        Ok(())
    }
}

/// Returns the position and the bytes of a snapshot of the database.
pub(super) fn copy_database(backend: &backend::Backend) -> Result<(LogPosition, Vec<u8>), StopReason> {
    let mut image = backend.snapshot()?;
    let mut bytes = Vec::with_capacity(image.size() as usize);
    image.read_to_end(&mut bytes)?;
    Ok((image.position(), bytes))
}

/// Implements [`ApplyHooks`] for a simulated node: the callbacks through which the apply state machine has its effects.
struct ApplyContext<'a> {
    node: &'a mut Node,
    running: &'a mut Running,
    ctx: &'a mut Context,
    /// The index of the entry that is being applied.
    index: u64,
    /// Inputs to pass to the Raft loop afterwards.
    inputs: Vec<Input>,
    answers: Vec<(RequestId, Result<Reply, ApplyError>)>,
    /// The successes among `answers`. A failed commit can still stop the member before it delivers them.
    acknowledgements: Vec<(EntryKind, Acknowledgement)>,
}

impl ApplyHooks for ApplyContext<'_> {
    fn now(&mut self) -> Duration {
        self.node.clock(self.ctx)
    }

    fn standing(&self) -> &RaftStatus {
        &self.running.standing
    }

    fn applied(&mut self, entry: &Entry, applied: &Applied) {
        let (running, ctx) = (&*self.running, &mut *self.ctx);
        self.index = entry.index;
        let replayed = entry.index <= running.stored_index;
        let is_skipped_change = replayed && entry.kind == EntryKind::ConfChange;
        ctx.stats.coverage.count_if(Situation::MembershipChangeInReceivedDatabase, is_skipped_change);
        let (ok, revision) = (applied.result.is_ok(), running.store.current_revision());
        ctx.note("apply", &[self.node.slot as u64, entry.index, entry.term, revision as u64], || {
            let (name, kind) = (&self.node.name, applied.kind);
            format!("{name} {}/{} {kind:?} -> revision {revision}", entry.index, entry.term)
        });
        prefix_quotas::record_coverage(running.shared.prefix_quotas(), &running.store, applied, ctx);
        if ctx.has(Bug::CountRevokedKeysTwice)
            && let (Ok(Reply::LeaseRevoke(_)), Some(events)) = (&applied.result, &applied.events)
        {
            running.shared.prefix_quotas().observe(&running.store, events);
        }
        // The outcomes on a member with wrong data may differ. It answers no client.
        if running.health.outvoted_by.is_some() {
            return;
        }

        ctx.check(running.requests.check_applied(entry, applied.request));

        // A member that has removed itself exits, so it need not remember anything.
        let is_acknowledged = ok && applied.request.is_some_and(|id| running.requests.contains(id));
        if is_acknowledged && !running.shared.cluster().is_removed(running.id) {
            self.acknowledgements
                .push((entry.kind, Acknowledgement { at: ctx.now, index: entry.index, revision }));
            if ctx.profile.episodes {
                let delay = ctx.random.below(600 * MS);
                ctx.after(delay, Event::Acknowledged(self.node.slot));
            }
        }

        let when = (ctx.now, running.leadership.term);
        let result = ctx.oracle.applied(entry, ok, revision, applied.events.as_deref(), replayed, when);
        ctx.check(result);
    }

    fn follow_up(&mut self, follow_up: FollowUp) {
        let (node, running, ctx) = (&*self.node, &mut *self.running, &mut *self.ctx);
        match follow_up {
            FollowUp::Compact(job) => {
                ctx.stats.compactions += u64::from(ctx.oracle.last_applied() == self.index);
                if running.compactions.is_empty() {
                    let pause = ctx.profile.compaction_pause;
                    node.after(ctx, pause, Action::Compact);
                }
                running.compactions.push_back(job);
            }
            FollowUp::ConfChange { change } => {
                ctx.note("conf", &[node.slot as u64, change.node_id()], || {
                    format!("{} {change:?}", node.name)
                });
                self.inputs.push(Input::ConfChangeApplied(change));
            }
            FollowUp::ClusterVersionSet { .. } => node.after(ctx, 0, Action::Versions { again: false }),
            FollowUp::AttributesPublished { member } => {
                running.background.is_published |= member == running.id
            }
            _ => {}
        }
    }

    fn raise_no_space(&mut self, request: Option<RequestId>, result: Result<Reply, ApplyError>) {
        self.answers.extend(request.map(|id| (id, result)));
    }

    fn term_began(&mut self, leadership: Leadership) {
        self.running.requests.term_began(self.node, self.ctx, leadership);
        if leadership.is_leader {
            self.node.after(self.ctx, 0, Action::Versions { again: false });
        }
    }

    fn answer(&mut self, request: RequestId, result: Result<Reply, ApplyError>) {
        self.answers.push((request, result));
    }

    fn reached(&mut self, position: LogPosition) {
        self.running.serving.points.applied(position.index);
        self.inputs.push(Input::Applied(position.index));
    }

    fn publish(&mut self, events: Vec<Arc<RevisionEvents>>) {
        self.running.hub.publish(events);
        self.node.wake_watch(self.running, self.ctx);
    }

    fn deliver(&mut self, _: &[Entry], _: Duration) {
        for (kind, acknowledgement) in self.acknowledgements.drain(..) {
            self.node.acknowledged.record(kind, acknowledgement);
        }
        for (request, result) in self.answers.drain(..) {
            self.node.answer_proposal(self.running, self.ctx, request, result);
        }
    }

    fn save(&mut self, due: DueSnapshot) {
        let delay = self.ctx.draw((100, 20 * MS));
        self.node.after(self.ctx, delay, Action::Snapshot(due));
    }

    fn replaced(&mut self, _: usize) {
        if self.ctx.has(Bug::ForgetLeasesOnInstall) {
            self.running.shared.lessor.lock().restore([], []);
        }
        // The snapshot may already include the entry that publishes this member's attributes.
        let cluster = self.running.shared.cluster();
        let own = cluster.member(self.running.id);
        self.running.background.is_published |=
            own.is_some_and(|own| own.attributes == self.node.attributes());
        self.node.after(self.ctx, 0, Action::Versions { again: false });
        self.running.hub.resync();
        self.node.wake_watch(self.running, self.ctx);
    }
}

/// Encodes a request with this ID as the payload of a Raft entry.
pub(super) fn encode(id: u64, mut request: pb::InternalRaftRequest) -> Bytes {
    request.header = Some(pb::RequestHeader { id, ..Default::default() });
    request.encode_to_vec().into()
}

fn reorder(ctx: &mut Context, entries: &mut [Entry]) {
    let plain = |entry: &Entry| entry.kind == EntryKind::Normal && !entry.data.is_empty();
    if entries.len() < 2 || !ctx.random.percent(10) {
        return;
    }
    let at = ctx.random.below(entries.len() as u64 - 1) as usize;
    if plain(&entries[at]) && plain(&entries[at + 1]) {
        let data = std::mem::take(&mut entries[at].data);
        entries[at].data = std::mem::replace(&mut entries[at + 1].data, data);
    }
}
