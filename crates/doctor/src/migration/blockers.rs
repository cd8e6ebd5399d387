//! The reasons not to continue a migration, beside those of [`crate::state`].
//!
//! The voters must give the same member list. No alarm may be active, no downgrade in progress, and no link broken.
//! Every member must run or emulate the cluster version, and no etcd member that stays may have an unsafe patch
//! release.

use super::{Goal, Product, Status, minor};
use crate::cause::Section;
use crate::finding::Finding;
use crate::judge::{judge, versions};
use crate::observed::Observed;
use crate::state::{Cluster, Obstacle};

/// Explains why no member could be examined, and reports a downgrade.
pub(super) fn of_doctor(observed: &Observed) -> Vec<Obstacle> {
    if !observed.roster().is_empty() {
        return versions::downgrade(observed).into_iter().map(Obstacle::from).collect();
    }

    let explains = |finding: &Finding| {
        matches!(finding.cause.section(), Section::Reach | Section::Certificates)
            && finding.cause.code != "login-wanted"
    };
    judge(observed).into_iter().filter(explains).map(Obstacle::from).collect()
}

/// Reports the etcd members that would run beside retcd after the next step, and could diverge from it.
pub(super) fn of_patch_releases(cluster: &Cluster, next: u64) -> Vec<Obstacle> {
    let remaining = cluster.outdated_members().filter(|(member, ..)| member.id != next);
    let obstacles = remaining.map(|(member, fixed, difference)| {
        let text = format!(
            "the data of {} can diverge from retcd's. {} First upgrade it to etcd {fixed} or later, or pass --allow-old-etcd",
            member.name, difference.summary
        );
        // The next check may find that authentication is disabled.
        Obstacle { is_permanent: cluster.is_auth_enabled.is_some(), ..Obstacle::temporary("old-patch-release", text) }
    });
    obstacles.collect()
}

pub(super) fn of_versions(status: &Status) -> Vec<Obstacle> {
    let cluster = status.rollback_to.as_deref().unwrap_or("unknown");
    if cluster.parse::<types::CompatVersion>().is_err() {
        let text = format!("the cluster version is {cluster}, and retcd needs 3.5, 3.6 or 3.7");
        return vec![Obstacle::temporary("cluster-version", text)];
    }

    let mut blockers = Vec::new();
    for member in &status.members {
        let Some(own) = member.version.as_deref().and_then(minor).filter(|own| own != cluster) else {
            continue;
        };
        let name = &member.name;
        match member.product {
            // The rollback removes this member's wrong version.
            Product::Retcd if status.target == Product::Etcd => {}
            Product::Retcd => blockers.push(Obstacle::temporary(
                "wrong-variant",
                format!(
                    "{name} emulates etcd {own} in a {cluster} cluster, which can end the rollback. Restart it with retcd's \
                     variant for {cluster}, or set compat-version to {cluster}, in its configuration file if it has one"
                ),
            )),
            _ => blockers.push(Obstacle::temporary(
                "mixed-versions",
                format!("{name} runs etcd {own} in a {cluster} cluster: complete or undo that upgrade first"),
            )),
        }
    }
    blockers
}

pub(super) fn of_goal(status: &Status, goal: &Goal) -> Vec<Obstacle> {
    let mut blockers = Vec::new();
    for expected in &goal.expected {
        let is_meant =
            |member: &&super::Member| ["all", &member.name, &member.id].contains(&expected.as_str());
        let mut meant = status.members.iter().filter(is_meant).peekable();
        if meant.peek().is_none() {
            blockers.push(Obstacle::permanent(
                "no-such-member",
                format!("no member is called {expected:?}: check --expect"),
            ));
        }

        for member in meant.filter(|member| ![status.target, Product::Unknown].contains(&member.product)) {
            blockers.push(Obstacle::temporary(
                "not-switched",
                format!("{} still runs {}", member.name, member.product),
            ));
        }
    }

    // Accepting unknown health must not make a migration look complete.
    for member in status
        .members
        .iter()
        .filter(|member| member.product == Product::Unknown && status.blockers.is_empty())
    {
        let text = format!("{} does not reveal whether it runs etcd or retcd", member.name);
        blockers.push(Obstacle::temporary("member-unhealthy", text));
    }
    blockers
}
