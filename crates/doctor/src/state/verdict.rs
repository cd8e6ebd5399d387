//! Decides whether an action on one member is safe.
//!
//! A retcd member gives its facts through `retcdpb.State/Report`, also without a quorum and while it is stalled or
//! quarantined. If a stop causes an election, all links between the other voters must be known. `--allow-downtime`
//! does not apply to a replacement. A NOSPACE alarm does not prevent a restart, which may be needed to raise the
//! quota.
//!
//! A restart also needs a member that expects no refusal. A rollback needs a healthy member with a quota of which
//! every retcd member's file takes less than 90 %.

use serde::Serialize;
use types::quorum;

use super::{Cluster, Member, Product, Quarantine, State};
use crate::finding::Finding;
use crate::observed::is_refusal;
use crate::text::{plain, sentence};

/// A rollback needs database files below this fraction of the quota.
const MAX_FILE_SHARE: f64 = 0.9;

/// What is to be done with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Stop it and keep its files. It need not be able to start again.
    Stop,
    /// Stop it, and start it again on its files.
    Restart,
    /// Stop it and discard its files.
    Replace,
    /// Stop it, make the changes in its report, and start etcd on its files.
    Rollback,
}

/// A fact that a member may be unable to report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fact {
    Health,
    Links,
    Settings,
}

impl Fact {
    pub const ALL: [Self; 3] = [Self::Health, Self::Links, Self::Settings];

    /// The value for `--allow-unknown`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Health => "health",
            Self::Links => "links",
            Self::Settings => "settings",
        }
    }
}

/// The risks that the user accepts. None of them overrides a known fault.
#[derive(Clone, Debug, Default)]
pub struct Risks {
    /// A cluster of one or two voters may be unavailable while the member is stopped.
    pub downtime: bool,
    pub unknown: Vec<Fact>,
}

/// A reason not to act.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Obstacle {
    /// Scripts match on this.
    pub code: &'static str,
    pub text: String,
    /// Whether waiting is useless.
    #[serde(skip)]
    pub is_permanent: bool,
}

impl Obstacle {
    pub fn temporary(code: &'static str, text: String) -> Self {
        Self { code, text: plain(&text), is_permanent: false }
    }

    pub fn permanent(code: &'static str, text: String) -> Self {
        Self { is_permanent: true, ..Self::temporary(code, text) }
    }

    /// Returns the text of the first obstacle, if all of them may pass without any action.
    pub fn awaited(all: &[Self]) -> Option<&str> {
        let first = all.first().filter(|_| !all.iter().any(|obstacle| obstacle.is_permanent));
        first.map(|obstacle| obstacle.text.as_str())
    }
}

impl From<Finding> for Obstacle {
    fn from(finding: Finding) -> Self {
        let code = finding.cause.code;
        Self::temporary(code, format!("{}. See `etcdctl doctor --explain {code}`", sentence(&finding)))
    }
}

impl Risks {
    /// Returns the obstacle for a missing fact, unless that risk is accepted.
    fn missing(&self, fact: Fact, text: &str) -> Option<Obstacle> {
        let text = format!("{text}. To continue without this check, pass --allow-unknown={}", fact.name());
        (!self.unknown.contains(&fact)).then(|| match fact {
            Fact::Health => Obstacle::temporary("member-unhealthy", text),
            Fact::Links => Obstacle::permanent("links-unknown", text),
            Fact::Settings => Obstacle::permanent("settings-unknown", text),
        })
    }

    /// Returns why the cluster cannot rely on a member.
    fn doubt(&self, member: &Member) -> Option<Obstacle> {
        let summary = member.summary();
        let code = match summary.state {
            // A member without its files or without disk space can exit at any write.
            State::Sound => return restart_obstacle(member, self),
            State::Unknown => return self.missing(Fact::Health, &summary.text),
            State::Quarantined => "quarantined",
            State::Damaged | State::Repairing => "member-damaged",
            State::Down | State::Stalled | State::NoLeader | State::NotReady => "member-unhealthy",
        };
        Some(Obstacle::temporary(code, format!("{}. Run `etcdctl doctor`", summary.text)))
    }
}

impl Cluster {
    /// Returns the reasons not to apply `action` to the member `id`. The action is safe if there are none.
    pub fn obstacles(&self, id: u64, action: Action, risks: &Risks) -> Vec<Obstacle> {
        let mut found = self.identity_obstacles(risks);
        if !found.is_empty() {
            return found;
        }
        let Some(target) = self.member(id) else {
            return vec![Obstacle::permanent("no-such-member", format!("the cluster has no member {id:x}"))];
        };

        found.extend(self.quorum_obstacles(target, action, risks));
        match action {
            Action::Stop => {}
            Action::Restart => {
                found.extend(restart_obstacle(target, risks).or_else(|| config_obstacle(target)))
            }
            Action::Replace => found.extend(self.divergence_obstacle(target, risks)),
            Action::Rollback => found.extend(self.rollback_obstacles(target, risks)),
        }

        if found.is_empty() {
            found.extend(self.test_entry_obstacle(risks));
        }
        found
    }

    /// Returns everything that is wrong with any member or link, for procedures that need the whole cluster.
    pub fn faults(&self, risks: &Risks) -> Vec<Obstacle> {
        let mut found = self.identity_obstacles(risks);
        found.extend(self.members.iter().filter_map(|member| risks.doubt(member)));
        found.extend(self.alarm().map(|alarm| {
            Obstacle::temporary("alarm", format!("the {alarm} alarm is active. Run `etcdctl doctor`"))
        }));

        let running: Vec<_> = self.members.iter().filter(|member| member.state() != State::Down).collect();
        found.extend(link_obstacles(&running, false, risks));

        if found.is_empty() {
            found.extend(self.test_entry_obstacle(risks));
        }
        found
    }

    /// Returns why it is unclear who the members are.
    pub fn identity_obstacles(&self, risks: &Risks) -> Vec<Obstacle> {
        let mut found = self.conflicts.clone();

        if let Some(reason) = &self.refused_login {
            let text = format!("the members refuse the credentials ({reason}): check --user");
            let obstacle = match self.members.is_empty() {
                true => Some(text),
                false => risks.missing(Fact::Health, &text).map(|obstacle| obstacle.text),
            };
            found.extend(obstacle.map(|text| Obstacle::permanent("login-wanted", text)));
        }
        if self.has_only_learner_endpoints {
            let text = "a learner does not return the member list: add a voter's client URL to --endpoints";
            found.push(Obstacle::permanent("no-members", text.to_owned()));
        } else if self.members.is_empty() {
            let text = "no endpoint returned the member list: check --endpoints and the credentials, or run `etcdctl doctor`";
            found.push(Obstacle::temporary("no-members", text.to_owned()));
        }
        found
    }

    fn test_entry_obstacle(&self, risks: &Risks) -> Option<Obstacle> {
        let reason = self.test_entry.unseen()?;
        let text = format!("no test entry was committed ({reason}), so a disk may hang");
        match is_refusal(reason) {
            true => risks.missing(Fact::Health, &text),
            false => Some(Obstacle::temporary("no-commit", text)),
        }
    }

    /// Checks that the other voters can commit writes without `target`.
    fn quorum_obstacles(&self, target: &Member, action: Action, risks: &Risks) -> Vec<Obstacle> {
        let name = &target.name;
        let others = self.voters().filter(|member| member.id != target.id);
        let reliable: Vec<_> = others.clone().filter(|member| risks.doubt(member).is_none()).collect();
        let mut doubts: Vec<_> = others.clone().filter_map(|member| risks.doubt(member)).collect();
        let needed = quorum::size(self.voters().count());

        if others.count() < needed {
            let text = format!("the cluster has no quorum while {name} is stopped");
            if action == Action::Replace {
                doubts.push(Obstacle::permanent("no-quorum", format!("{text}: add another member first")));
            } else if !risks.downtime {
                doubts.push(Obstacle::permanent(
                    "downtime",
                    format!("{text}. To accept that, pass --allow-downtime"),
                ));
            }
            return doubts;
        }

        if reliable.len() < needed {
            let text = format!(
                "a quorum needs {needed} healthy voters, and stopping {name} would leave {}",
                reliable.len()
            );
            doubts.push(Obstacle::temporary("no-quorum", text));
            return doubts;
        }

        // Each member's read has shown its link to the leader. An election needs the other links too.
        let needs_election = !reliable.iter().any(|member| member.is_leader());
        link_obstacles(&reliable, needs_election, risks)
    }

    /// The quorum may be the wrong side, so only a person may discard data that differ.
    fn divergence_obstacle(&self, target: &Member, risks: &Risks) -> Option<Obstacle> {
        // Among etcd members, this is the only evidence. It does not say reliably which side is wrong.
        if self.reports().any(|report| report.alarms.iter().any(|alarm| alarm == "CORRUPT")) {
            let text = "the CORRUPT alarm is active: see `etcdctl doctor --explain data-differ`";
            return Some(Obstacle::permanent("data-differ", text.to_owned()));
        }

        let is_outvoted = target
            .health()
            .is_some_and(|health| matches!(health.quarantine(), Quarantine::Outvoted | Quarantine::Rival));
        let differs = self.reports().any(|report| {
            report
                .comparisons
                .iter()
                .any(|made| !made.is_same && [report.member_id, made.peer].contains(&target.id))
        });

        if is_outvoted || differs {
            let text = format!(
                "the data of {} differ from another member's: see `etcdctl doctor --explain data-differ`",
                target.name
            );
            return Some(Obstacle::permanent("data-differ", text));
        }

        // Only the member itself knows whether it is quarantined.
        let text =
            format!("{} runs, but does not report whether its data differ from a quorum's", target.name);
        risks
            .missing(Fact::Health, &text)
            .filter(|_| target.health().is_none() && target.state() != State::Down)
    }

    fn rollback_obstacles(&self, target: &Member, risks: &Risks) -> Vec<Obstacle> {
        // etcd would serve damaged data, and would vote although it has lost entries.
        let fault = risks
            .doubt(target)
            .or_else(|| restart_obstacle(target, risks))
            .or_else(|| config_obstacle(target));
        if let Some(obstacle) = fault.or_else(|| self.divergence_obstacle(target, risks)) {
            return vec![obstacle];
        }

        let mut found = Vec::new();
        let report = target.report.as_ref();
        let quota = report.and_then(|report| report.quota_bytes);
        if quota.is_none() || report.is_none_or(|report| report.rollback.is_none()) {
            let text = format!(
                "{} does not report whether etcd accepts its settings and its file size. Use the root role, or run `etcd preflight` there",
                target.name
            );
            found.extend(risks.missing(Fact::Settings, &text));
        }

        // Any retcd member can send its file to etcd as a snapshot.
        for member in self.members.iter().filter(|member| member.product() == Product::Retcd) {
            found.extend(quota.and_then(|quota| file_obstacle(member, quota)));
        }
        found
    }
}

fn link_obstacles(members: &[&Member], needs_all: bool, risks: &Risks) -> Vec<Obstacle> {
    let mut found = Vec::new();
    for (position, one) in members.iter().enumerate() {
        for other in &members[position + 1..] {
            let names = format!("{} and {}", one.name, other.name);
            match one.is_linked_with(other) {
                Some(false) => found.push(Obstacle::temporary(
                    "member-unreached",
                    format!("{names} are not connected. See `etcdctl doctor --explain member-unreached`"),
                )),
                None if needs_all && one.report.is_none() && other.report.is_none() => found.extend(risks.missing(
                    Fact::Links,
                    &format!(
                        "the link between {names} is unknown, because neither can be examined. Add a client URL of each to \
                         --endpoints, and check the credentials"
                    ),
                )),
                None if needs_all => found.extend(risks.missing(
                    Fact::Links,
                    &format!(
                        "the link between {names} is unknown, because neither reports it, as with --listen-client-http-urls. It is needed for \
                         the election, so first run `etcdctl move-leader` with one of them"
                    ),
                )),
                _ => {}
            }
        }
    }
    found
}

fn restart_obstacle(target: &Member, risks: &Risks) -> Option<Obstacle> {
    let Some(health) = target.health() else {
        // A member that is known not to serve has nothing to lose.
        return risks.doubt(target).filter(|_| target.state() == State::Unknown);
    };

    let text = format!(
        "{} might not start again, because {}. Run `etcdctl doctor`",
        target.name, health.restart_obstacle
    );
    (!health.restart_obstacle.is_empty()).then(|| Obstacle::temporary("cannot-restart", text))
}

/// A running member does not need its configuration, so this concerns only its own next start.
fn config_obstacle(target: &Member) -> Option<Obstacle> {
    let mut changes = target.report.as_ref()?.rollback.iter().flat_map(|rollback| &rollback.changes);
    if changes.any(|change| change.contains("--force-new-cluster")) {
        let text = format!(
            "{} has --force-new-cluster, so its next start would be refused or would remove the other members. Remove the \
             setting. A running member cannot see that a flag or an environment variable is gone, so then pass --then=nothing \
             to `etcdctl member safe-to-stop`, and restart the member",
            target.name
        );
        return Some(Obstacle::permanent("cannot-restart", text));
    }

    if let Some(problem) = target.report.as_ref()?.tls.as_ref().and_then(|tls| tls.problems.first()) {
        let text = format!(
            "{} might not work after a restart, because {problem}. See `etcdctl doctor --explain tls-unusable`",
            target.name
        );
        return Some(Obstacle::temporary("cannot-restart", text));
    }

    let text = format!(
        "{} might not start again, because its configuration file no longer loads. Correct the file that --config-file names",
        target.name
    );
    target.health()?.has_unusable_config.then(|| Obstacle::temporary("cannot-restart", text))
}

/// etcd counts free pages against the quota, and its alarm stops the writes of all members.
fn file_obstacle(member: &Member, quota: u64) -> Option<Obstacle> {
    let report = member.report.as_ref()?;
    let is_near = |bytes: u64| bytes as f64 >= quota as f64 * MAX_FILE_SHARE;
    let remedy = match is_near(report.in_use_bytes) {
        true => "First raise --quota-backend-bytes, or free space and run `etcdctl defrag` on it",
        false => "First run `etcdctl defrag` on it",
    };

    let text = format!(
        "the database file of {} has {}, and etcd raises the NOSPACE alarm at {}. {remedy}",
        member.name,
        gotext::size(report.file_bytes),
        gotext::size(quota)
    );
    is_near(report.file_bytes).then(|| Obstacle::permanent("file-near-quota", text))
}
