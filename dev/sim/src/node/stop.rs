//! The ways in which a member's process ends or pauses.

use env::Random;
use env::sim::Survival;

use super::Node;
use crate::context::Context;
use crate::damage;
use crate::failover;
use crate::profile::MS;

impl Node {
    /// Cuts the node's power. `survival` decides which unsynced writes survive.
    pub(crate) fn crash(&mut self, ctx: &mut Context, survival: Survival) {
        ctx.stats.crashes += 1;
        self.acknowledged.crashed(ctx);
        let is_ahead = self
            .running
            .as_ref()
            .is_some_and(|running| running.durability_check.is_pending(running.applied()));
        ctx.stats.crashes_ahead += u64::from(is_ahead);
        ctx.note("crash", &[self.slot as u64], || format!("{} {survival:?}", self.name));
        self.applied_before = self.running.as_ref().map_or(0, |running| running.applied());
        self.exit_process(ctx);
        let has_lied = std::mem::take(&mut self.has_lying_wal);
        let loses_records = has_lied && damage::is_provable_loss(&self.disk, survival);
        self.has_damaged_wal |= loses_records;
        self.disk = self.disk.crash(if has_lied && !loses_records { Survival::Everything } else { survival });
        self.disk_fault = false;
        self.paused_until = 0;
    }

    /// Shuts the member down cleanly.
    pub(crate) fn stop(&mut self, ctx: &mut Context) {
        if let Some(running) = &self.running {
            // If the commit fails, the result is the same as if the process had been killed.
            let _ = running.backend.commit();
        }
        self.crash(ctx, Survival::Everything);
    }

    /// Stops the node permanently, because its member was removed.
    pub(crate) fn retire(&mut self, ctx: &mut Context) {
        ctx.note("retire", &[self.slot as u64], || self.name.clone());
        self.exit_process(ctx);
        self.removed = true;
    }

    /// Ends the member's process: drops its in-memory state and invalidates its pending events.
    pub(super) fn exit_process(&mut self, ctx: &mut Context) {
        self.epoch += 1;
        if let Some(running) = self.running.take() {
            ctx.contacts.remove(&running.id);
            failover::process_ended(ctx, self.slot, running.id);
        }
    }

    /// Pauses the process, as a VM migration or swapping does.
    pub(crate) fn pause(&mut self, ctx: &mut Context, duration: u64) {
        ctx.note("pause", &[self.slot as u64, duration], || {
            format!("{} for {} ms", self.name, duration / MS)
        });
        // A second pause must not shorten the first, because the timers that it deferred would still come late.
        self.paused_until = self.paused_until.max(ctx.now + duration);
        self.resume_order = ctx.random.next_u64();
    }
}
