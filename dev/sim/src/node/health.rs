//! Quarantine and repair on a node whose files get damaged. [`member::health`] and [`member::repair`] make the decisions,
//! as they do in the server.

use std::cell::Cell;
use std::io;
use std::path::Path;
use std::sync::Arc;

use datadir::bootstrap::{self, Integrity, Parts};
use datadir::repair::{CopyError, CopyRequest, Marker, Need, NoSources, Repair, Sources};
use env::Disk;
use env::sim::SimDisk;
use member::health::{self, Cause, PeerHealth, State};
use member::machine::Event as Input;
use member::repair::{DatabaseRepair, Facts, Step};
use proto::etcdserverpb as pb;
use types::{LogPosition, MemberId};

use super::apply::copy_database;
use super::{Action, Body, FixedClock, Node, Request, Running, StopReason, url};
use crate::bugs::Bug;
use crate::context::{Contact, Context, Event};
use crate::coverage::Situation;
use crate::damage::MEMBER_DIR;
use crate::profile::{MS, SECOND};
use crate::random::Draw;

/// The client number under which a member that is down asks a peer for a barrier.
pub(crate) const BARRIER_CLIENT: usize = usize::MAX - 1;
pub(super) const INTERVAL: u64 = 500 * MS;
/// The time for a successful repair, the restart and an election.
const REPAIR_TIME: u64 = 14 * SECOND;

/// What a running member knows about its own damage.
#[derive(Debug, Default)]
pub(crate) struct Health {
    pub(crate) state: State,
    /// The quorum whose hash differs from this member's.
    pub(crate) outvoted_by: Option<Vec<MemberId>>,
    repair: DatabaseRepair,
    /// `None` until the member acts on damage.
    rounds: Option<health::Rounds>,
}

/// The other nodes, as sources of a repair on the node in `slot`.
pub(super) struct Peers<'a> {
    pub(super) ctx: &'a Context,
    pub(super) slot: usize,
    /// An index at or after a barrier that was committed while the node was down.
    pub(super) barrier: Option<u64>,
    /// Set if the repair needs a barrier and has none. A start is one event, so it fails and is repeated later.
    pub(super) wants_barrier: Cell<bool>,
    pub(super) was_asked: Cell<bool>,
}

impl Sources for Peers<'_> {
    fn copy_from_peer(
        &self,
        peer_url: &str,
        request: &CopyRequest,
        write: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<(), CopyError> {
        self.was_asked.set(true);
        let unavailable = |reason: &dyn std::fmt::Display| CopyError::Unavailable(reason.to_string());
        let ctx = self.ctx;
        let found = ctx.contacts.iter().find(|(_, contact)| url(contact.slot) == peer_url);
        let found = found.and_then(|(id, _)| Some((*id, ctx.contact(self.slot, *id)?)));
        let (id, peer) = found.ok_or_else(|| unavailable(&"unreachable"))?;
        let is_accepted = request.sources.is_empty() || request.sources.contains(&id);
        if !is_accepted || (health_of(peer) == PeerHealth::Damaged && !ctx.has(Bug::CopyFromQuarantinedPeer))
        {
            return Err(unavailable(&"it is damaged too"));
        }
        let (position, bytes) = copy_database(&peer.backend).map_err(|error| unavailable(&error))?;
        let has_barrier = self.barrier.is_some_and(|index| position.index >= index);
        if request.after_barrier && !has_barrier {
            self.wants_barrier.set(self.barrier.is_none());
            if !ctx.has(Bug::CopyWithoutBarrier) {
                return Err(unavailable(&"it has not applied a barrier"));
            }
        }
        write(&bytes).map_err(CopyError::Write)
    }
}

fn health_of(peer: &Contact) -> PeerHealth {
    if peer.is_outvoted || !peer.backend.damage().is_empty() {
        PeerHealth::Damaged
    } else {
        PeerHealth::Sound
    }
}

impl Node {
    /// Returns whether the files of this node get damaged in this run.
    pub(crate) fn is_victim(&self, ctx: &Context) -> bool {
        self.slot < crate::damage::victims(&ctx.profile)
    }

    /// Counts and resets the repairs that the data directory records, so that their daily limit is never reached.
    pub(super) fn count_repairs(&self, ctx: &mut Context) -> Result<(), StopReason> {
        let ledger = Path::new(MEMBER_DIR).join("repairs");
        if !self.disk.exists(&ledger)? {
            return Ok(());
        }
        ctx.stats.repairs += 1;
        ctx.note("repaired", &[self.slot as u64], || self.name.clone());
        if !self.is_victim(ctx) {
            ctx.fail(format!("{} was repaired, but its files were never damaged", self.name));
        }
        Ok(self.disk.remove_file(&ledger)?)
    }

    /// Acts as the operator of a member that tries no repair, because its WAL is torn or damaged as well as its database.
    pub(super) fn help_repair(&self, ctx: &mut Context) -> Result<(), StopReason> {
        let options = self.options(ctx);
        let dir = options.wal_dir();
        if matches!(Marker::load(&self.disk, Path::new(MEMBER_DIR)), Some(Marker::WrongHash(_)))
            || self.disk.exists(&options.member_dir().join("quarantine.hash"))?
        {
            return self.discard_outvoted_data();
        }
        if self.has_asked_peer || !wal::exists(&self.disk, &dir)? {
            return Ok(());
        }

        let snapshot = wal::newest_valid_snapshot(&self.disk, &dir, |_| true)
            .ok()
            .flatten()
            .unwrap_or_default()
            .position;
        let snap_files = wal::snap::list(&self.disk, &options.snap_dir())?;
        let is_clean = wal::read(&self.disk, &dir, snapshot).is_ok_and(|log| {
            let last = snapshot.index + log.entries.len() as u64;
            !log.torn && snap_files.iter().all(|file| file.index <= last)
        });
        if is_clean && !self.has_damaged_wal && !wal::survey(&self.disk, &dir)?.has_gap {
            return Ok(());
        }

        ctx.note("helped", &[self.slot as u64], || self.name.clone());
        if ctx.profile.nodes > 1 {
            return Ok(Marker::LostEntries.save(&self.disk, Path::new(MEMBER_DIR))?);
        }

        // This removes the torn end. It stands for a salvage, which would start a new cluster.
        let settings = wal::Options { segment_bytes: options.wal_segment_bytes, ..Default::default() };
        wal::Wal::open(Arc::new(self.disk.clone()), &dir, snapshot, settings)?;
        Ok(())
    }

    /// Acts as an operator who keeps the quorum's data. The membership is fixed, so the member is not replaced: it loses its
    /// database, and is told to get a peer's.
    fn discard_outvoted_data(&self) -> Result<(), StopReason> {
        let member_dir = Path::new(MEMBER_DIR);
        Marker::LostEntries.save(&self.disk, member_dir)?;

        for path in ["snap/db", "quarantine.hash"].map(|name| member_dir.join(name)) {
            if self.disk.exists(&path)? {
                self.disk.remove_file(&path)?;
                self.disk.sync_dir(&self.disk.parent_of(&path))?;
            }
        }
        Ok(())
    }

    /// A repair from the WAL may be the first to apply a committed entry. The oracle must see every entry, so this
    /// repeats the replay on an empty member.
    pub(super) fn report_rebuilt_entries(&self, parts: &Parts, ctx: &mut Context) -> Result<(), StopReason> {
        let reported = ctx.oracle.last_applied();
        let has_whole_wal = ctx.profile.nodes == 1 || parts.snapshot_index == 0;
        if !self.is_victim(ctx) || !has_whole_wal || parts.applied <= reported {
            return Ok(());
        }

        let options = self.options(ctx);
        let clock: Arc<dyn env::Clock> = Arc::new(FixedClock(self.clock(ctx)));
        let settings = bootstrap::Settings {
            options: &options,
            integrity: Integrity::default(),
            sources: &NoSources,
            memory: None,
            cores: 1,
        };
        let mut replica = bootstrap::open(Arc::new(SimDisk::new()), &clock, settings, None, Arc::new(|| {}))?;

        let range = (LogPosition::default(), parts.backend.consistent_position());
        wal::read_committed(&self.disk, &options.wal_dir(), range, |entry| {
            let applied = replica.applier.apply(&entry, clock.now())?;
            if entry.index > reported {
                let revision = replica.store.current_revision();
                let events = applied.events.as_deref();
                let when = (ctx.now, parts.member.term());
                let result =
                    ctx.oracle.applied(&entry, applied.result.is_ok(), revision, events, false, when);
                ctx.check(result);
            }
            Ok(())
        })
    }

    /// Returns the state in which a member starts.
    pub(super) fn initial_health(&self, ctx: &Context) -> Health {
        let sound = Health { repair: DatabaseRepair::new(ctx.rule_bug()), ..Health::default() };
        match Marker::load(&self.disk, Path::new(MEMBER_DIR)) {
            Some(Marker::WrongHash(agreeing)) if !ctx.has(Bug::ForgetQuarantine) => {
                Health { state: State::Quarantined, outvoted_by: Some(agreeing), ..sound }
            }
            _ => sound,
        }
    }

    /// Asks a running peer to commit an entry that changes nothing.
    pub(super) fn request_barrier(&self, ctx: &mut Context) {
        let peers = ctx.contacts.keys().filter_map(|id| ctx.contact(self.slot, *id));
        let slots: Vec<usize> = peers.map(|peer| peer.slot).collect();
        if slots.is_empty() {
            return;
        }
        let request = pb::InternalRaftRequest { alarm: Some(Box::default()), ..Default::default() };
        let (op, body) = ((self.slot as u64) << 32 | self.starts, Body::Write(Box::new(request)));
        let request = Request { client: BARRIER_CLIENT, op, deadline: ctx.now + 7 * SECOND, body };
        let slot = ctx.damage.pick(&slots);
        ctx.after(MS, Event::Request { slot, request });
    }

    /// Handles the answer to [`Node::request_barrier`]. It counts only if the member has not run since it asked.
    pub(crate) fn barrier_applied(nodes: &mut [Self], ctx: &Context, op: u64) {
        let node = &mut nodes[(op >> 32) as usize];
        if node.starts == op & u64::from(u32::MAX) {
            node.barrier.get_or_insert(ctx.oracle.last_applied());
        }
    }

    /// Does one round of the server's scrub thread and health task.
    pub(super) fn check_health(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        self.after(ctx, INTERVAL, Action::Health);
        // During the fault phase, leave time for requests to meet the damage and for other faults to interfere.
        let is_prompt = |ctx: &mut Context| !ctx.in_fault_phase() || ctx.damage.percent(35);
        if is_prompt(ctx) {
            while running.backend.add_checksums(1 << 20)? {}
            let mut scrub = bolt::Scrub::default();
            while !scrub.is_finished() {
                running.backend.scrub(&mut scrub, 1 << 20)?;
            }
        }

        let cause = Cause::of(running.health.outvoted_by.clone(), running.knows_damage());
        match &cause {
            Some(cause) => self.decide_state(running, ctx, cause)?,
            None => (running.health.state, running.health.rounds) = (State::Sound, None),
        }

        let facts = Facts {
            now: self.clock(ctx),
            cause: cause.as_ref(),
            state: running.health.state,
            applied: running.applied(),
            would_be_refused: false,
            has_leader: running.leadership.leader.0 != 0,
        };
        match running.health.repair.step(facts) {
            Step::Prepare if is_prompt(ctx) => self.prepare(running, ctx),
            Step::Cancel => self.with_repair(ctx, |repair| repair.cancel()),
            Step::Restart { .. } => return Err("it restarts to install a sound database".into()),
            Step::Idle if running.health.outvoted_by.is_some() && is_prompt(ctx) => {
                self.discard_outvoted_data()?;
                return Err("the operator discards its data".into());
            }
            Step::Prepare | Step::AwaitApplied(_) | Step::Idle => {}
        }
        Ok(())
    }

    fn decide_state(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        cause: &Cause,
    ) -> Result<(), StopReason> {
        let voters: Vec<MemberId> = running.shared.cluster().voters().map(|voter| voter.id).collect();
        let others = ctx.contacts.keys().filter(|id| **id != running.id);
        let peers: Vec<_> =
            others.filter_map(|id| Some((*id, health_of(ctx.contact(self.slot, *id)?)))).collect();

        let is_first_round = running.health.rounds.is_none();
        let rounds = running.health.rounds.get_or_insert_with(|| health::Rounds::new(ctx.rule_bug()));
        let decision = rounds.decide(cause, voters, &peers, &running.member.successors());
        ctx.stats.quarantines += u64::from(decision.state == State::Quarantined && is_first_round);
        running.health.state = decision.state;
        if let Some(successor) = decision.successor {
            self.input(running, ctx, Input::TransferLeader(successor))?;
        }
        self.check_transfer(running, ctx, &peers);
        Ok(())
    }

    /// Checks that a quarantined leader is transferring leadership to a sound voter, if it knows one.
    fn check_transfer(&self, running: &Running, ctx: &mut Context, peers: &[(MemberId, PeerHealth)]) {
        let is_sound = |id: MemberId| peers.contains(&(id, PeerHealth::Sound));
        if running.health.state == State::Quarantined
            && running.member.successors().into_iter().any(is_sound)
            && !is_sound(MemberId(running.member.status().transferee))
        {
            ctx.fail(format!("{} is quarantined, but transfers leadership to no sound voter", self.name));
        }
    }

    fn prepare(&self, running: &mut Running, ctx: &mut Context) {
        let others = (0..ctx.profile.nodes).filter(|slot| *slot != self.slot);
        let need = Need {
            cause: Cause::Pages,
            ids: wal::Metadata { member: running.id, cluster: running.cluster },
            applied: running.backend.consistent_position(),
            peer_urls: others.map(url).collect(),
        };
        let attempt =
            running.health.repair.attempt(running.health.state, running.shared.cluster().members().len());
        // The disk may lack the space for a second database.
        let prepared = if ctx.in_fault_phase() && ctx.damage.percent(40) {
            Err("no free space".to_owned())
        } else {
            let state = running.backend.committed_state();
            self.with_repair(ctx, |repair| repair.perform(attempt, &need, &state))
                .map_err(|refusal| refusal.to_string())
        };
        ctx.note("prepare", &[self.slot as u64], || format!("{} {attempt:?}: {prepared:?}", self.name));
        ctx.stats.coverage.count_if(Situation::RepairWhileRunning, prepared.is_ok());

        match prepared {
            Ok(index) => running.health.repair.prepared(attempt, index),
            Err(_) => {
                let pause = running.health.repair.failed(self.clock(ctx));
                // Only an attempt after the cluster has settled must succeed.
                if ctx.now < ctx.profile.clients_until {
                    ctx.profile.end = ctx.profile.end.max(ctx.now + pause.as_micros() as u64 + REPAIR_TIME);
                }
            }
        }
    }

    fn with_repair<T>(&self, ctx: &mut Context, work: impl FnOnce(Repair<'_>) -> T) -> T {
        let (options, clock) = (self.options(ctx), FixedClock(self.clock(ctx)));
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let sources = Peers {
            ctx,
            slot: self.slot,
            barrier: None,
            wants_barrier: Cell::new(false),
            was_asked: Cell::new(false),
        };
        let integrity = Integrity::default();
        work(Repair { disk: &disk, clock: &clock, options: &options, integrity, sources: &sources })
    }
}
