//! Decides for which followers the leader retains extra Raft log entries.
//!
//! If the leader compacted entries that a lagging follower still needs, it would have to send the whole database.
//! During that transfer it would compact the following entries as well, so the follower would need another snapshot.
//! The leader therefore retains the Raft log from the follower's position, until the follower is within the most recent
//! entries, which are always retained (`--snapshot-catchup-entries`).
//!
//! An unresponsive follower is ignored after a few ticks, and a removed one immediately. A follower that has received a
//! snapshot, or that is served from the WAL, gets more time, because starting again would be expensive. It is ignored
//! when it stops responding, or stops making progress outside the time for installing a snapshot. The
//! transport aborts a snapshot that makes no progress.

use std::collections::BTreeMap;

use consensus::Follower;

/// The number of ticks without contact after which the leader stops retaining Raft log entries for a follower. The
/// value must be above 0, because even a healthy follower looks inactive briefly: Raft clears its `recent_active`
/// flag once per election timeout, and sets it again only when the next heartbeat is answered.
const INACTIVE_TIMEOUT_TICKS: u32 = 3;
/// How long a follower that is catching up may be silent or make no progress.
const STALLED_TIMEOUT_TICKS: u32 = 600;
/// Installing a snapshot reads the whole database. It may be as slow as this, which is 20 MB per second by default.
const INSTALL_BYTES_PER_TICK: u64 = 2_000_000;

#[derive(Clone, Copy, Debug, Default)]
struct Activity {
    silent_ticks: u32,
    /// The follower's last index, and for how long that has not changed while it was catching up.
    has: u64,
    stalled_ticks: u32,
    /// The time that is left for installing a snapshot.
    install_ticks: u64,
    /// Whether the follower has needed a snapshot or the WAL, and still lags by more than `--snapshot-catchup-entries`.
    is_catching_up: bool,
}

/// Tracks the activity of each follower. See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Followers {
    known: BTreeMap<u64, Activity>,
    /// The size of the database.
    pub(crate) snapshot_bytes: u64,
}

impl Followers {
    /// Updates each follower's activity. Call this once per tick. `kept_from` is the index after which the leader
    /// always retains entries. A follower that has reached it is no longer considered to be catching up after a
    /// snapshot.
    pub(crate) fn tick(
        &mut self,
        followers: impl Iterator<Item = Follower>,
        kept_from: u64,
        is_evicted: impl Fn(u64) -> bool,
    ) {
        let known = std::mem::take(&mut self.known);
        for follower in followers {
            let before = known.get(&follower.id).copied().unwrap_or_default();
            let mut now = Activity {
                silent_ticks: if follower.recent_active { 0 } else { before.silent_ticks.saturating_add(1) },
                has: follower.has,
                is_catching_up: follower.receives_snapshot
                    || is_evicted(follower.has + 1)
                    || (before.is_catching_up && follower.has < kept_from),
                ..Activity::default()
            };

            if follower.receives_snapshot {
                now.install_ticks =
                    u64::from(STALLED_TIMEOUT_TICKS) + self.snapshot_bytes / INSTALL_BYTES_PER_TICK;
            } else if now.is_catching_up {
                now.install_ticks = before.install_ticks.saturating_sub(1);
                now.stalled_ticks =
                    if now.has == before.has { before.stalled_ticks.saturating_add(1) } else { 0 };
            }
            self.known.insert(follower.id, now);
        }
    }

    /// Returns the highest index that can be compacted without affecting an active follower. `first` is the first index
    /// of the Raft log. A follower that needs older entries is ignored, because it needs a snapshot anyway.
    pub(crate) fn compactable_index(&self, followers: impl Iterator<Item = Follower>, first: u64) -> u64 {
        let waited_for = followers.filter(|follower| {
            follower.has + 1 >= first && (follower.receives_snapshot || self.is_active(follower.id))
        });
        waited_for.map(|follower| follower.has).min().unwrap_or(u64::MAX)
    }

    /// Returns whether a follower receives a snapshot, or may still be installing one.
    pub(crate) fn awaits_installation(&self) -> bool {
        self.known.values().any(|activity| activity.install_ticks > 0)
    }

    fn is_active(&self, id: u64) -> bool {
        let activity = self.known.get(&id).copied().unwrap_or_default();
        if activity.is_catching_up {
            activity.silent_ticks <= STALLED_TIMEOUT_TICKS
                && (activity.install_ticks > 0 || activity.stalled_ticks <= STALLED_TIMEOUT_TICKS)
        } else {
            activity.silent_ticks <= INACTIVE_TIMEOUT_TICKS
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: u64 = 900;
    const KEPT_FROM: u64 = 2000;

    fn at(has: u64) -> Follower {
        Follower { id: 2, has, receives_snapshot: false, recent_active: true }
    }

    /// Returns the number of silent ticks after which the leader stops retaining entries for `follower`.
    fn ticks_until_ignored(followers: &mut Followers, follower: Follower) -> u32 {
        let silent = Follower { recent_active: false, ..follower };
        let mut ticks = 0;
        while followers.compactable_index([silent].into_iter(), FIRST) == silent.has {
            followers.tick([silent].into_iter(), KEPT_FROM, |_| false);
            ticks += 1;
        }
        ticks
    }

    #[test]
    fn the_slowest_active_follower_limits_compaction() {
        let followers = Followers::default();
        let compactable_index = |all: &[Follower]| followers.compactable_index(all.iter().copied(), FIRST);
        assert_eq!(compactable_index(&[]), u64::MAX);
        assert_eq!(compactable_index(&[at(1500), Follower { id: 3, ..at(1000) }]), 1000);
        assert_eq!(
            compactable_index(&[at(1500), at(100)]),
            1500,
            "a follower that needs a snapshot is ignored"
        );
        assert_eq!(compactable_index(&[at(1500), Follower { receives_snapshot: true, ..at(1200) }]), 1200);
    }

    #[test]
    fn an_unresponsive_follower_is_ignored() {
        let mut followers = Followers::default();
        assert_eq!(ticks_until_ignored(&mut followers, at(1500)), INACTIVE_TIMEOUT_TICKS + 1);
        followers.tick([at(1500)].into_iter(), KEPT_FROM, |_| false);
        assert_eq!(
            followers.compactable_index([at(1500)].into_iter(), FIRST),
            1500,
            "the follower is active again"
        );
    }

    #[test]
    fn a_large_snapshot_may_take_long_to_install_if_the_follower_responds() {
        let mut followers = Followers { snapshot_bytes: 30_000_000_000, ..Followers::default() };
        followers.tick([Follower { receives_snapshot: true, ..at(1200) }].into_iter(), KEPT_FROM, |_| true);
        for _ in 0..10_000 {
            followers.tick([at(1200)].into_iter(), KEPT_FROM, |_| true);
        }
        assert_eq!(ticks_until_ignored(&mut followers, at(1200)), STALLED_TIMEOUT_TICKS + 1);
    }

    #[test]
    fn a_follower_gets_more_time_after_a_snapshot() {
        let mut followers = Followers::default();
        let receives = Follower { receives_snapshot: true, ..at(1200) };
        followers.tick([receives].into_iter(), KEPT_FROM, |_| false);
        assert_eq!(ticks_until_ignored(&mut followers, at(1200)), STALLED_TIMEOUT_TICKS + 1);
        // The follower is removed and added again.
        followers.tick(std::iter::empty(), KEPT_FROM, |_| false);
        assert_eq!(ticks_until_ignored(&mut followers, at(1200)), INACTIVE_TIMEOUT_TICKS + 1);
        // The follower catches up to the most recent entries, which the leader always retains.
        followers.tick([receives].into_iter(), KEPT_FROM, |_| false);
        followers.tick([at(KEPT_FROM)].into_iter(), KEPT_FROM, |_| false);
        assert_eq!(ticks_until_ignored(&mut followers, at(1500)), INACTIVE_TIMEOUT_TICKS + 1);
    }
}
