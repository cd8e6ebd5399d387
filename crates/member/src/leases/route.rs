//! Finds the member that answers a lease renewal or a time-to-live request. Only the leader can answer them.
//!
//! A member serves the request while it leads, and otherwise forwards it. It repeats that until the request timeout. It
//! abandons an attempt as soon as it knows that the leader was replaced, because a stalled leader may not answer before the
//! lease has expired on its successor. An etcd follower waits for the answer instead.

use std::time::{Duration, Instant};

use types::MemberId;

use super::host::Host;
use crate::{Leadership, RuleBug};

/// The length of [`Step::Pause`], and the interval at which to check [`Step::is_obsolete`].
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

const NO_LEADER: MemberId = MemberId(0);

/// What to do for a request. If the step yields no answer or becomes obsolete, call [`Route::next`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Answer the request as the leader.
    Serve,
    /// Forward the request, and wait for at most `timeout`.
    AskLeader {
        leader: MemberId,
        timeout: Duration,
    },
    Pause,
    GiveUp {
        has_leader: bool,
    },
}

impl Step {
    /// Returns whether the member that this step waits for no longer leads.
    pub fn is_obsolete(self, host: &impl Host) -> bool {
        match self {
            Self::Serve => !host.is_leader(),
            Self::AskLeader { leader, .. } => {
                ![leader, NO_LEADER].contains(&host.leader())
                    && !host.settings().planted.is(RuleBug::WaitForReplacedLeader)
            }
            Self::Pause | Self::GiveUp { .. } => false,
        }
    }
}

#[derive(Debug)]
pub struct Route {
    deadline: Instant,
    previous: Step,
}

impl Route {
    pub fn new(host: &impl Host) -> Self {
        Self { deadline: host.raft_time() + host.settings().request_timeout, previous: Step::Pause }
    }

    pub fn next(&mut self, host: &impl Host) -> Step {
        let Leadership { is_leader, leader, .. } = host.leadership();

        self.previous = match self.previous {
            Step::Pause if is_leader => Step::Serve,
            Step::Pause | Step::Serve if !is_leader && leader != NO_LEADER => {
                Step::AskLeader { leader, timeout: self.deadline.saturating_duration_since(host.raft_time()) }
            }
            _ if host.raft_time() >= self.deadline => Step::GiveUp { has_leader: leader != NO_LEADER },
            _ => Step::Pause,
        };
        self.previous
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_host::{OWN_ID, SECOND, TestHost};
    use super::*;

    #[test]
    fn a_deposed_leader_asks_its_successor_at_once() {
        let mut host = TestHost::new(None);
        let mut route = Route::new(&host);
        assert_eq!(route.next(&host), Step::Serve);
        assert!(!Step::Serve.is_obsolete(&host));

        (host.now, host.leader) = (SECOND, MemberId(2));
        assert!(Step::Serve.is_obsolete(&host));
        assert_eq!(route.next(&host), Step::AskLeader { leader: MemberId(2), timeout: 6 * SECOND });
    }

    #[test]
    fn a_forwarded_request_waits_through_an_election_but_not_for_a_replaced_leader() {
        let mut host = TestHost::new(None);
        let forwarded = Step::AskLeader { leader: MemberId(2), timeout: SECOND };

        for (leader, is_obsolete) in
            [(MemberId(2), false), (NO_LEADER, false), (MemberId(3), true), (OWN_ID, true)]
        {
            host.leader = leader;
            assert_eq!(forwarded.is_obsolete(&host), is_obsolete, "{leader}");
        }
    }

    #[test]
    fn attempts_are_repeated_after_a_pause_until_the_request_timeout() {
        for leader in [OWN_ID, MemberId(2), NO_LEADER] {
            let mut host = TestHost::new(None);
            host.leader = leader;
            let mut route = Route::new(&host);
            let mut attempts = 0;

            let has_leader = loop {
                match route.next(&host) {
                    Step::Serve | Step::AskLeader { .. } => attempts += 1,
                    Step::Pause => host.now += SECOND,
                    Step::GiveUp { has_leader } => break has_leader,
                }
            };
            assert_eq!((host.now, has_leader), (7 * SECOND, leader != NO_LEADER));
            assert_eq!(attempts, if has_leader { 8 } else { 0 });
        }
    }
}
