//! Decides whether space recovery may act, and how much history it may compact. It does no I/O, so the simulator runs
//! it too.
//!
//! A compaction affects all members and cannot be undone, whereas a wrong setting can be corrected. So history is
//! compacted only if all of these conditions hold, even while writes are refused:
//! - Every retcd member has a retention. The longest one applies.
//! - The settings of every member are known. For a member that does not answer, its last known settings are used.
//! - Every retcd member allows it: none has `--space-recovery=off`, and in a cluster with etcd members all have `on`.
//!
//! Kubernetes discards old history itself. It first writes [`KUBERNETES_KEY`], so it cannot compact during NOSPACE. While
//! that key exists, a member without `--auto-compaction-retention` counts as having [`KUBERNETES_RETENTION`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use apply::Quota;
use types::MemberId;

use super::{Known, Recovery, Settings};
use crate::options::Retention;

/// At or above this share of the quota, history is compacted although writes are still accepted.
const COMPACT_AT: f64 = 0.9;
/// The key in which the API servers of Kubernetes record their last compaction.
pub(super) const KUBERNETES_KEY: &[u8] = b"compact_rev_key";
/// Every five minutes, Kubernetes compacts to the revision of five minutes before.
const KUBERNETES_RETENTION: Retention = Retention::Period(Duration::from_mins(10));
/// The number of revision samples within the longest retention period.
const SAMPLES: u32 = 10;
/// A member that has never answered may be an upstream etcd member. With `--space-recovery=auto`, it therefore prevents
/// the disarming of alarms for this long after startup.
const UNKNOWN_MEMBER_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Why space recovery does not act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// A member has turned it off.
    #[error("member {0} has --space-recovery=off")]
    Off(MemberId),
    /// The cluster has etcd members, and this retcd member has not set `--space-recovery=on`.
    #[error("the cluster has etcd members, and member {0} does not have --space-recovery=on")]
    NotBesideEtcd(MemberId),
    /// A member's settings are not known.
    #[error("member {0} has not reported its settings; it is unreachable, or runs an older release of retcd")]
    Unknown(MemberId),
}

/// Returns the share of the quota that `bytes` take, or 0 if there is no quota.
pub fn share(bytes: u64, quota: Quota) -> f64 {
    match quota {
        Quota::Bytes(limit) => bytes as f64 / limit.max(1) as f64,
        Quota::Off => 0.0,
    }
}

/// Decides whether space recovery may compact history or disarm alarms. The module documentation lists the conditions.
#[derive(Debug)]
pub struct Policy {
    id: MemberId,
    own: Settings,
    /// What is known about each other member. The value is `None` until that member has answered.
    others: BTreeMap<MemberId, Option<Known>>,
    started: Duration,
    now: Duration,
    in_use_bytes: u64,
    revision: i64,
    is_quarantined: bool,
    is_kubernetes: bool,
    /// Earlier revisions with their times, oldest first.
    samples: VecDeque<(Duration, i64)>,
}

impl Policy {
    /// Creates the policy of a member that has caught up with its cluster. `stored` is [`Policy::known`] from its
    /// previous run. Call [`Policy::set_members`] and [`Policy::observe`] before asking for a decision.
    pub fn new(id: MemberId, settings: Settings, stored: BTreeMap<MemberId, Known>, now: Duration) -> Self {
        Self {
            id,
            own: settings,
            others: stored.into_iter().map(|(id, known)| (id, Some(known))).collect(),
            started: now,
            now,
            in_use_bytes: 0,
            revision: 0,
            is_quarantined: false,
            is_kubernetes: false,
            samples: VecDeque::new(),
        }
    }

    /// Updates the list of members. A member that was added but has never started is left out, because it has no
    /// settings yet.
    pub fn set_members<'a>(&mut self, members: impl Iterator<Item = &'a membership::Member>) {
        let before = std::mem::take(&mut self.others);
        for member in members.filter(|member| member.id != self.id) {
            let known = before.get(&member.id).copied().flatten();
            if member.is_started() || known.is_some() {
                self.others.insert(member.id, known);
            }
        }
    }

    /// Records a member's answer.
    pub fn hear(&mut self, id: MemberId, known: Known) {
        self.others.insert(id, Some(known));
    }

    /// Records whether this member is quarantined. Its revision and its size may then be wrong, so it compacts nothing.
    pub fn set_quarantined(&mut self, is_quarantined: bool) {
        self.is_quarantined = is_quarantined;
    }

    /// Records whether [`KUBERNETES_KEY`] exists.
    pub(super) fn set_kubernetes(&mut self, is_kubernetes: bool) {
        self.is_kubernetes = is_kubernetes;
    }

    /// Records the current state of this member.
    pub fn observe(&mut self, now: Duration, quota: Quota, in_use_bytes: u64, revision: i64) {
        self.now = now;
        self.own.quota = quota;
        self.in_use_bytes = in_use_bytes;
        self.revision = revision;

        let period = |retention| match retention {
            Some(Retention::Period(period)) => period,
            Some(Retention::Revisions(_)) | None => Duration::ZERO,
        };
        let longest = self.retentions().map(period).max().unwrap_or_default();
        if self.samples.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= longest / SAMPLES) {
            self.samples.push_back((now, revision));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now.saturating_sub(*at) >= longest) {
            self.samples.pop_front();
        }
    }

    /// Returns what is known about the other members, for the state file.
    pub fn known(&self) -> BTreeMap<MemberId, Known> {
        self.others.iter().filter_map(|(id, known)| Some((*id, (*known)?))).collect()
    }

    /// Whether this is an upstream etcd member.
    pub fn is_etcd(&self, id: MemberId) -> bool {
        self.others.get(&id) == Some(&Some(Known::Etcd))
    }

    /// Whether some retcd member has no retention.
    pub fn keeps_all_history(&self) -> bool {
        self.retentions().any(|retention| retention.is_none())
    }

    /// Whether the NOSPACE alarm may be disarmed once there is free space.
    pub fn may_disarm(&self) -> bool {
        let waits_for_unknown = self.own.recovery == Recovery::Auto
            && self.now.saturating_sub(self.started) < UNKNOWN_MEMBER_TIMEOUT
            && self.others.values().any(Option::is_none);
        self.check_enabled().is_ok() && !waits_for_unknown
    }

    /// Returns the revision to compact to, if space is short and some history may be removed. `is_full` means that
    /// writes are refused.
    ///
    /// # Errors
    /// Space is short and the members have a retention, but nothing may be compacted.
    pub fn compaction(&self, is_full: bool) -> Result<Option<i64>, Obstacle> {
        let is_short = is_full || share(self.in_use_bytes, self.own.quota) >= COMPACT_AT;
        if !is_short || self.is_quarantined || self.keeps_all_history() {
            return Ok(None);
        }

        self.check_enabled()?;
        if let Some((id, _)) =
            self.others.iter().find(|(_, known)| matches!(known, None | Some(Known::Unreported)))
        {
            return Err(Obstacle::Unknown(*id));
        }

        let limits = self.retentions().flatten().map(|retention| match retention {
            Retention::Revisions(count) => self.revision.saturating_sub(count),
            Retention::Period(period) => self.revision_before(period),
        });
        Ok(limits.min().filter(|revision| *revision > 0))
    }

    fn check_enabled(&self) -> Result<(), Obstacle> {
        let with = |recovery| self.settings().find(|(_, settings)| settings.recovery == recovery);
        if let Some((id, _)) = with(Recovery::Off) {
            return Err(Obstacle::Off(id));
        }
        match with(Recovery::Auto) {
            Some((id, _)) if self.others.keys().any(|other| self.is_etcd(*other)) => {
                Err(Obstacle::NotBesideEtcd(id))
            }
            _ => Ok(()),
        }
    }

    /// Returns the settings of all retcd members, starting with this member's.
    fn settings(&self) -> impl Iterator<Item = (MemberId, Settings)> {
        let others = self.others.iter().filter_map(|(id, known)| match known {
            Some(Known::Retcd(settings)) => Some((*id, *settings)),
            _ => None,
        });
        [(self.id, self.own)].into_iter().chain(others)
    }

    /// Returns the retention of each retcd member. `None` keeps all history.
    fn retentions(&self) -> impl Iterator<Item = Option<Retention>> {
        let default = self.is_kubernetes.then_some(KUBERNETES_RETENTION);
        self.settings().map(move |(_, settings)| settings.retention.or(default))
    }

    /// Returns the newest revision that is known to be at least this old, or 0 if there is none.
    fn revision_before(&self, age: Duration) -> i64 {
        let old = self.samples.iter().rev().find(|(at, _)| self.now.saturating_sub(*at) >= age);
        old.map_or(0, |(_, revision)| *revision)
    }
}

#[cfg(test)]
#[path = "policy_tests.rs"]
mod tests;
