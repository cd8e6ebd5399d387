//! Restores a member whose restored cluster is already running. It can join only with exactly the data of the others.

use std::path::Path;
use std::sync::Arc;

use backup::joining::{Beginning, RestoredCluster};
use backup::records::Parent;
use backup::store::Store;
use backup::{Catalog, Target};
use cli::text::shell_word;
use env::Disk;
use membership::{InitialCluster, cluster_id};
use types::ClusterId;

use super::block_on;
use super::output::{Reason, Refusal};
use super::rebuild::{Outcome, has_root_user, rebuild};
use super::revisions::Token;
use super::target::Choice;

/// The member that is being restored.
pub(crate) struct NewMember {
    pub initial: InitialCluster,
    /// The number of members in `initial`.
    pub size: u64,
    pub token: Token,
    pub timeline: u64,
    /// The revision of the full backup that the restore starts from.
    pub revision: i64,
    pub raised_by: u64,
    pub is_inspection: bool,
}

/// The running members of the cluster that a member is restored for.
pub(crate) struct RunningMembers {
    /// The point that they were restored to.
    point: Parent,
    /// The flags that give their bump and their cluster ID.
    flags: String,
}

/// How a new member relates to the cluster of the newest timeline.
enum Relation {
    OtherCluster,
    /// The archive does not show whether the member could join.
    Unknown,
    /// The member has another timeline, bump or token.
    Differs(RunningMembers),
    Matches(RunningMembers),
}

impl NewMember {
    /// Finds the running members of this member's cluster, and refuses settings that may differ from theirs.
    pub fn find_others(&self, store: &Store, catalog: &Catalog) -> Result<Option<RunningMembers>, Refusal> {
        block_on(async {
            let Some(began) = Beginning::find(store, catalog, self.size).await? else { return Ok(None) };
            let verdict = match self.compare(began.restored) {
                Relation::OtherCluster => return Ok(None),
                Relation::Unknown => Err(refusal(
                    "a cluster is already running, and the archive does not show whether this member would get its \
                     data. To add this member to that cluster, use",
                )),
                Relation::Differs(others) => Err(others.refuse_difference()),
                Relation::Matches(others) => Ok(Some(others)),
            };

            if began.is_running(store, catalog).await? { verdict } else { Ok(None) }
        })
    }

    fn compare(&self, restored: Option<RestoredCluster>) -> Relation {
        let Some(RestoredCluster { id, point }) = restored else {
            return if self.is_inspection { Relation::OtherCluster } else { Relation::Unknown };
        };
        let is_theirs = |token: &str| self.cluster_with(token) == Some(id);
        let Some(raised_by) = point.raised_by else {
            let may_be_same = self.token.is_derived || is_theirs(&self.token.given);
            return if may_be_same { Relation::Unknown } else { Relation::OtherCluster };
        };

        // Older releases of this tool derive no token.
        let expected = self.token.for_restore(point.revision, raised_by);
        let Some(token) = [&expected, &self.token.given].into_iter().find(|token| is_theirs(token)) else {
            return Relation::OtherCluster;
        };

        let mut flags = match raised_by {
            0 => "--kubernetes=false".to_owned(),
            _ => format!("--bump-revision={raised_by} --mark-compacted"),
        };
        if *token != expected {
            flags = format!("{flags} --initial-cluster-token={}", shell_word(token));
        }

        let others = RunningMembers { point, flags };
        let has_token = self.token.for_restore(self.revision, self.raised_by) == *token;
        if has_token && self.timeline == point.line && self.raised_by == raised_by {
            Relation::Matches(others)
        } else {
            Relation::Differs(others)
        }
    }

    fn cluster_with(&self, token: &str) -> Option<ClusterId> {
        let members = self.initial.members(token).ok()?;
        Some(cluster_id(members.iter().map(|member| member.id)))
    }
}

impl RunningMembers {
    /// Like [`rebuild`], but the result must be the point of the running members.
    pub fn rebuild(&self, choice: &Choice, disk: &Arc<dyn Disk>, db: &Path) -> Result<Outcome, Refusal> {
        let Parent { line, index, revision, .. } = self.point;
        let mut outcome = rebuild(choice, disk, db)?;

        // Leases and users change without a new revision, so a mark or a time can select an earlier state of the same
        // revision.
        if choice.plan.target == Target::Revision(revision) && outcome.restored.index != index {
            let moved = block_on(choice.move_to(index))?;
            outcome = rebuild(&moved, disk, db)?;

            // A full backup of that entry may hold a run of `etcdutl auth`. Only the mark or the time tells whether the
            // running members have that change.
            if moved.plan.full.name.index == index && has_root_user(disk, db)? {
                return Err(refusal(&format!(
                    "members of this cluster are already running, and the revision does not identify their data. If \
                     this member has not run since the cluster was restored, pass their --to-mark or --to-time in \
                     place of --to-revision, with --timeline={line} {}. Otherwise, use",
                    self.flags
                )));
            }
        }

        if outcome.restored.index != index {
            return Err(self.refuse_difference());
        }
        if outcome.is_unverified {
            return Err(refusal(
                "members of this cluster are already running, and this member could lack a change that `etcdutl auth` \
                 has made to their data. Use",
            ));
        }
        Ok(outcome)
    }

    /// Explains how to restore a member so that it matches the running ones.
    fn refuse_difference(&self) -> Refusal {
        let Self { point: Parent { line, revision, .. }, flags } = self;
        refusal(&format!(
            "members of this cluster are already running, and this member would get different data. If this member \
             has not run since the cluster was restored, replace the flags for the point and the bump by those of the \
             running members: --timeline={line} --to-revision={revision} {flags}. If they were restored with an \
             --initial-cluster-token, pass the same one. If this member has run since then, use"
        ))
    }
}

/// Completes `start` with the ways forward that always work.
fn refusal(start: &str) -> Refusal {
    Reason::StillRunning.with(format!(
        "{start} `etcdctl member replace`. For a trial restore next to the running cluster, use --inspect and another \
         --initial-cluster-token. To restore the whole cluster, first stop the running members"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: &str = "etcd-cluster";

    fn member(token: Option<&str>, raised_by: u64) -> NewMember {
        NewMember {
            initial: InitialCluster::parse("a=http://a:2380,b=http://b:2380").unwrap(),
            size: 2,
            token: Token { given: token.unwrap_or(DEFAULT).to_owned(), is_derived: token.is_none() },
            timeline: 2,
            revision: 9,
            raised_by,
            is_inspection: false,
        }
    }

    #[test]
    fn a_late_member_needs_the_bump_and_the_token_of_the_others() {
        let bump = "--timeline=2 --to-revision=9 --bump-revision=500 --mark-compacted.";
        let bump_and_token = "--bump-revision=500 --mark-compacted --initial-cluster-token=etcd-cluster.";
        for (their_token, their_bump, token, raised_by, expected) in [
            (DEFAULT, Some(0), None, 0, "matches"),
            (DEFAULT, Some(0), None, 500, "--timeline=2 --to-revision=9 --kubernetes=false."),
            ("restored-500", Some(500), None, 500, "matches"),
            ("restored-500", Some(500), None, 700, bump),
            ("restored-500", Some(500), Some("trial"), 700, "other cluster"),
            ("given", Some(500), Some("given"), 700, "--initial-cluster-token, pass the same one"),
            (DEFAULT, Some(500), None, 500, bump_and_token),
            (DEFAULT, Some(500), None, 700, bump_and_token),
            (DEFAULT, Some(500), Some(DEFAULT), 500, "matches"),
            ("restored-500", None, None, 700, "unknown"),
            ("given", None, Some("given"), 500, "unknown"),
            ("given", None, Some("trial"), 500, "other cluster"),
        ] {
            let new = member(token, raised_by);
            let point = Parent { line: 2, index: 12, revision: 9, raised_by: their_bump };
            let id = new.cluster_with(their_token).unwrap();

            let found = match new.compare(Some(RestoredCluster { id, point })) {
                Relation::OtherCluster => "other cluster".to_owned(),
                Relation::Unknown => "unknown".to_owned(),
                Relation::Differs(others) => others.refuse_difference().failure.text.unwrap(),
                Relation::Matches(_) => "matches".to_owned(),
            };
            assert!(found.contains(expected), "{their_token} {their_bump:?} {token:?} {raised_by}: {found}");
        }
    }

    #[test]
    fn without_a_record_only_an_inspection_copy_is_known_to_stay_apart() {
        assert!(matches!(member(None, 500).compare(None), Relation::Unknown));
        assert!(matches!(member(Some("given"), 0).compare(None), Relation::Unknown));

        let copy = NewMember { is_inspection: true, ..member(Some("trial"), 0) };
        assert!(matches!(copy.compare(None), Relation::OtherCluster));
    }
}
