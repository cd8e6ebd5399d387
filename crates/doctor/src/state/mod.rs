//! The state of each member, and the verdicts that all tools share.
//!
//! ```text
//! Observed ──adapter──▶ Cluster ──▶ writes()      does the cluster accept writes?
//!                               ──▶ obstacles()   may this member be stopped, restarted, replaced or rolled back?
//! ```
//!
//! A [`Cluster`] is plain data, and nothing here does I/O. Unlike in a doctor check, an unknown fact never counts as
//! good. Observe with [`crate::gather::probe`] before an action. [`crate::gather::glance`] is enough for the rest.
//!
//! A member is stalled if a WAL write has been pending for over 0.5 seconds, or a database commit for over 3
//! seconds.
//!
//! A probe first commits a Raft entry that changes no data, to reveal stalled disks. The operator does that at
//! least every 30 seconds while it wants to stop a member.

mod adapter;
#[cfg(test)]
mod tests;
mod verdict;
mod writes;

pub use client::proto::retcdpb::MemberReport;
pub use client::proto::retcdpb::member_report::{Health, Product, Quarantine};
use serde::{Serialize, Serializer};
use types::Version;
use types::patch_releases::{self, Difference};

use crate::observed::Seen;
pub use verdict::{Action, Fact, Obstacle, Risks};
pub use writes::Writes;

/// A WAL write that has been pending for longer than this counts as stalled.
pub(crate) const STALL_SECONDS: f64 = 0.5;
/// The same for a commit of the database, which writes much more.
pub(crate) const COMMIT_STALL_SECONDS: f64 = 3.0;

/// What is known about a cluster.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// Empty if no endpoint has returned the member list.
    pub members: Vec<Member>,
    /// The evidence that the endpoints do not form one cluster.
    pub conflicts: Vec<Obstacle>,
    /// Whether a Raft entry was committed just before the reports were made. Without one, a hung disk can go unnoticed.
    pub test_entry: Seen<()>,
    pub is_auth_enabled: Option<bool>,
    /// The error with which the credentials were refused, if no member has accepted them.
    pub refused_login: Option<String>,
    /// Whether every endpoint has refused the member list or the login because it is a learner.
    pub has_only_learner_endpoints: bool,
    /// The URL and the result of `/readyz`, for each endpoint at which no login was possible.
    pub readiness: Vec<(String, Result<(), String>)>,
}

/// What is known about one member.
#[derive(Clone, Debug, Default)]
pub struct Member {
    pub id: u64,
    pub name: String,
    pub is_learner: bool,
    pub report: Option<MemberReport>,
    pub contact: Contact,
}

/// What a client has seen of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Contact {
    /// It has served a linearizable read. So it has caught up, and reaches a leader that has a quorum.
    Confirmed,
    /// It answers, but the read has failed for this reason.
    Failed(String),
    /// It does not answer, for this reason.
    Silent(String),
    /// Its peers are connected to it, but this client cannot ask it, for this reason.
    Hidden(String),
    #[default]
    Untested,
}

/// A member's state in one word. Only a sound member counts towards the quorum that an action must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    Sound,
    Down,
    Repairing,
    Quarantined,
    Damaged,
    Stalled,
    NoLeader,
    NotReady,
    Unknown,
}

impl State {
    /// Scripts match on these names.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sound => "sound",
            Self::Down => "down",
            Self::Repairing => "repairing",
            Self::Quarantined => "quarantined",
            Self::Damaged => "damaged",
            Self::Stalled => "stalled",
            Self::NoLeader => "no-leader",
            Self::NotReady => "not-ready",
            Self::Unknown => "unknown",
        }
    }
}

impl Serialize for State {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// A member's state, as the tools print it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Summary {
    pub name: String,
    pub state: State,
    /// A sentence that begins with the name.
    pub text: String,
}

pub(crate) fn is_stalled(health: &Health) -> bool {
    health.is_blocked_by_wal || health.wal_pending_seconds > STALL_SECONDS
}

impl Member {
    pub fn state(&self) -> State {
        self.classify().0
    }

    pub fn summary(&self) -> Summary {
        let (state, predicate) = self.classify();
        Summary { name: self.name.clone(), state, text: format!("{} {predicate}", self.name) }
    }

    fn classify(&self) -> (State, String) {
        if let Some((state, predicate)) = self.health().and_then(own_fault) {
            return (state, predicate.to_owned());
        }
        if self.report.as_ref().is_some_and(|report| report.leader == 0) {
            return (State::NoLeader, "has no leader".to_owned());
        }

        match &self.contact {
            Contact::Silent(reason) => (State::Down, format!("does not answer ({reason})")),
            Contact::Hidden(reason) => {
                (State::Unknown, format!("runs, but cannot be examined from here ({reason})"))
            }
            Contact::Failed(reason) => (State::NotReady, format!("is not ready ({reason})")),
            Contact::Confirmed if self.report.is_none() => {
                (State::Unknown, "passes /readyz, but reports its state only after a login".to_owned())
            }
            _ if self.health().is_none() => {
                (State::Unknown, "does not report the health of its disk and data".to_owned())
            }
            // A learner serves no linearizable reads.
            Contact::Untested if !self.is_learner => {
                (State::Unknown, "has not served a linearizable read".to_owned())
            }
            Contact::Confirmed | Contact::Untested => (State::Sound, "is healthy".to_owned()),
        }
    }

    pub fn health(&self) -> Option<&Health> {
        self.report.as_ref()?.health.as_ref()
    }

    pub fn product(&self) -> Product {
        self.report.as_ref().map_or(Product::Unknown, MemberReport::product)
    }

    pub fn is_leader(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.leader == self.id)
    }

    /// Returns the fraction of its quota that the member uses. etcd counts its file, and retcd the bytes in use.
    pub fn quota_share(&self) -> Option<f64> {
        let report = self.report.as_ref()?;
        let bytes = if self.product() == Product::Retcd { report.in_use_bytes } else { report.file_bytes };
        report.quota_bytes.filter(|quota| *quota != u64::MAX).map(|quota| bytes as f64 / quota as f64)
    }

    /// Returns whether the two members are connected, if either reports its links. One denial is enough.
    pub fn is_linked_with(&self, other: &Self) -> Option<bool> {
        let claim =
            |from: &Self, to: &Self| Some(from.report.as_ref()?.links.as_ref()?.connected.contains(&to.id));
        [claim(self, other), claim(other, self)].into_iter().flatten().min()
    }
}

/// Returns what still counts of a report after the member has failed to send a newer one: its faults, but not their absence.
pub(crate) fn unconfirmed(report: MemberReport) -> MemberReport {
    let health =
        report.health.filter(|health| own_fault(health).is_some() || !health.restart_obstacle.is_empty());
    MemberReport { health, ..report }
}

fn own_fault(health: &Health) -> Option<(State, &'static str)> {
    Some(match health.quarantine() {
        Quarantine::Outvoted => {
            (State::Quarantined, "is quarantined, because its data differ from those of a quorum")
        }
        Quarantine::Rival => {
            (State::Quarantined, "is quarantined, because other members follow another leader")
        }
        _ if health.is_repairing => (State::Repairing, "is repairing its damaged database"),
        Quarantine::Damage => (State::Quarantined, "is quarantined, because its database is damaged"),
        // A later release may have further reasons.
        _ if health.quarantine != 0 => (State::Quarantined, "is quarantined"),
        _ if health.damaged_pages > 0 => (State::Damaged, "has a damaged database"),
        _ if health.damaged_wal_segments > 0 => (State::Damaged, "has a damaged WAL"),
        _ if is_stalled(health) => (State::Stalled, "has a stalled disk: a WAL write does not complete"),
        _ if health.commit_pending_seconds > COMMIT_STALL_SECONDS => {
            (State::Stalled, "has a stalled disk: a commit of its database does not complete")
        }
        Quarantine::None => return None,
    })
}

impl Cluster {
    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Returns whether a member adds fault tolerance: it is sound, and not cut off from another sound voter. A broken link
    /// counts against only one of its ends.
    pub fn can_rely_on(&self, member: &Member) -> bool {
        let mut earlier = self.voters().filter(|other| other.id < member.id && other.state() == State::Sound);
        member.state() == State::Sound && !earlier.any(|other| other.is_linked_with(member) == Some(false))
    }

    /// Returns whether the states of all voters, and the links between the sound ones, are known.
    pub fn is_fully_known(&self) -> bool {
        let followers = self.voters().filter(|member| member.state() == State::Sound && !member.is_leader());
        let has_known_links = |one: &Member| {
            followers.clone().all(|other| other.id == one.id || one.is_linked_with(other).is_some())
        };

        !self.members.is_empty()
            && self.conflicts.is_empty()
            && self.voters().all(|member| member.state() != State::Unknown)
            && followers.clone().all(has_known_links)
    }

    /// Returns the states of all members, by name.
    pub fn summaries(&self) -> Vec<Summary> {
        let mut summaries: Vec<_> = self.members.iter().map(Member::summary).collect();
        summaries.sort_by(|one, other| one.name.cmp(&other.name));
        summaries
    }

    fn reports(&self) -> impl Iterator<Item = &MemberReport> {
        self.members.iter().filter_map(|member| member.report.as_ref())
    }

    /// Returns an active alarm, according to the most advanced member.
    pub fn alarm(&self) -> Option<&str> {
        self.reports()
            .max_by_key(|report| (report.applied_index, report.alarms.len()))?
            .alarms
            .first()
            .map(String::as_str)
    }

    /// Returns the cluster version, once every member that answers knows one.
    ///
    /// etcd 3.5 need not know one. It reads the version from the Raft snapshot, and that of a restore has none. A retcd
    /// leader has the version from the restored database, and so does not propose it again.
    pub fn version(&self) -> Option<Version> {
        let minor = |version: &str| version.parse().ok().map(Version::without_patch);
        let versions = self.reports().filter_map(|report| {
            let version = minor(&report.cluster_version);
            (version.is_some() || minor(&report.etcd_version) != Some(Version::new(3, 5, 0)))
                .then_some(version)
        });
        versions.min()?
    }

    /// Returns the etcd members whose data can diverge from a retcd member's, each with the release that fixes that.
    pub fn outdated_members(&self) -> impl Iterator<Item = (&Member, Version, &'static Difference)> {
        self.members.iter().filter(|member| member.product() == Product::Etcd).filter_map(|member| {
            let release = member.report.as_ref()?.etcd_version.parse().ok()?;
            let (fixed, difference) =
                patch_releases::required_upgrade(release, self.is_auth_enabled != Some(false))?;
            Some((member, fixed, difference))
        })
    }
}
