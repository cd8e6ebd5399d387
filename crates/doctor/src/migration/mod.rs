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
use types::patch_releases;

use crate::gather::{self, Access};
use crate::observed::Observed;
use crate::state::{self, Action, Cluster, Fact, Obstacle, Risks, State, Writes};
use data::{Agreement, Data};

/// The direction of the migration, and the risks that the user accepts.
#[derive(Clone, Debug, Default)]
pub struct Goal {
    pub is_rollback: bool,
    /// The names of the members that must have been switched already, or `all`.
    pub expected: Vec<String>,
    pub allows_downtime: bool,
    pub allows_uncompared: bool,
    pub allows_old_etcd: bool,
    pub allows_unknown: Vec<Fact>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Product {
    Etcd,
    Retcd,
    Unknown,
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
    #[serde(skip)]
    raw_id: u64,
    state: State,
    role: Role,
    product: Product,
    /// The etcd version that it runs or emulates.
    version: Option<String>,
    /// What to change in its settings before a rollback, or `None` if that is unknown.
    rollback_changes: Option<Vec<String>>,
    /// What else to know before a rollback, such as the features that end.
    rollback_warnings: Vec<String>,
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
    cluster_writes: Writes,
    /// The etcd release to run beside retcd, if a member runs an older one.
    recommended_etcd: Option<String>,
    blockers: Vec<Obstacle>,
    /// The names of the members that must not receive the credentials.
    #[serde(skip)]
    pub unasked: Vec<String>,
}

/// Examines the cluster once.
pub async fn check(access: &Access, goal: &Goal) -> Status {
    let mut observed = gather::probe(access).await;

    // Hashing is the only expensive request, so it waits until the cluster is healthy.
    let mut status = Status::without_data(&observed, goal);
    if status.blockers.iter().all(|blocker| blocker.is_permanent) {
        data::hash(access, &mut observed, goal).await;
    }
    status.conclude(&observed, goal);
    status
}

impl Status {
    fn without_data(observed: &Observed, goal: &Goal) -> Self {
        let cluster = observed.cluster();
        let risks = Risks { downtime: goal.allows_downtime, unknown: goal.allows_unknown.clone() };
        let mut members: Vec<_> = cluster.members.iter().map(describe).collect();
        members.sort_by(|one, other| one.name.cmp(&other.name));

        // A new cluster has the version 3.0 until all of its members have started.
        let version = cluster.version().filter(|version| version.minor > 0);

        let mut status = Self {
            unasked: observed.unasked_names(),
            safe: false,
            complete: false,
            target: if goal.is_rollback { Product::Etcd } else { Product::Retcd },
            next: None,
            rollback_to: version.and_then(|version| minor(&version.to_string())),
            members,
            data: Data::default(),
            cluster_writes: cluster.writes(),
            recommended_etcd: recommended_etcd(&cluster),
            blockers: [blockers::of_doctor(observed), cluster.faults(&risks)].concat(),
        };
        if !status.members.is_empty() {
            let found = [blockers::of_versions(&status), blockers::of_goal(&status, goal)];
            status.blockers.extend(found.into_iter().flatten());
        }

        // While a member is unhealthy or an expected switch is outstanding, the next member is not known yet.
        if let Some(next) = status.candidate().map(|next| next.raw_id).filter(|_| status.blockers.is_empty())
        {
            let action = if goal.is_rollback { Action::Rollback } else { Action::Restart };
            status.blockers = cluster.obstacles(next, action, &risks);

            if !goal.is_rollback && !goal.allows_old_etcd {
                status.blockers.extend(blockers::of_patch_releases(&cluster, next));
            }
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
            Agreement::Different => self.blockers.push(Obstacle::permanent(
                "data-differ",
                format!("{}: see `etcdctl doctor --explain data-differ`", self.data.text),
            )),
            Agreement::Unknown if needs_comparison && self.blockers.is_empty() => {
                self.blockers.push(Obstacle::temporary(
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
        Obstacle::awaited(&self.blockers)
    }
}

fn describe(member: &state::Member) -> Member {
    let report = member.report.as_ref();
    let rollback = match member.product() {
        state::Product::Etcd => Some(Default::default()),
        _ => report.and_then(|report| report.rollback.clone()),
    };
    let unchecked = report.iter().flat_map(|report| &report.tls).flat_map(|tls| &tls.unchecked);
    let unchecked = unchecked.map(|text| format!("not checked: {text}"));

    Member {
        name: member.name.clone(),
        id: format!("{:x}", member.id),
        raw_id: member.id,
        state: member.state(),
        role: match report {
            None => Role::Unknown,
            Some(_) if member.is_learner => Role::Learner,
            Some(_) if member.is_leader() => Role::Leader,
            Some(_) => Role::Follower,
        },
        product: match member.product() {
            state::Product::Etcd => Product::Etcd,
            state::Product::Retcd => Product::Retcd,
            state::Product::Unknown => Product::Unknown,
        },
        version: report.map(|report| report.etcd_version.clone()),
        rollback_changes: rollback.as_ref().map(|rollback| rollback.changes.clone()),
        rollback_warnings: rollback.unwrap_or_default().warnings.into_iter().chain(unchecked).collect(),
    }
}

fn recommended_etcd(cluster: &Cluster) -> Option<String> {
    let of_etcd = cluster.members.iter().filter(|member| member.product() == state::Product::Etcd);
    let oldest = of_etcd.filter_map(|member| member.report.as_ref()?.etcd_version.parse().ok()).min()?;
    let minimum = patch_releases::minimum_recommended(oldest)?;
    (oldest < minimum && cluster.members.len() > 1).then(|| minimum.to_string())
}

/// Shortens `3.5.16` to `3.5`.
fn minor(version: &str) -> Option<String> {
    types::Version::parse_lenient(version).map(|version| format!("{}.{}", version.major, version.minor))
}
