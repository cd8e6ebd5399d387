//! Limits how many clusters do a rolling restart at the same time. A new operator or image can change every cluster.
//! With the limit, few clusters are disrupted together, and a broken image is noticed before all have it.
//!
//! - A cluster holds a slot from its first pod restart until all members serve with the new settings.
//! - Meanwhile `Progressing` has the reason `Rolling`. It is written before each step, so the next operator can rebuild
//!   the slots.
//! - A cluster that makes no progress keeps its slot, but after a timeout no longer counts against the limit.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::step::{Next, Why};
use super::world::World;
use super::{Constraints, decide, rollout};

/// The maximum number of concurrent rolling restarts.
const MAX_CONCURRENT_ROLLOUTS: usize = 5;
/// A cluster that has not restarted a pod for this long is considered stuck.
const STUCK_TIMEOUT: Duration = Duration::from_secs(600);

/// The clusters that are currently allowed to do a rolling restart, by cluster UID. Each occupies one of a limited
/// number of slots.
#[derive(Debug, Default)]
pub struct RolloutSlots(BTreeMap<String, Slot>);

#[derive(Debug)]
struct Slot {
    /// The number of members that still had to restart when the cluster last made progress.
    left: Option<usize>,
    since: Instant,
}

impl RolloutSlots {
    /// Creates the slots after an operator restart, with one occupied slot for each of `clusters`. These are the
    /// clusters whose rolling restart the previous operator process had begun.
    pub fn after(clusters: impl IntoIterator<Item = String>, now: Instant) -> Self {
        Self(clusters.into_iter().map(|uid| (uid, Slot { left: None, since: now })).collect())
    }

    /// Returns the next step for a cluster. A rolling restart waits if no slot is free.
    pub fn next(&mut self, uid: &str, world: &mut World, now: Instant) -> Next {
        self.decide(uid, world, &Constraints::default(), now)
    }

    pub(crate) fn decide(
        &mut self,
        uid: &str,
        world: &mut World,
        constraints: &Constraints,
        now: Instant,
    ) -> Next {
        let mut next = decide(world, constraints);
        let is_rolling_restart = next.is_rolling_restart();
        let has_slot = self.update_slot(uid, rollout::unfinished_count(world), is_rolling_restart, now);
        if is_rolling_restart && !has_slot {
            world.wanted.may_roll = false;
            return decide(world, constraints);
        }
        if let Next::Do(_, doing) | Next::Wait(doing) = &mut next
            && has_slot
            && matches!(doing.why, Why::Starting | Why::Waiting)
        {
            doing.why = Why::Rolling;
        }
        next
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn forget(&mut self, uid: &str) {
        self.0.remove(uid);
    }

    /// Takes, renews or frees a cluster's slot. Returns whether the cluster then has one.
    fn update_slot(
        &mut self,
        uid: &str,
        left: Option<usize>,
        is_rolling_restart: bool,
        now: Instant,
    ) -> bool {
        if left == Some(0) {
            self.forget(uid);
            return false;
        }

        let active = self.0.values().filter(|slot| now.duration_since(slot.since) < STUCK_TIMEOUT).count();
        let starts_timer = match self.0.get(uid) {
            // The cluster has made progress.
            Some(slot) => slot.left != left,
            None => active < MAX_CONCURRENT_ROLLOUTS,
        };
        if is_rolling_restart && starts_timer {
            self.0.insert(uid.to_owned(), Slot { left, since: now });
        }
        self.0.contains_key(uid)
    }
}
