//! Checks what a member still knows after a crash, without the help of its peers.
//!
//! - After any crash, it knows that the membership changes that it acknowledged are committed. The operator may have
//!   stopped a removed member on the strength of that response. The same holds for revocations and compactions.
//! - After its process is killed, `--force-new-cluster` keeps the writes that it acknowledged, except for the most recent.
//!   Its files also show them as committed, which etcd's `--force-new-cluster` needs. If its last fsync was fast,
//!   that also holds after a power failure.

use std::cell::Cell;
use std::sync::Arc;

use datadir::bootstrap::{self, Integrity};
use env::sim::{SimDisk, Survival};
use member::machine::{self, Actions};
use types::EntryKind;

use super::health::Peers;
use super::{FixedClock, Node, Stage, StopReason};
use crate::context::Context;
use crate::coverage::Situation;
use crate::oracle::CheckResult;
use crate::profile::{MS, SECOND};

/// `--force-new-cluster` may drop writes that are younger than this. It is upstream etcd's backend commit interval of
/// 100 ms, plus the time for the fsyncs that may be queued in the WAL writer.
const MAY_DROP: u64 = 200 * MS;

/// A response to a client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Acknowledgement {
    pub(super) at: u64,
    pub(super) index: u64,
    pub(super) revision: i64,
}

/// What the member on a node has acknowledged.
#[derive(Debug, Default)]
pub(super) struct Acknowledged {
    /// The writes since the member started.
    writes: Vec<Acknowledgement>,
    membership_change: Option<Acknowledgement>,
    /// The highest index of an answered [`member::durable_commit::DurableChange`].
    durable_change: u64,
    /// The time until which the WAL was slow or stalled.
    wal_delayed_until: u64,
    /// The end of the last fsync of the WAL.
    pub(super) synced_at: u64,
}

impl Acknowledged {
    pub(super) fn record(&mut self, kind: EntryKind, acknowledgement: Acknowledgement) {
        match kind {
            EntryKind::Normal => self.writes.push(acknowledgement),
            _ => self.membership_change = Some(acknowledgement),
        }
    }

    pub(super) fn record_durable_change(&mut self, index: u64) {
        self.durable_change = self.durable_change.max(index);
    }

    pub(super) fn wal_delayed(&mut self, until: u64) {
        self.wal_delayed_until = self.wal_delayed_until.max(until);
    }

    pub(super) fn crashed(&mut self, ctx: &mut Context) {
        let is_recent = self.membership_change.is_some_and(|change| ctx.now - change.at < SECOND);
        ctx.stats.coverage.count_if(Situation::CrashAfterMembershipChange, is_recent);
        self.writes.clear();
    }

    /// Checks the commit index with which the member starts.
    pub(super) fn check_start(&self, name: &str, commit: u64) -> CheckResult {
        if self.durable_change > commit {
            return Err(format!(
                "{name} forgot a revocation or compaction that it answered at entry {}: the commit index is {commit}",
                self.durable_change
            ));
        }

        match self.membership_change {
            Some(Acknowledgement { index, .. }) if index > commit => Err(format!(
                "{name} forgot an acknowledged membership change: it is entry {index}, but the commit index is {commit}"
            )),
            _ => Ok(()),
        }
    }
}

impl Node {
    /// Kills the process, and checks `--force-new-cluster` on a copy of its disk.
    pub(crate) fn kill(&mut self, ctx: &mut Context) {
        // Like etcd, `--force-new-cluster` refuses a received database whose last entries have not arrived.
        let lacks_entries = self.running.as_ref().is_some_and(|running| {
            running.backend.stored_consistent_position().index > running.member.progress().log.1
        });
        let required = self.last_settled_write(ctx).filter(|_| !lacks_entries);
        if let (Some(write), Some(running)) = (required, &self.running) {
            let is_last = running.member.progress().log.1 == write.index;
            let is_stored = running.backend.stored_consistent_position().index >= write.index;
            ctx.stats.coverage.count_if(Situation::ForcedRestartAfterLastWrite, is_last && !is_stored);
        }

        let stored_index =
            self.running.as_ref().map_or(0, |running| running.backend.stored_consistent_position().index);
        let delayed_until =
            self.acknowledged.wal_delayed_until.max(self.paused_until).max(self.wal_stalled_until);
        let was_slow = self.acknowledged.synced_at < delayed_until + MAY_DROP;
        let copy = self.disk.crash(if was_slow { Survival::Everything } else { Survival::Nothing });
        self.crash(ctx, Survival::Everything);

        let Some(write) = required else { return };
        let recorded = recorded_commit_index(&copy).max(stored_index);
        if recorded < write.index {
            ctx.fail(format!(
                "{} acknowledged entry {} at {} ms before it was killed, but its commit index is {recorded}",
                self.name,
                write.index,
                (ctx.now - write.at) / MS
            ));
        }

        match self.revision_after_forced_restart(ctx, Arc::new(copy)) {
            Ok(revision) if revision >= write.revision => {}
            Ok(revision) => ctx.fail(format!(
                "--force-new-cluster lost a write: {} has revision {revision}, but acknowledged {} at {} ms before it was killed",
                self.name,
                write.revision,
                (ctx.now - write.at) / MS
            )),
            Err(error) => ctx.fail(format!("--force-new-cluster failed on {}: {error}", self.name)),
        }
    }

    /// Returns the latest acknowledged write, of those that the member has had the time to record as committed.
    fn last_settled_write(&self, ctx: &Context) -> Option<Acknowledgement> {
        let settled = ctx.now.checked_sub(MAY_DROP)?;
        let delayed_until = self.acknowledged.wal_delayed_until.max(self.paused_until);
        if delayed_until > settled || self.stalled.contains(&Stage::Wal) {
            return None;
        }
        self.acknowledged.writes.iter().rfind(|write| write.at <= settled).copied()
    }

    /// Starts a copy of the member with `--force-new-cluster`, and applies its committed entries.
    fn revision_after_forced_restart(
        &self,
        ctx: &mut Context,
        disk: Arc<SimDisk>,
    ) -> Result<i64, StopReason> {
        let options = bootstrap::Options { force_new_cluster: true, ..self.options(ctx) };
        let clock: Arc<dyn env::Clock> = Arc::new(FixedClock(self.clock(ctx)));
        let peers = Peers {
            ctx,
            slot: self.slot,
            barrier: None,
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
        let mut parts = bootstrap::open(disk, &clock, settings, None, Arc::new(|| {}))?;
        parts.backend.stop_waiting_for_wal();

        parts.member.configure(self.settings(ctx));
        let Actions { durable_index, list } = parts.member.actions();
        parts.backend.set_durable_index(durable_index);
        for action in list {
            let machine::Action::Apply(entries) = action else { continue };
            for entry in &entries {
                parts.applier.apply(entry, clock.now())?;
            }
        }

        let voters: Vec<_> = parts.shared.cluster().voters().map(|voter| voter.id).collect();
        if voters != [parts.member_id] && !parts.shared.cluster().is_removed(parts.member_id) {
            return Err(format!("the voters are {voters:?}").into());
        }
        Ok(parts.store.current_revision())
    }
}

/// Returns the commit index in the WAL on `disk`, or 0 if that cannot be read.
fn recorded_commit_index(disk: &SimDisk) -> u64 {
    let read = || {
        let newest = wal::newest_valid_snapshot(disk, &Node::wal_dir(), |_| true)?.unwrap_or_default();
        wal::read(disk, &Node::wal_dir(), newest.position)
    };
    read().map_or(0, |replayed| replayed.hard_state.commit)
}
