//! Starts a member from the data on its node's disk.

use std::cell::Cell;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Release;
use std::time::Duration;

use backend::Backend;
use datadir::bootstrap::{self, Existing, Integrity};
use env::{Disk, Random};
use member::applying::{self, Applying};
use member::machine::Settings;
use member::{Leadership, RaftStatus};
use membership::InitialCluster;
use mvcc::watch::Hub;
use types::CompatVersion;

use super::{
    Action, FixedClock, Node, Running, StopReason, TICK, background, catch_up, health, leases, log,
    older_snapshot, requests, serve,
};
use crate::bugs::Bug;
use crate::context::{Contact, Context, Event};
use crate::coverage::Situation;
use crate::damage;
use crate::failover::VoterCheck;
use crate::profile::{MS, SECOND};
use crate::random::Draw;
use crate::stalls::{self, DurabilityCheck};

impl Node {
    /// Starts the member from the data on its disk.
    pub(crate) fn start(&mut self, ctx: &mut Context) {
        if self.removed || self.running.is_some() {
            return;
        }
        let survival = damage::interrupt_start(ctx, self);
        if let Err(reason) = self.try_start(ctx) {
            if !self.disk_fault && !self.is_victim(ctx) {
                return ctx.fail(format!("{} cannot start: {reason}", self.name));
            }
            let was_interrupted = self.disk_fault;
            ctx.note("no start", &[self.slot as u64], || format!("{}: {reason}", self.name));
            self.crash(ctx, survival);
            if self.is_victim(ctx) && !was_interrupted {
                let helped = self.help_repair(ctx);
                ctx.check(
                    helped.map_err(|error| format!("{} cannot be helped to start: {error}", self.name)),
                );
            }
            ctx.after(SECOND, Event::Start(self.slot));
        }
    }

    fn try_start(&mut self, ctx: &mut Context) -> Result<(), StopReason> {
        self.inject_index_bug(ctx)?;
        let options = self.options(ctx);
        let clock: Arc<dyn env::Clock> = Arc::new(FixedClock(self.clock(ctx)));
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let existing = match &self.existing {
            Some(existing) if !wal::exists(&*disk, &options.wal_dir())? => {
                let initial = InitialCluster::parse(&self.initial_cluster)?;
                let members = initial.match_existing(&existing.members, membership::same_text)?;
                Some(Existing { cluster_id: existing.cluster_id, members })
            }
            _ => None,
        };
        let peers = health::Peers {
            ctx,
            slot: self.slot,
            barrier: self.barrier,
            wants_barrier: Cell::new(false),
            was_asked: Cell::new(false),
        };
        let settings = bootstrap::Settings {
            options: &options,
            integrity: Integrity::default(),
            sources: &peers,
            memory: None,
            cores: 1,
        };
        let no_wait = Arc::new(|| {});
        let parts = bootstrap::open(disk, &clock, settings, existing.as_ref(), no_wait);
        self.has_asked_peer = peers.was_asked.get();
        if peers.wants_barrier.get() {
            if !self.is_victim(ctx) {
                ctx.fail(format!("{} wants to replace its WAL, but its files were never damaged", self.name));
            }
            match ctx.has(Bug::CopyWithoutBarrier) {
                true => self.barrier = Some(0),
                false => self.request_barrier(ctx),
            }
        }
        self.count_repairs(ctx)?;
        let (parts, health) = (parts?, self.initial_health(ctx));
        self.report_rebuilt_entries(&parts, ctx)?;
        if self.barrier.take().is_some() {
            ctx.stats.wal_replacements += 1;
            ctx.oracle.forget_votes(parts.member_id.0, parts.member.term());
            self.has_damaged_wal = false;
        }
        self.starts += 1;
        ctx.check(self.acknowledged.check_start(&self.name, parts.member.progress().commit));
        let faults = parts.backend.check();
        if !faults.is_empty() && !self.is_victim(ctx) {
            return Err(format!("the database is damaged: {faults:?}").into());
        }
        let watch = mvcc::watch::Options {
            queue_responses: ctx.profile.watch_queue,
            seed: options.seed,
            ..Default::default()
        };
        let (hub, worker) = Hub::new(parts.store.clone(), watch);
        let (snapshot, applied) = (parts.snapshot_index, parts.applied);
        let is_behind_database = parts.applier.position_behind_database().is_some();
        ctx.stats.coverage.count_if(Situation::StartBehindReceivedDatabase, is_behind_database);
        let (id, revision) = (parts.member_id, parts.store.current_revision());
        ctx.slots.insert(id.0, self.slot);
        let space = ctx.profile.space(self.slot);
        let (shared, backend, is_outvoted) =
            (parts.shared.clone(), parts.backend.clone(), health.outvoted_by.is_some());
        if is_outvoted && !ctx.has(Bug::CopyFromQuarantinedPeer) {
            backend.withhold_snapshots();
        }
        let contact = Contact { slot: self.slot, release: self.release, shared, space, backend, is_outvoted };
        ctx.contacts.insert(id, contact);
        self.member_id = Some(id);
        // A single-member cluster has no peers to ask.
        let is_admitted = !(parts.is_restored && parts.member.has_peers()) || ctx.has(Bug::AdmitRestored);
        ctx.note("start", &[self.slot as u64, applied, revision as u64], || {
            let progress = parts.member.progress();
            format!("{} as {:x} from snapshot {snapshot}, {progress:?}, revision {revision}", self.name, id.0)
        });
        let seed = options.seed;
        let options = applying::Options {
            lease_extension: Duration::from_micros(TICK * u64::from(ctx.profile.election_ticks)),
            snapshot_count: ctx.profile.snapshot_count,
            compaction_batch: ctx.profile.compaction_batch,
        };
        let stored = parts.applier.position();
        let mut member = parts.member;
        member.configure(self.settings(ctx));
        let max_catch_up_bytes =
            if ctx.profile.wal_catch_up { catch_up::configure(&mut member, seed) } else { 0 };
        // The WAL is written on this thread, so a commit that waited for it would never end.
        parts.backend.stop_waiting_for_wal();
        let mut rules = Applying::new(options, parts.applier, parts.shared.clone(), snapshot);
        if let Some(Bug::Member(bug)) = ctx.bug {
            member.plant(bug);
            rules.plant(bug);
        }
        if let Some(Bug::Rule(bug)) = ctx.bug {
            member.plant_rule(bug);
        }
        parts.shared.prefix_quotas().set_bounds(crate::prefix_quotas::BOUNDS);
        ctx.stats.quota_restarts += u64::from(parts.shared.prefix_quotas().has_rules());
        let standing = RaftStatus::default();
        standing.applied.store(applied, Release);
        standing.applied_term.store(stored.term, Release);
        let mut running = Running {
            id,
            cluster: parts.cluster_id,
            release: self.release,
            is_admitted,
            member,
            max_catch_up_bytes,
            leases: leases::Leases::new(ctx.bug, seed),
            attempts: Vec::new(),
            rules: Some(rules),
            standing,
            backend: parts.backend,
            store: parts.store,
            shared: parts.shared,
            hub,
            leadership: Leadership::default(),
            health,
            voter_check: VoterCheck::new(ctx, self.slot),
            durability_check: DurabilityCheck::default(),
            awaiting_wal: Vec::new(),
            stalled_actions: Vec::new(),
            was_blocked_leader: false,
            effects: VecDeque::new(),
            deferred_inputs: Vec::new(),
            worker,
            watch_at: None,
            preparer: parts.wal.preparer(),
            wal: parts.wal,
            lookup: wal::EntryLookup::new(Arc::new(self.disk.clone()), &Self::wal_dir()),
            purged_below: 0,
            may_read_purged: false,
            log: log::Log::new(snapshot, ctx.bug),
            work: VecDeque::new(),
            applying: false,
            stored_index: stored.index,
            older_snapshots: older_snapshot::OlderSnapshots::starting_at(stored.index),
            obsolete_below: 0,
            compactions: parts.resume_compaction.into_iter().collect(),
            serving: serve::Serving::new(id, self.slot, self.epoch, clock.unix()),
            requests: requests::Requests::new(ctx),
            background: background::BackgroundTasks::default(),
            space: None,
            ticks: 0,
            last_input_at: 0,
        };
        let first_tick = ctx.random.below(TICK);
        self.after(ctx, first_tick, Action::Tick);
        let first_commit = ctx.random.below(ctx.profile.commit_interval);
        self.after(ctx, first_commit, Action::Commit);
        if self.is_victim(ctx) {
            self.after(ctx, health::INTERVAL, Action::Health);
        }
        // A single member can repair any damage to its database only from a complete WAL.
        if !self.is_victim(ctx) || ctx.profile.nodes > 1 {
            self.after(ctx, 3 * SECOND, Action::Purge);
        }
        self.start_background_tasks(&mut running, ctx);
        if ctx.profile.prepares_log {
            self.after(ctx, MS, Action::Prepare);
        }
        if !running.compactions.is_empty() {
            self.after(ctx, ctx.profile.compaction_pause, Action::Compact);
        }
        let result = self.drive(&mut running, ctx);
        self.running = Some(Box::new(running));
        result
    }

    pub(super) fn options(&self, ctx: &mut Context) -> bootstrap::Options {
        let profile = &ctx.profile;
        bootstrap::Options {
            name: self.name.clone(),
            data_dir: PathBuf::from("data"),
            wal_dir: None,
            initial_cluster: self.initial_cluster.clone(),
            initial_cluster_token: "sim".to_owned(),
            advertise_peer_urls: vec![self.url.clone()],
            compat: self.release,
            quota: ::apply::Quota::Off,
            heartbeat: Duration::from_micros(TICK),
            election_ticks: profile.election_ticks,
            pre_vote: profile.pre_vote,
            catch_up_entries: profile.catch_up_entries,
            max_learners: 2,
            backend_batch_limit: 10_000,
            compaction_batch_limit: profile.compaction_batch,
            checkpoint_interval: profile.checkpoints.then_some(Duration::from_secs(profile.time_scale)),
            persist_checkpoints: false,
            force_new_cluster: false,
            no_sync: ctx.bug == Some(Bug::NoSync),
            lock_memory: false,
            defragment_from_bytes: None,
            // Set a low threshold for shrinking the database file, because simulated databases are small.
            shrink_from_bytes: 16 << 10,
            wal_segment_bytes: profile.segment_bytes,
            seed: ctx.random.next_u64(),
            tokens: Default::default(),
            bcrypt_cost: 4,
        }
    }

    pub(super) fn settings(&self, ctx: &Context) -> Settings {
        Settings {
            heartbeat: Duration::from_micros(TICK),
            fast_failover: ctx.failover.is_enabled(self.slot),
            max_unsynced_bytes: stalls::max_unsynced_bytes(ctx, self.slot),
            // A simulated member that has lost entries gets a peer's database before it starts again.
            abstains_through: None,
        }
    }

    /// Returns whether this node was created for a newly added member and has not been started yet.
    pub(crate) fn never_started(&self) -> bool {
        self.initial_cluster.is_empty()
    }

    /// Prepares the first start of a newly added member.
    pub(crate) fn join(&mut self, initial_cluster: String, release: CompatVersion, existing: Existing) {
        self.initial_cluster = initial_cluster;
        self.release = release;
        self.existing = Some(existing);
    }

    /// Injects the bugs that store a wrong consistent index.
    fn inject_index_bug(&self, ctx: &mut Context) -> Result<(), StopReason> {
        let path = Self::snap_dir().join("db");
        if self.applied_before == 0 || !self.disk.exists(&path)? {
            return Ok(());
        }
        let index = match ctx.bug {
            Some(Bug::ApplyTwiceAfterCrash) => {
                let stored = self.stored_index(&path)?;
                stored.saturating_sub(ctx.random.between(1, 3))
            }
            Some(Bug::IndexBeforeData) => self.applied_before.max(self.stored_index(&path)?),
            _ => return Ok(()),
        };
        let db = bolt::Db::open(Arc::new(self.disk.clone()), &path, bolt::Options::default())?;
        let mut tx = db.write()?;
        tx.create_bucket_if_missing(b"meta")?.put(b"consistent_index", &index.to_be_bytes())?;
        tx.commit()?;
        Ok(())
    }

    fn stored_index(&self, path: &Path) -> Result<u64, StopReason> {
        let backend = Backend::open(Arc::new(self.disk.clone()), path, backend::Options::default())?;
        Ok(backend.stored_consistent_position().index)
    }
}
