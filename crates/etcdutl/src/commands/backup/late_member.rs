//! Restores a member whose restored cluster is already running. It can join only with exactly the data of the others.

use std::path::Path;
use std::sync::Arc;

use backup::joining::Beginning;
use backup::records::{Mark, Parent};
use backup::{Moment, Target};
use env::Disk;
use types::ClusterId;

use super::block_on;
use super::output::{Reason, Refusal};
use super::rebuild::{Outcome, rebuild};
use super::target::Choice;

/// The running members of the cluster that a member is restored for.
pub(crate) struct RunningMembers {
    /// The point that they were restored to.
    point: Parent,
}

impl RunningMembers {
    /// Finds the running members, and refuses another timeline or bump than theirs. `cluster` returns the ID of the new
    /// member's cluster for a restored revision and a bump.
    pub fn check(
        Choice { archive, plan, .. }: &Choice,
        raised_by: u64,
        cluster: impl Fn(i64, u64) -> Option<ClusterId>,
    ) -> Result<Option<Self>, Refusal> {
        let is_same_cluster = |Beginning { parent, cluster: id, .. }: &Beginning| {
            cluster(parent.revision, parent.raised_by.unwrap_or(raised_by)) == Some(*id)
        };
        let found = block_on(async {
            match Beginning::find(&archive.store, &archive.catalog).await?.filter(is_same_cluster) {
                Some(began) if began.is_running(&archive.store, &archive.catalog).await? => {
                    Ok(Some(Self { point: began.parent }))
                }
                _ => Ok(None),
            }
        })?;

        match found {
            Some(others) if others.point.line != plan.line || others.point.raised_by != Some(raised_by) => {
                Err(others.refuse())
            }
            found => Ok(found),
        }
    }

    /// Like [`rebuild`], but the result must be the point of the running members.
    pub fn rebuild(&self, choice: &Choice, disk: &Arc<dyn Disk>, db: &Path) -> Result<Outcome, Refusal> {
        let Parent { line, index, revision, .. } = self.point;
        let mut outcome = rebuild(choice, disk, db)?;

        // Leases and users change without a new revision, so a mark or a time can select an earlier state of the same
        // revision. Like a mark, that state precedes any full backup of its last entry.
        if choice.plan.target == Target::Revision(revision) && outcome.restored.index != index {
            let mark = Mark { line, index, revision, time: Moment::default() };
            outcome = rebuild(&block_on(choice.move_to(mark))?, disk, db)?;
        }

        if outcome.restored.index == index { Ok(outcome) } else { Err(self.refuse()) }
    }

    /// Explains how to restore a member so that it matches the running ones.
    fn refuse(&self) -> Refusal {
        let Parent { line, revision, raised_by, .. } = self.point;
        let same_settings = |bump: &str| {
            format!(
                "If this member has not run since the cluster was restored, replace the flags for the point and the \
                 bump by those of the running members: --timeline={line} --to-revision={revision} {bump}. If it has \
                 run since then, use"
            )
        };
        let advice = match raised_by {
            Some(0) => same_settings("--kubernetes=false"),
            Some(raised_by) => same_settings(&format!("--bump-revision={raised_by} --mark-compacted")),
            None => "Use".to_owned(),
        };

        Reason::StillRunning.with(format!(
            "members of this cluster are already running, and this member would get different data. {advice} \
             `etcdctl member replace`. For a trial restore next to the running cluster, use --inspect and another \
             --initial-cluster-token. To restore the whole cluster, first stop the running members"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_member_is_told_the_settings_of_the_others() {
        for (raised_by, expected) in [
            (Some(0), "running members: --timeline=2 --to-revision=9 --kubernetes=false. If it has run"),
            (
                Some(500),
                "running members: --timeline=2 --to-revision=9 --bump-revision=500 --mark-compacted.",
            ),
            (None, "different data. Use `etcdctl member replace`."),
        ] {
            let others = RunningMembers { point: Parent { line: 2, index: 12, revision: 9, raised_by } };
            let advice = others.refuse().failure.text.unwrap();
            assert!(advice.contains(expected), "{advice}");
        }
    }
}
