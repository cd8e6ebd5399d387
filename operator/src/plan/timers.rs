//! Measures for how long members have been down and faults have lasted, from one observation to the next.
//!
//! | Timer | Runs while | An edit of the spec | A restarted operator |
//! |---|---|---|---|
//! | `absence` | A voter is not seen serving | | Continues from the status |
//! | `down_for` | A member does not serve. A voter's exit resets it | | Starts at zero |
//! | `delay` | A change waits for the member | Resets it | Continues from the age of the pod |
//! | `fault` | Serving voters report a fault | | Continues from the status |

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::world::{Member, World};
use super::{moves, safety};

/// A voter is reported when it has not served for this long.
pub(super) const ABSENCE_LIMIT: Duration = Duration::from_secs(40);
/// A fault among serving voters is reported after this long. Cached DNS records cause shorter ones after a restart.
pub(crate) const FAULT_LIMIT: Duration = Duration::from_secs(45);

/// The previous observation. Each timer holds its value at that time, or `None` if it was not running.
#[derive(Debug, Default)]
pub struct Timers {
    time: Option<Instant>,
    template: Option<String>,
    members: BTreeMap<String, MemberTimers>,
    fault: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
struct MemberTimers {
    served: bool,
    ran: bool,
    absence: Option<Duration>,
    down_for: Option<Duration>,
    delay: Option<Duration>,
}

impl Timers {
    /// Sets `fault_age`, and each member's `absence`, `down_for` and `delay`. On entry, the first two hold what the
    /// status implies, from which a restarted operator continues.
    pub fn update(&mut self, world: &mut World, now: Instant) {
        let elapsed = self.time.map_or(Duration::ZERO, |time| now.duration_since(time));
        let earlier = std::mem::take(&mut self.members);

        for index in 0..world.members.len() {
            let last = earlier.get(&world.members[index].name);
            world.members[index].absence = absence(world, &world.members[index], last, elapsed);

            let member = &world.members[index];
            let is_expected = world.wanted.size > 0 && world.is_current(member);

            let is_down = is_expected && !moves::is_up(world, member);
            // The time without a quorum must not count against the kubelet's attempt to restart a voter.
            let down_for = match last {
                Some(last) if last.ran && member.voted && !member.runs() => None,
                _ => last.and_then(|last| last.down_for),
            };
            let delay = match last {
                _ if !is_expected || !moves::delays_change(world, member) => None,
                None => Some(recorded_delay(world, member)),
                Some(_) if self.template != world.wanted.template => Some(Duration::ZERO),
                Some(last) => advance(true, last.delay, elapsed),
            };
            let timers = MemberTimers {
                served: is_seen_serving(world, member),
                ran: member.runs(),
                absence: member.absence,
                down_for: advance(is_down, down_for, elapsed),
                delay,
            };

            self.members.insert(member.name.clone(), timers);
            world.members[index].down_for = timers.down_for.unwrap_or_default();
            world.members[index].delay = timers.delay.unwrap_or_default();
        }

        self.fault = match self.fault {
            _ if safety::fault(world).is_none() => None,
            None => Some(world.fault_age.unwrap_or_default()),
            Some(age) => Some(age + elapsed),
        };
        world.fault_age = self.fault;

        self.time = Some(now);
        self.template.clone_from(&world.wanted.template);
    }
}

/// Returns the next value of a timer that starts at zero.
fn advance(runs: bool, last: Option<Duration>, elapsed: Duration) -> Option<Duration> {
    match last {
        _ if !runs => None,
        None => Some(Duration::ZERO),
        Some(value) => Some(value + elapsed),
    }
}

fn absence(
    world: &World,
    member: &Member,
    last: Option<&MemberTimers>,
    elapsed: Duration,
) -> Option<Duration> {
    if !should_serve(world, member) || is_seen_serving(world, member) {
        return None;
    }

    match last {
        None => Some(member.absence.unwrap_or_default()),
        // Only a silent failure counts from the last observation. An eviction or a quarantine counts from now.
        Some(last) if last.served && member.is_ready() && member.answer.is_none() => Some(elapsed),
        Some(last) => advance(true, last.absence, elapsed),
    }
}

/// Returns for how long a member has delayed the change, according to its pod and its status.
fn recorded_delay(world: &World, member: &Member) -> Duration {
    match &member.pod {
        Some(pod) if world.is_updated(member) => pod.age.min(member.absence.unwrap_or(Duration::MAX)),
        _ => Duration::ZERO,
    }
}

/// A ready pod is no evidence, because it stays ready for a while after its node has failed.
fn is_seen_serving(world: &World, member: &Member) -> bool {
    should_serve(world, member) && world.peer(member).is_some_and(|peer| peer.serves)
}

fn should_serve(world: &World, member: &Member) -> bool {
    // A first member that the operator has never reached is not recorded as a voter.
    let is_voter = member.voted || (member.is_ready() && world.roster.is_none());

    is_voter && world.is_current(member) && world.wanted.size > 0 && !world.was_removed(member)
}
