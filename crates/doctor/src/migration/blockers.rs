//! The reasons not to stop a member.

use serde::Serialize;

use super::{Goal, Product, Role, Status, minor};
use crate::cause::Section;
use crate::finding::Finding;
use crate::judge::judge;
use crate::observed::{Endpoint, Observed, Server};
use crate::text::plain;

/// The doctor's findings that block a migration although all members answer.
const BLOCKING_CODES: [&str; 8] = [
    "other-cluster",
    "duplicate-member",
    "member-lists-differ",
    "member-unreached",
    "follower-behind",
    "member-damaged",
    "quarantined",
    "downgrade-open",
];

#[derive(Clone, Debug, Serialize)]
pub(super) struct Blocker {
    pub code: &'static str,
    pub text: String,
    #[serde(skip)]
    is_permanent: bool,
}

impl Blocker {
    pub fn temporary(code: &'static str, text: String) -> Self {
        Self { code, text: plain(&text), is_permanent: false }
    }

    pub fn permanent(code: &'static str, text: String) -> Self {
        Self { is_permanent: true, ..Self::temporary(code, text) }
    }

    /// Whether waiting is useless.
    pub fn is_permanent(&self) -> bool {
        self.is_permanent
    }
}

impl From<Finding> for Blocker {
    fn from(finding: Finding) -> Self {
        let code = finding.cause.code;
        let text = format!("{}. See `etcdctl doctor --explain {code}`", crate::text::sentence(&finding));
        Self::temporary(code, text)
    }
}

pub(super) fn of_health(observed: &Observed) -> Vec<Blocker> {
    let findings = judge(observed).into_iter();
    if observed.roster().is_empty() {
        let explains =
            |finding: &Finding| matches!(finding.cause.section(), Section::Reach | Section::Certificates);
        let mut blockers: Vec<_> = findings.filter(explains).map(Blocker::from).collect();
        blockers.push(Blocker::temporary(
            "no-members",
            "no endpoint returned the member list: check --endpoints and the credentials".to_owned(),
        ));
        return blockers;
    }

    let mut blockers = Vec::new();
    for member in observed.roster() {
        let fault = match observed.server(member.id) {
            Some(server) => fault_of(observed, &server),
            None => {
                let endpoint = observed.endpoints.iter().find(|endpoint| member.is_at(endpoint));
                let reason = endpoint.map_or(
                    "it has never started, or has no client URL of its own".to_owned(),
                    Endpoint::reason,
                );
                Some(format!("does not report its status ({reason})"))
            }
        };
        let name = observed.name(member.id);
        blockers.extend(fault.map(|fault| {
            Blocker::temporary("member-unhealthy", format!("{name} {fault}. Run `etcdctl doctor`"))
        }));
    }

    if let Some(alarm) = observed.servers().iter().find_map(|server| server.status.alarms.first()) {
        blockers.push(Blocker::temporary(
            "alarm",
            format!("the {} alarm is active. Run `etcdctl doctor`", alarm.kind),
        ));
    }
    blockers
        .extend(findings.filter(|finding| BLOCKING_CODES.contains(&finding.cause.code)).map(Blocker::from));
    blockers
}

fn fault_of(observed: &Observed, server: &Server<'_>) -> Option<String> {
    let leader = server.status.leader;
    if leader == 0 || observed.server(leader).is_some_and(|leading| leading.status.leader != leader) {
        return Some("has no leader".to_owned());
    }
    if Product::at(server.endpoint) == Product::Unknown {
        return Some("does not reveal whether it runs etcd or retcd".to_owned());
    }
    if server.status.is_learner {
        return None;
    }

    // A linearizable read also shows that the member has caught up.
    let read =
        server.endpoint.read_seconds.unseen().map(|reason| format!("fails a linearizable read ({reason})"));
    read.or_else(|| {
        server.endpoint.members.unseen().map(|reason| format!("does not list the members ({reason})"))
    })
}

pub(super) fn of_versions(status: &Status) -> Vec<Blocker> {
    let cluster = status.rollback_to.as_deref().unwrap_or("unknown");
    if cluster.parse::<types::CompatVersion>().is_err() {
        let text = format!("the cluster version is {cluster}, and retcd needs 3.5, 3.6 or 3.7");
        return vec![Blocker::temporary("cluster-version", text)];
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
            Product::Retcd => blockers.push(Blocker::temporary(
                "wrong-variant",
                format!(
                    "{name} emulates etcd {own} in a {cluster} cluster, which can end the rollback. Restart it with retcd's \
                     variant for {cluster}, or set compat-version to {cluster}, in its configuration file if it has one"
                ),
            )),
            _ => blockers.push(Blocker::temporary(
                "mixed-versions",
                format!("{name} runs etcd {own} in a {cluster} cluster: complete or undo that upgrade first"),
            )),
        }
    }
    blockers
}

pub(super) fn of_goal(status: &Status, goal: &Goal) -> Vec<Blocker> {
    let mut blockers = Vec::new();
    for expected in &goal.expected {
        let is_meant =
            |member: &&super::Member| ["all", &member.name, &member.id].contains(&expected.as_str());
        let mut meant = status.members.iter().filter(is_meant).peekable();
        if meant.peek().is_none() {
            blockers.push(Blocker::permanent(
                "no-such-member",
                format!("no member is called {expected:?}: check --expect"),
            ));
        }

        for member in meant.filter(|member| ![status.target, Product::Unknown].contains(&member.product)) {
            blockers.push(Blocker::temporary(
                "not-switched",
                format!("{} still runs {}", member.name, member.product),
            ));
        }
    }

    let voters = status.members.iter().filter(|member| member.role != Role::Learner).count();
    // While an expected switch is outstanding, the next member is not known yet.
    if let Some(next) = status.candidate().filter(|next| next.role != Role::Learner && blockers.is_empty())
        && !types::quorum::is_reached(voters - 1, voters)
        && !goal.allows_downtime
    {
        let text = format!(
            "the cluster has no quorum while {} is stopped. To accept that, pass --allow-downtime",
            next.name
        );
        blockers.push(Blocker::permanent("downtime", text));
    }
    blockers
}
