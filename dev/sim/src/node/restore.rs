//! Restores a node from a backup with the code of `etcdutl snapshot restore`.

use std::path::Path;
use std::sync::Arc;

use env::sim::{SimDisk, Survival};
use env::{Disk, OpenMode, Random};

use super::{Node, StopReason};
use crate::backup::Backup;
use crate::context::{Context, Event};
use crate::profile::{MS, SECOND};
use crate::random::Draw;

const FILE: &str = "backup.db";

/// The state of a node before it was restored by mistake.
pub(super) struct OriginalData {
    disk: SimDisk,
    initial_cluster: String,
}

impl Node {
    /// Stops the member and replaces its data directory with one restored from `backup`. `initial_cluster` lists the
    /// members of the restored cluster, and `bump` is added to the revision.
    pub(crate) fn restore(
        &mut self,
        ctx: &mut Context,
        backup: &Backup,
        initial_cluster: &str,
        bump: i64,
    ) -> Result<(), StopReason> {
        let disk = SimDisk::new();
        let file = disk.open(Path::new(FILE), OpenMode::CreateNew(0o600))?;
        file.write_at(&backup.file, 0)?;
        let bump = bump.to_string();
        let mut args = vec![FILE, "--skip-hash-check", "--data-dir", "data", "--name", &self.name];
        args.extend(["--initial-advertise-peer-urls", &self.url, "--initial-cluster", initial_cluster]);
        args.extend(["--initial-cluster-token", "sim", "--initial-memory-map-size", "1000000"]);
        if bump != "0" {
            args.extend(["--mark-compacted", "--bump-revision", &bump]);
        }
        etcdutl::restore(Arc::new(disk.clone()), &args)?;
        self.exit_process(ctx);
        // Cut the power as soon as etcdutl has finished, to check that it synced everything it wrote.
        self.disk = disk.crash(Survival::Random(ctx.random.next_u64()));
        (self.initial_cluster, self.release) = (initial_cluster.to_owned(), backup.release);
        (self.existing, self.original_data) = (None, None);
        self.stored_publications.clear();
        self.acknowledged = Default::default();
        (self.disk_fault, self.paused_until, self.applied_before) = (false, 0, 0);
        Ok(())
    }

    /// Restores the member while its cluster keeps running, and sets its original data aside.
    pub(crate) fn restore_by_mistake(
        &mut self,
        ctx: &mut Context,
        backup: &Backup,
        initial_cluster: &str,
    ) -> Result<(), StopReason> {
        let survival = Survival::Random(ctx.random.next_u64());
        self.crash(ctx, survival);
        let (disk, own_cluster) = (self.disk.clone(), self.initial_cluster.clone());
        self.restore(ctx, backup, initial_cluster, 0)?;
        self.original_data = Some(OriginalData { disk, initial_cluster: own_cluster });
        Ok(())
    }

    /// Returns whether the node runs on a backup that was restored by mistake. Such a node's Raft log and storage
    /// schema come from the backup, so they reflect neither the cluster nor the node's original data.
    pub(crate) fn is_restored_by_mistake(&self) -> bool {
        !self.removed && self.original_data.is_some()
    }

    /// Gives a member its original data back after the cluster has refused to admit it.
    pub(super) fn undo_restore(&mut self, ctx: &mut Context, reason: &dyn std::error::Error) {
        let Some(OriginalData { disk, initial_cluster }) = self.original_data.take() else { return };
        ctx.note("kept-out", &[self.slot as u64], || format!("{}: {reason}", self.name));
        ctx.stats.kept_out += 1;
        self.exit_process(ctx);
        (self.disk, self.initial_cluster) = (disk, initial_cluster);
        // A fault that was scheduled on the discarded disk no longer applies.
        self.disk_fault = false;
        let delay = ctx.random.between(10 * MS, SECOND);
        ctx.after(delay, Event::Start(self.slot));
    }
}
