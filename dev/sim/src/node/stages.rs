//! Stalls of single stages of a member. The actions of a stalled stage wait, while all other stages keep running.

use std::collections::BTreeSet;

use types::MemberId;

use super::apply::Work;
use super::{Action, Node, Running};
use crate::context::Context;
use crate::coverage::Situation;

/// A part of a member that can stall independently of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// No fsync of the WAL completes.
    Wal,
    Apply,
    /// No commit of the database completes.
    Backend,
    /// No snapshot is taken, for the member itself or for a follower.
    SnapshotBuild,
    /// No snapshot reaches a follower, and no transfer fails either.
    SnapshotSend,
}

impl Node {
    /// Stalls these stages, and resumes all others.
    pub(crate) fn set_stalled(&mut self, ctx: &mut Context, stages: BTreeSet<Stage>) {
        if self.stalled.contains(&Stage::Wal) {
            self.acknowledged.wal_delayed(ctx.now);
        }

        let resumes = !self.stalled.is_subset(&stages);
        self.stalled = stages;

        if let Some(running) = self.running.as_mut().filter(|_| resumes) {
            for action in std::mem::take(&mut running.stalled_actions) {
                self.after(ctx, 0, action);
            }
        }
    }

    /// Returns the stalled stage that `action` has to wait for, if there is one.
    pub(super) fn stalled_stage(&self, running: &Running, action: &Action) -> Option<Stage> {
        if self.stalled.is_empty() {
            return None;
        }

        let needed: &[Stage] = match action {
            Action::LogDone | Action::Written => &[Stage::Wal],
            Action::Commit | Action::CommitFor(_) | Action::Compact | Action::Defragment => &[Stage::Backend],
            Action::Snapshot(_) => &[Stage::Backend, Stage::SnapshotBuild],
            Action::SendSnapshot { .. } => &[Stage::SnapshotSend],
            Action::Apply => match running.work.front() {
                Some(Work::SendSnapshot(_)) => &[Stage::Apply, Stage::Backend, Stage::SnapshotBuild],
                Some(Work::Install(_)) => &[Stage::Apply, Stage::Backend],
                Some(work) if work.changes_membership() => &[Stage::Apply, Stage::Backend],
                _ => &[Stage::Apply],
            },
            _ => &[],
        };
        needed.iter().copied().find(|stage| self.stalled.contains(stage))
    }

    /// Returns whether this member has to deliver a snapshot to `peer`, and has not sent it yet.
    pub(crate) fn owes_snapshot_to(&self, peer: MemberId) -> bool {
        let is_unbuilt = |work: &Work| matches!(work, Work::SendSnapshot(message) if message.to() == peer.0);
        let is_unsent = |action: &Action| matches!(action, Action::SendSnapshot { to, .. } if *to == peer);

        self.running.as_ref().is_some_and(|running| {
            running.work.iter().any(is_unbuilt) || running.stalled_actions.iter().any(is_unsent)
        })
    }
}

impl Running {
    /// Keeps `action` until `stage` resumes.
    pub(super) fn wait_for_stage(&mut self, ctx: &mut Context, stage: Stage, action: Action) {
        let is_apply = matches!(action, Action::Apply);
        let changes_membership = is_apply && self.work.front().is_some_and(Work::changes_membership);

        let coverage = &mut ctx.stats.coverage;
        coverage.count_if(Situation::SnapshotBuildStalled, stage == Stage::SnapshotBuild);
        coverage.count_if(Situation::SnapshotSendStalled, stage == Stage::SnapshotSend);
        coverage.count_if(
            Situation::MembershipChangeOnStalledBackend,
            stage == Stage::Backend && changes_membership,
        );

        self.stalled_actions.push(action);
    }
}
