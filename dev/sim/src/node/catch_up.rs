//! Serving followers from the WAL. The members get so little memory for their Raft log that a short lag needs it.

use env::Random;
use member::catch_up::WalRead;
use member::machine::{Event, Machine};

use super::{Action, Node, Running, StopReason};
use crate::context::Context;
use crate::coverage::Situation;
use crate::profile::MS;
use crate::random::Draw;

/// Gives half of the members a small Raft log. Returns the limit on the kept WAL, which is small for some.
pub(super) fn configure(member: &mut Machine, seed: u64) -> u64 {
    let mut random = env::SeededRandom::new(seed);
    if random.percent(50) {
        let window_bytes = 1024 << random.below(4);
        member.limit_log_window(window_bytes, window_bytes);
    }
    if random.percent(20) { 4096 } else { u64::MAX }
}

impl Node {
    pub(super) fn start_wal_read(&self, running: &Running, ctx: &mut Context, read: WalRead) {
        let longest = if ctx.in_fault_phase() && ctx.random.percent(4) { 2000 * MS } else { MS };
        let delay = ctx.random.between(20, longest);
        self.after(ctx, delay, Action::ReadWal(read));

        // A read rarely outlives its leader's term by chance.
        if delay > 500 * MS
            && let Some(successor) = running.member.successors().first()
        {
            self.after(ctx, 0, Action::Inputs(vec![Event::TransferLeader(*successor)]));
        }
    }

    pub(super) fn read_wal(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        read: WalRead,
    ) -> Result<(), StopReason> {
        let is_needed = !running.member.catch_up().followers.is_empty();
        ctx.stats.coverage.count_if(Situation::CatchUpFromWal, is_needed);
        ctx.stats.coverage.count_if(Situation::WalReadOutlivesLeadership, !running.leadership.is_leader);

        // Entries that were only in memory when a follower began to need them may have been purged from the WAL.
        running.may_read_purged = running.member.progress().log.0 < running.purged_below;
        let completed = Box::new(read.perform(&mut running.lookup));
        running.member.step(ctx.instant(ctx.now), Event::WalRead(completed))?;
        self.drive(running, ctx)
    }

    pub(super) fn check_failed_wal_read(&self, running: &Running, ctx: &mut Context, error: &str) {
        if !(running.may_read_purged || self.disk_fault || self.is_victim(ctx)) {
            ctx.fail(format!("{} cannot read entries that it keeps for a follower: {error}", self.name));
        }
    }

    /// Purges the WAL, and checks that no entry is removed that a follower is known to need.
    pub(super) fn purge_wal(&self, running: &mut Running, ctx: &mut Context) -> Result<(), StopReason> {
        let status = running.member.catch_up();
        if wal::purge(&self.disk, &Self::wal_dir(), ".wal", 2, status.needed_from, &|| false)?.is_empty() {
            return Ok(());
        }

        running.purged_below = wal::segments(&self.disk, &Self::wal_dir())?[0].first_index;
        if status.wal_bytes > 0 && running.member.progress().log.0 < running.purged_below {
            ctx.fail(format!("{} has purged entries that it keeps for a follower", self.name));
        }
        Ok(())
    }
}
