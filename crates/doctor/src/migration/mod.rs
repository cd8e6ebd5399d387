//! The status of a migration from etcd to retcd, or of its rollback.
//!
//! Unlike a doctor check, this treats missing data as an obstacle: a member may be stopped only if every member has been
//! seen to be healthy.

mod blockers;
mod data;
#[cfg(test)]
mod tests;
mod text;

use serde::Serialize;

use crate::gather::{self, Access};
use crate::judge::versions;
use crate::observed::{Backup, Endpoint, Observed};
use blockers::Blocker;
use data::{Agreement, Data};

/// The direction of the migration, and the risks that the user accepts.
#[derive(Clone, Debug, Default)]
pub struct Goal {
    pub is_rollback: bool,
    /// The names of the members that must have been switched already, or `all`.
    pub expected: Vec<String>,
    pub allows_downtime: bool,
    pub allows_uncompared: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Product {
    Etcd,
    Retcd,
    Unknown,
}

impl Product {
    fn at(endpoint: &Endpoint) -> Self {
        match (endpoint.metrics.known(), endpoint.backup.known()) {
            (Some(samples), _) if samples.last.is_from_retcd() => Self::Retcd,
            (Some(_), _) | (None, Some(Backup::Unsupported)) => Self::Etcd,
            // The port serves only gRPC, and has retcd's backup service.
            (None, Some(_)) => Self::Retcd,
            (None, None) => Self::Unknown,
        }
    }
}

/// The roles, in the order in which members are switched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
enum Role {
    Learner,
    Follower,
    Leader,
    Unknown,
}

#[derive(Clone, Debug, Serialize)]
pub struct Member {
    name: String,
    id: String,
    role: Role,
    product: Product,
    /// The etcd version that it runs or emulates.
    version: Option<String>,
    /// What to change in its settings before a rollback, or `None` if that is unknown.
    rollback_changes: Option<Vec<String>>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Status {
    /// Whether there are no blockers.
    pub safe: bool,
    /// Whether it is safe, and all members run `target`.
    complete: bool,
    target: Product,
    /// The member to stop next. It is named only if that is safe.
    next: Option<String>,
    pub members: Vec<Member>,
    /// The cluster version, which is the oldest etcd release that starts on the data.
    rollback_to: Option<String>,
    data: Data,
    blockers: Vec<Blocker>,
}

/// Examines the cluster once.
pub async fn check(access: &Access, goal: &Goal) -> Status {
    let mut observed = gather::glance(access.clone()).await;
    if observed.roster().iter().any(|member| member.is_learner)
        && let Some(url) = observed.servers().first().map(|voter| voter.endpoint.url.clone())
        && let Some(access) = access.with_token(&url).await
    {
        observed = gather::glance(access).await;
    }

    let version = match observed.servers().iter().max_by_key(|server| server.status.applied) {
        Some(server) => gather::cluster_version(access, server.endpoint).await,
        None => None,
    };

    // Hashing is the only expensive request, so it waits until the cluster is healthy.
    let mut status = Status::without_data(&observed, version.as_deref(), goal);
    if status.blockers.iter().all(Blocker::is_permanent) {
        data::hash(access, &mut observed, goal).await;
    }
    status.conclude(&observed, goal);
    status
}

impl Status {
    fn without_data(observed: &Observed, cluster_version: Option<&str>, goal: &Goal) -> Self {
        let mut members: Vec<_> =
            observed.roster().iter().map(|member| describe(observed, member.id)).collect();
        members.sort_by(|one, other| one.name.cmp(&other.name));

        // A port that serves only gRPC has no `/version`. The storage version follows the cluster version, and only 3.5
        // has none.
        let servers = observed.servers();
        let oldest = || {
            servers
                .iter()
                .filter_map(|server| minor(&server.status.storage_version).or(minor(&server.status.version)))
                .min()
        };
        let mut status = Self {
            safe: false,
            complete: false,
            target: if goal.is_rollback { Product::Etcd } else { Product::Retcd },
            next: None,
            rollback_to: cluster_version.map_or_else(oldest, minor),
            members,
            data: Data::default(),
            blockers: blockers::of_health(observed),
        };
        if !status.members.is_empty() {
            let found = [blockers::of_versions(&status), blockers::of_goal(&status, goal)];
            status.blockers.extend(found.into_iter().flatten());
        }
        status
    }

    fn conclude(&mut self, observed: &Observed, goal: &Goal) {
        self.data = data::judge(observed);
        // Large etcd members cannot be compared with each other, and a rollback must not wait for compactions.
        let has_retcd = self.members.iter().any(|member| member.product == Product::Retcd);
        let is_waived = data::has_large_etcd_voter(observed) && (!has_retcd || goal.is_rollback);
        let needs_comparison = !is_waived && !goal.allows_uncompared;

        match self.data.result {
            Agreement::Different => self.blockers.push(Blocker::permanent(
                "data-differ",
                format!("{}: see `etcdctl doctor --explain data-differ`", self.data.text),
            )),
            Agreement::Unknown if needs_comparison && self.blockers.is_empty() => {
                self.blockers.push(Blocker::temporary(
                    "data-uncompared",
                    format!(
                        "the data were {}. To continue without that, pass --allow-uncompared",
                        self.data.text
                    ),
                ))
            }
            _ => {}
        }

        self.safe = self.blockers.is_empty();
        self.next = self.candidate().filter(|_| self.safe).map(|member| member.name.clone());
        self.complete = self.safe && self.next.is_none();
    }

    /// Returns the member that is next, whether or not it is safe to stop it.
    fn candidate(&self) -> Option<&Member> {
        let remaining =
            self.members.iter().filter(|member| ![self.target, Product::Unknown].contains(&member.product));
        remaining.min_by_key(|member| member.role)
    }

    /// Returns the first blocker, if all of them may pass without any action.
    pub fn awaited(&self) -> Option<&str> {
        let first = self.blockers.first().filter(|_| !self.blockers.iter().any(Blocker::is_permanent));
        first.map(|blocker| blocker.text.as_str())
    }
}

fn describe(observed: &Observed, id: u64) -> Member {
    let server = observed.server(id);
    let metrics = server.and_then(|server| server.endpoint.metrics.known());
    let changes = metrics.map(|samples| samples.last.by("retcd_rollback_setting_info", "change"));
    Member {
        name: observed.name(id),
        id: format!("{id:x}"),
        role: match server {
            None => Role::Unknown,
            Some(server) if server.status.is_learner => Role::Learner,
            Some(server) if server.status.leader == id => Role::Leader,
            Some(_) => Role::Follower,
        },
        product: server.map_or(Product::Unknown, |server| Product::at(server.endpoint)),
        version: server.map(|server| server.status.version.clone()),
        rollback_changes: changes.map(|changes| changes.into_keys().map(str::to_owned).collect()),
    }
}

/// Shortens `3.5.16` to `3.5`.
fn minor(version: &str) -> Option<String> {
    versions::parse(version).map(|(major, minor, _)| format!("{major}.{minor}"))
}
