//! Measures for how long the evidence of a cluster's health has been missing, from one observation to the next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::safety;
use super::world::{Member, World};

/// A voter is reported when it has not served for this long.
pub(super) const ABSENCE_LIMIT: Duration = Duration::from_secs(40);
/// A fault among serving voters is reported after this long. Cached DNS records cause shorter ones after a restart.
pub(crate) const FAULT_LIMIT: Duration = Duration::from_secs(45);

#[derive(Debug, Default)]
pub struct Timers {
    /// The last observation of each member, or `None` if it was not expected to serve.
    members: BTreeMap<String, Option<Reading>>,
    /// The members that served at their last observation.
    serving: BTreeSet<String>,
    fault: Option<Reading>,
}

/// The value that a timer had at some time.
#[derive(Clone, Copy, Debug)]
struct Reading {
    time: Instant,
    value: Duration,
}

impl Reading {
    fn at(self, now: Instant) -> Duration {
        self.value + now.duration_since(self.time)
    }
}

impl Timers {
    /// Sets `fault_age` and each member's `absence`. On entry they hold what the status implies, from which a restarted
    /// operator continues.
    pub fn update(&mut self, world: &mut World, now: Instant) {
        let earlier = std::mem::take(&mut self.members);
        let served = std::mem::take(&mut self.serving);

        for index in 0..world.members.len() {
            let member = &world.members[index];
            if !should_serve(world, member) {
                self.members.insert(member.name.clone(), None);
                world.members[index].absence = None;
                continue;
            }

            // A ready pod is no evidence, because it stays ready for a while after its node has failed.
            let serves = world.peer(member).is_some_and(|peer| peer.serves);
            self.serving.extend(serves.then(|| member.name.clone()));

            // Only such a silent failure counts from the last observation. An eviction or a quarantine counts from now.
            let is_silent = member.is_ready() && member.answer.is_none();
            let continues = is_silent || !served.contains(&member.name);
            let measured = earlier
                .get(&member.name)
                .map(|last| last.filter(|_| continues).map_or(Duration::ZERO, |reading| reading.at(now)));
            let absence = (!serves).then(|| measured.or(member.absence).unwrap_or_default());

            let reading = Reading { time: now, value: absence.unwrap_or_default() };
            self.members.insert(member.name.clone(), Some(reading));
            world.members[index].absence = absence;
        }

        let first = Reading { time: now, value: world.fault_age.unwrap_or_default() };
        self.fault = safety::fault(world).map(|_| self.fault.unwrap_or(first));
        world.fault_age = self.fault.map(|reading| reading.at(now));
    }
}

fn should_serve(world: &World, member: &Member) -> bool {
    // A first member that the operator has never reached is not recorded as a voter.
    let is_voter = member.voted || (member.is_ready() && world.roster.is_none());

    is_voter && member.epoch == world.epoch() && world.wanted.size > 0 && !world.was_removed(member)
}
