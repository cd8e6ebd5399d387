//! The backup settings of each member, `shipper/member-<id>.json`, and the retention that follows from all of them.
//!
//! Any member may be the one that prunes, so one wrong flag must not decide what is deleted:
//! - Every member records its settings when it attaches, whether or not it uploads.
//! - Pruning keeps whatever any current member would keep. The record of a removed member counts for another day.
//! - A member without a record may not have started yet, or may never write one: upstream etcd and the first release do not.
//!   Nothing expires until that member has a record, or until the pruning member has had its settings for a day.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use types::MemberId;

use crate::Moment;
use crate::age::Recipient;
use crate::layout::Name;
use crate::records;
use crate::retention::Policy;
use crate::store::{Store, StoreError};

/// If another member has not recorded its backup settings, its retention is unknown and nothing expires. This limits
/// that suspension: it ends when this member's own settings have been unchanged for this long.
const MISSING_RECORD_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// How long the retention of a removed member still applies.
const REMOVED_MEMBER_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// The backup flags of one member that affect the whole archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    name: String,
    /// The retention window in seconds; 0 keeps everything.
    retention_seconds: u64,
    keep_hourly: usize,
    keep_daily: usize,
    keep_weekly: usize,
    interval_ms: u64,
    encrypt_to: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// When the member first recorded these settings.
    since: Moment,
    #[serde(flatten)]
    settings: Settings,
}

/// The combined settings of all current members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Combined {
    /// The policy to prune with.
    pub policy: Policy,
    /// The names of the members whose retention policy or upload interval differs from this member's.
    pub different: Vec<String>,
}

impl Settings {
    /// Collects the backup settings of the member called `name`.
    pub fn new(name: &str, policy: &Policy, interval: Duration, recipients: &[Recipient]) -> Self {
        let [keep_hourly, keep_daily, keep_weekly] = policy.copies.map(|(_, count)| count);
        Self {
            name: name.to_owned(),
            retention_seconds: policy.window.map_or(0, |window| window.as_secs().max(1)),
            keep_hourly,
            keep_daily,
            keep_weekly,
            interval_ms: interval.as_millis() as u64,
            encrypt_to: recipients.iter().map(Recipient::to_string).collect(),
        }
    }

    /// Records these settings for `member`, unless the archive has them already.
    ///
    /// # Errors
    /// The object storage failed.
    pub async fn record(&self, store: &Store, member: MemberId, now: Moment) -> Result<(), StoreError> {
        if read(store, member).await?.is_some_and(|record| record.settings == *self) {
            return Ok(());
        }
        store.put(&Name::Member(member), records::write(&Record { since: now, settings: self.clone() })).await
    }

    /// Combines the settings of this member, whose ID is `own`, with the settings that the other `members` recorded in
    /// the archive.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn combine(
        &self,
        store: &Store,
        own: MemberId,
        members: &[MemberId],
        now: Moment,
    ) -> Result<Combined, StoreError> {
        let mut combined = Combined { policy: self.policy(), different: Vec::new() };
        let mut is_any_missing = false;
        for member in members.iter().filter(|member| **member != own) {
            let Some(Record { settings: other, .. }) = read(store, *member).await? else {
                is_any_missing = true;
                continue;
            };
            combined.policy = combined.policy.longest(&other.policy());
            if (other.policy(), other.interval_ms) != (self.policy(), self.interval_ms) {
                combined.different.push(other.name.clone());
            }
        }
        if is_any_missing {
            let record = read(store, own).await?.filter(|record| record.settings == *self);
            let age_ms = record.map_or(0, |record| now.0.saturating_sub(record.since.0));
            if Duration::from_millis(age_ms) < MISSING_RECORD_TIMEOUT {
                combined.policy.window = None;
            }
        }
        Ok(combined)
    }

    fn policy(&self) -> Policy {
        let window = (self.retention_seconds > 0).then(|| Duration::from_secs(self.retention_seconds));
        Policy::new(window, [self.keep_hourly, self.keep_daily, self.keep_weekly])
    }
}

/// For each member that was removed from the cluster, the time at which this process first found its settings in the
/// archive. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct RemovedMembers(Arc<Mutex<BTreeMap<MemberId, Duration>>>);

impl RemovedMembers {
    /// Extends `policy` by the retention of recently removed members, so that losing members does not shorten it at
    /// once. `members` are the current members, and `now` is the monotonic time.
    ///
    /// # Errors
    /// The object storage failed.
    pub async fn extend_policy(
        &self,
        store: &Store,
        mut policy: Policy,
        members: &[MemberId],
        now: Duration,
    ) -> Result<Policy, StoreError> {
        for listed in store.list("shipper/member-", None, usize::MAX).await? {
            if let Some(Name::Member(member)) = Name::parse(&listed.path)
                && !members.contains(&member)
                && self.is_recent(member, now)
                && let Some(record) = read(store, member).await?
            {
                policy = policy.longest(&record.settings.policy());
            }
        }
        Ok(policy)
    }

    /// Returns whether the retention of a removed member still applies. It applies for `REMOVED_MEMBER_TIMEOUT`,
    /// counted from the first call for that member.
    fn is_recent(&self, member: MemberId, now: Duration) -> bool {
        let mut first_seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        now.saturating_sub(*first_seen.entry(member).or_insert(now)) < REMOVED_MEMBER_TIMEOUT
    }
}

/// Reads the recorded settings of a member. Returns `None` if the record is missing or damaged.
async fn read(store: &Store, member: MemberId) -> Result<Option<Record>, StoreError> {
    Ok(store.find_object(&Name::Member(member)).await?.and_then(|bytes| records::read(&bytes).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600 * 1000;
    const KEY: &str = "age1xmwwc06ly3ee5rytxm9mflaz2u56jjj36s0mypdrwsvlul66mv4q47ryef";

    fn policy(retention: &str, keep: &str) -> Policy {
        Policy::parse(retention, keep).unwrap()
    }

    /// Starts a member with these flags at this hour.
    async fn start(store: &Store, member: u64, policy: Policy, keys: &[&str], hour: u64) -> Settings {
        let keys: Vec<Recipient> = keys.iter().map(|key| key.parse().unwrap()).collect();
        let settings = Settings::new(&format!("m{member}"), &policy, Duration::from_secs(1), &keys);
        settings.record(store, MemberId(member), Moment(hour * HOUR)).await.unwrap();
        settings
    }

    /// Returns the combined settings as member 1 computes them at this hour, in a cluster of the members 1 to `size`.
    async fn combined(store: &Store, first: &Settings, size: u64, hour: u64) -> Combined {
        let members: Vec<_> = (1..=size).map(MemberId).collect();
        first.combine(store, MemberId(1), &members, Moment(hour * HOUR)).await.unwrap()
    }

    #[tokio::test]
    async fn the_longest_retention_of_the_current_members_applies() {
        let store = Store::in_memory();
        let first = start(&store, 1, policy("1h", "daily=2"), &[], 0).await;
        start(&store, 2, policy("30d", "weekly=4"), &[], 0).await;
        start(&store, 3, policy("0", ""), &[], 0).await;
        assert_eq!(combined(&store, &first, 3, 900).await.policy.window, None);
        let without_third = combined(&store, &first, 2, 900).await;
        assert_eq!(without_third.policy, policy("30d", "daily=2,weekly=4"));
        assert_eq!(without_third.different, ["m2"]);
        // A reduction on all members takes effect at once.
        start(&store, 2, policy("1h", "daily=2"), &[], 901).await;
        let reduced = combined(&store, &first, 2, 901).await;
        assert_eq!((reduced.policy, reduced.different), (policy("1h", "daily=2"), vec![]));
    }

    #[tokio::test]
    async fn new_settings_wait_a_day_for_members_without_a_record() {
        let store = Store::in_memory();
        start(&store, 1, policy("2h", ""), &[], 0).await;
        // A restart with the same flags does not restart the one-day wait.
        let first = start(&store, 1, policy("2h", ""), &[], 20).await;
        assert_eq!(combined(&store, &first, 3, 23).await.policy.window, None);
        assert_eq!(combined(&store, &first, 3, 24).await.policy, policy("2h", ""));
        let changed = start(&store, 1, policy("1h", ""), &[], 30).await;
        store.put(&Name::Member(MemberId(2)), "{".into()).await.unwrap();
        assert_eq!(combined(&store, &changed, 2, 53).await.policy.window, None);
        assert_eq!(combined(&store, &changed, 1, 31).await.policy, policy("1h", ""));
    }

    #[tokio::test]
    async fn the_record_matches_its_fixture() {
        let store = Store::in_memory();
        start(&store, 0xab, policy("30d", "daily=7,weekly=4"), &[KEY], 1).await;
        let stored = store.get(&Name::parse("shipper/member-ab.json").unwrap()).await.unwrap();
        assert_eq!(stored, include_str!("../tests/golden/records-format-2/member.json"));
    }

    #[tokio::test]
    async fn the_retention_of_a_removed_member_applies_for_another_day() {
        let (store, removed) = (Store::in_memory(), RemovedMembers::default());
        let (short, long) = (policy("1h", ""), policy("30d", "weekly=4"));
        start(&store, 1, short, &[], 0).await;
        start(&store, 2, long, &[], 0).await;
        for (hour, expected) in [(900, long), (923, long), (924, short)] {
            let now = Duration::from_millis(hour * HOUR);
            let extended = removed.extend_policy(&store, short, &[MemberId(1)], now).await.unwrap();
            assert_eq!(extended, expected, "{hour}");
        }
    }
}
