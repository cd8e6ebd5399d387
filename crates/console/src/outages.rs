//! Remembers since when each member has been down.
//!
//! The console looks at the members only at startup and while a page asks, so it can miss a restart. It keeps the times
//! in memory, by its own clock.

use std::collections::BTreeMap;

use doctor::state::{Member, State};
use serde::Serialize;

#[derive(Default)]
pub struct Outages {
    members: BTreeMap<u64, Sighting>,
}

/// Times are in seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Outage {
    /// When the member was first seen down.
    since: i64,
    /// When it was last seen running. `None` if it was already down when the console first looked.
    last_running: Option<i64>,
}

#[derive(Clone, Copy)]
enum Sighting {
    Running { at: i64 },
    Down(Outage),
}

impl Outages {
    /// Records the states of all members, and forgets those that were removed. An empty list means that nothing is known.
    pub fn record(&mut self, members: &[Member], now: i64) {
        if members.is_empty() {
            return;
        }

        let sighting = |member: &Member| match self.members.get(&member.id) {
            _ if member.state() != State::Down => Sighting::Running { at: now },
            Some(Sighting::Down(outage)) => Sighting::Down(*outage),
            Some(Sighting::Running { at }) => Sighting::Down(Outage { since: now, last_running: Some(*at) }),
            None => Sighting::Down(Outage { since: now, last_running: None }),
        };
        self.members = members.iter().map(|member| (member.id, sighting(member))).collect();
    }

    /// Returns the outage of a member that was down when it was last looked at.
    pub fn of(&self, member_id: u64) -> Option<Outage> {
        match self.members.get(&member_id)? {
            Sighting::Running { .. } => None,
            Sighting::Down(outage) => Some(*outage),
        }
    }
}

#[cfg(test)]
mod tests {
    use doctor::state::Contact;

    use super::*;

    #[test]
    fn an_outage_keeps_its_start_until_the_member_runs_again() {
        let down = Member { id: 1, contact: Contact::Silent("refused".to_owned()), ..Member::default() };
        let running = Member { contact: Contact::Confirmed, ..down.clone() };
        let other = Member { id: 2, ..down.clone() };
        let outage = |since, last_running| Some(Outage { since, last_running });

        let mut outages = Outages::default();
        for (now, seen, expected) in [
            (10, Some(&down), outage(10, None)),
            (20, Some(&running), None),
            (30, Some(&running), None),
            (40, Some(&down), outage(40, Some(30))),
            (50, None, outage(40, Some(30))),
            (60, Some(&down), outage(40, Some(30))),
            (70, Some(&other), None),
        ] {
            outages.record(seen.cloned().as_slice(), now);
            assert_eq!(outages.of(1), expected, "at {now}");
        }
    }
}
