//! Decides whether space recovery may act, and how much history it may compact. It does no I/O, so the simulator runs
//! it too.
//!
//! A compaction affects all members and cannot be undone, whereas a wrong setting can be corrected. So history is
//! compacted only if all of these conditions hold:
//! - The settings of every member are known. For a member that does not answer, its last known settings are used.
//! - Every retcd member allows it: none has `--space-recovery=off`, and in a cluster with etcd members all have `on`.
//! - All retcd members have the same quota.
//! - The data grew into that quota. If they were already that large when the quota was set, the quota is probably
//!   wrong.
//!
//! The compaction then keeps the longest history that any member's `--auto-compaction-retention` asks for.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use apply::Quota;
use types::MemberId;

use super::Recovery;
use super::{Known, Report, Settings};
use crate::options::Retention;

/// At or above this share of the quota, history is compacted although writes are still accepted.
const COMPACT_AT: f64 = 0.9;
/// How much history is kept for a member without `--auto-compaction-retention`, as long as writes are still accepted.
/// Clients need this history to page through long lists at one revision and to resume watches.
const DEFAULT_HISTORY: Duration = Duration::from_secs(5 * 60);
/// The number of revision samples within the longest retention period.
const SAMPLES: u32 = 10;
/// The minimum growth of the data, as a share of the quota, that must be observed before history is compacted. If the
/// data reach the quota with less growth, the quota is probably set too low.
const MIN_GROWTH: f64 = 0.1;
/// `Report::lowest_bytes` is lowered only when the data have shrunk by more than this share of the quota, because each
/// update is written to disk.
const LOWEST_STEP: f64 = 0.05;
/// The largest size that the data can reach under a quota, as a multiple of that quota. Writes in flight can exceed the
/// quota slightly. Larger data were written under different settings, or by upstream etcd, which can overshoot further.
const MAX_OVERSHOOT: f64 = 1.25;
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
    /// A member's quota differs from this member's.
    #[error("member {0} has a different --quota-backend-bytes; set the same quota on all retcd members")]
    QuotaDiffers(MemberId),
    /// The quota is probably a mistake.
    #[error(
        "the database did not grow into the quota: it was already about this large when the current settings took effect, \
         so the quota may be set too low; check --quota-backend-bytes"
    )]
    NotGrown,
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
    own: Report,
    /// What is known about each other member. The value is `None` until that member has answered.
    others: BTreeMap<MemberId, Option<Known>>,
    started: Duration,
    now: Duration,
    in_use_bytes: u64,
    revision: i64,
    is_quarantined: bool,
    /// Earlier revisions with their times, oldest first.
    samples: VecDeque<(Duration, i64)>,
}

impl Policy {
    /// Creates the policy of a member that has caught up with its cluster. `stored` is [`Policy::known`] from its
    /// previous run.
    pub fn new(
        id: MemberId,
        settings: Settings,
        mut stored: BTreeMap<MemberId, Known>,
        in_use_bytes: u64,
        now: Duration,
    ) -> Self {
        let lowest_bytes = match stored.remove(&id) {
            Some(Known::Retcd(before))
                if keeps_growth(before.settings, settings)
                    && share(in_use_bytes, settings.quota) <= MAX_OVERSHOOT =>
            {
                before.lowest_bytes
            }
            _ => in_use_bytes,
        };
        Self {
            id,
            own: Report { settings, lowest_bytes },
            others: stored.into_iter().map(|(id, known)| (id, Some(known))).collect(),
            started: now,
            now,
            in_use_bytes,
            revision: 0,
            is_quarantined: false,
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

    /// Records whether this member is quarantined. Its revision and its size may then be wrong, so it compacts nothing,
    /// and a drop in its size does not lower [`Report::lowest_bytes`].
    pub fn set_quarantined(&mut self, is_quarantined: bool) {
        self.is_quarantined = is_quarantined;
    }

    /// Records the current state of this member.
    pub fn observe(&mut self, now: Duration, quota: Quota, in_use_bytes: u64, revision: i64) {
        (self.now, self.in_use_bytes, self.revision) = (now, in_use_bytes, revision);
        let settings = Settings { quota, ..self.own.settings };
        let has_shrunk = share(self.own.lowest_bytes.saturating_sub(in_use_bytes), quota) > LOWEST_STEP;
        if (has_shrunk && !self.is_quarantined) || !keeps_growth(self.own.settings, settings) {
            self.own.lowest_bytes = in_use_bytes;
        }
        self.own.settings = settings;

        let period = |(_, report): (_, Report)| match report.settings.retention {
            Some(Retention::Period(period)) => period,
            Some(Retention::Revisions(_)) => Duration::ZERO,
            None => DEFAULT_HISTORY,
        };
        let longest = self.reports().map(period).max().unwrap_or_default();
        if self.samples.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= longest / SAMPLES) {
            self.samples.push_back((now, revision));
        }
        while self.samples.get(1).is_some_and(|(at, _)| now.saturating_sub(*at) >= longest) {
            self.samples.pop_front();
        }
    }

    /// Returns the report that this member sends to the others.
    pub fn report(&self) -> Report {
        self.own
    }

    /// Returns what is known about all members, for the state file.
    pub fn known(&self) -> BTreeMap<MemberId, Known> {
        let others = self.others.iter().filter_map(|(id, known)| Some((*id, (*known)?)));
        others.chain([(self.id, Known::Retcd(self.own))]).collect()
    }

    /// Whether this is an upstream etcd member.
    pub fn is_etcd(&self, id: MemberId) -> bool {
        self.others.get(&id) == Some(&Some(Known::Etcd))
    }

    /// Whether some member has `--auto-compaction-retention`.
    pub fn has_retention(&self) -> bool {
        self.reports().any(|(_, report)| report.settings.retention.is_some())
    }

    /// Whether the NOSPACE alarm may be disarmed once there is free space.
    pub fn may_disarm(&self) -> bool {
        let waits_for_unknown = self.own.settings.recovery == Recovery::Auto
            && self.now.saturating_sub(self.started) < UNKNOWN_MEMBER_TIMEOUT
            && self.others.values().any(Option::is_none);
        self.check_enabled().is_ok() && !waits_for_unknown
    }

    /// Returns the revision to compact to, if space is short and some history may be removed. `is_full` means that
    /// writes are refused.
    ///
    /// # Errors
    /// Space is short, but nothing may be compacted.
    pub fn compaction(&self, is_full: bool) -> Result<Option<i64>, Obstacle> {
        let quota = self.own.settings.quota;
        let used = share(self.in_use_bytes, quota);
        if self.is_quarantined || (!is_full && used < COMPACT_AT) {
            return Ok(None);
        }
        self.check_enabled()?;
        if let Some((id, _)) =
            self.others.iter().find(|(_, known)| matches!(known, None | Some(Known::Unreported)))
        {
            return Err(Obstacle::Unknown(*id));
        }
        if let Some((id, _)) = self.reports().find(|(_, report)| report.settings.quota != quota) {
            return Err(Obstacle::QuotaDiffers(id));
        }
        // Growth that any member observed is enough, because a member that joined a nearly full cluster has observed
        // none itself. The exception is data far above the quota: then only this member's own observation is used,
        // because another member's report may be outdated.
        let saw_growth = |(id, report): (MemberId, Report)| {
            (id == self.id || used <= MAX_OVERSHOOT)
                && share(report.lowest_bytes, quota) + MIN_GROWTH <= used.min(1.0)
        };
        if !self.reports().any(saw_growth) {
            return Err(Obstacle::NotGrown);
        }
        let limits = self.reports().map(|(_, report)| match report.settings.retention {
            Some(Retention::Revisions(count)) => self.revision.saturating_sub(count),
            Some(Retention::Period(period)) => self.revision_before(period),
            None if is_full => self.revision,
            None => self.revision_before(DEFAULT_HISTORY),
        });
        Ok(limits.min().filter(|revision| *revision > 0))
    }

    fn check_enabled(&self) -> Result<(), Obstacle> {
        let with = |recovery| self.reports().find(|(_, report)| report.settings.recovery == recovery);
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

    /// Returns the reports of all retcd members, starting with this member's.
    fn reports(&self) -> impl Iterator<Item = (MemberId, Report)> {
        let others = self.others.iter().filter_map(|(id, known)| match known {
            Some(Known::Retcd(report)) => Some((*id, *report)),
            _ => None,
        });
        [(self.id, self.own)].into_iter().chain(others)
    }

    /// Returns the newest revision that is known to be at least this old, or 0 if there is none.
    fn revision_before(&self, age: Duration) -> i64 {
        let old = self.samples.iter().rev().find(|(at, _)| self.now.saturating_sub(*at) >= age);
        old.map_or(0, |(_, revision)| *revision)
    }
}

/// Returns whether the data growth that was observed under the old settings is still valid under the new ones. It is
/// discarded after a change that may be a mistake:
/// - The quota was lowered.
/// - The recovery mode or the retention changed, and `--space-recovery=on` is not set. This happens, for example, when
///   a copy of a data directory is started without flags.
fn keeps_growth(old: Settings, new: Settings) -> bool {
    let limit = |quota| match quota {
        Quota::Bytes(bytes) => bytes,
        Quota::Off => u64::MAX,
    };
    let is_intended =
        new.recovery == Recovery::On || (old.recovery, old.retention) == (new.recovery, new.retention);
    is_intended && limit(new.quota) >= limit(old.quota)
}

#[cfg(test)]
#[path = "policy_tests.rs"]
mod tests;
