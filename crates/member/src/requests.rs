//! Decides when a proposed request stops waiting for its result. The caller then fails it, and withdraws its proposal with
//! [`crate::machine::Event::Withdraw`].
//!
//! Neither rule fails a request that is committed and only waits to be applied, if the member can tell.

use std::time::{Duration, Instant};

use consensus::Injected;

use crate::{Leadership, RuleBug};

/// The server's timeout of one request.
#[derive(Clone, Copy, Debug)]
pub struct RequestTimeout {
    deadline: Instant,
    /// The last index that had been passed on for applying at the deadline. The request may be among those entries.
    last_possible_index: Option<u64>,
}

impl RequestTimeout {
    #[inline]
    pub fn new(deadline: Instant) -> Self {
        Self { deadline, last_possible_index: None }
    }

    /// Returns whether the request has timed out. The entries up to `handed_out` have been passed on for applying, and the
    /// results of those up to `answered` have reached their requests.
    pub fn is_over(&mut self, now: Instant, handed_out: u64, answered: u64) -> bool {
        self.deadline <= now && answered >= *self.last_possible_index.get_or_insert(handed_out)
    }
}

/// The time in which a lost leader can still forward requests to its successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GracePeriod {
    /// The period applies to the requests that began before this time.
    pub lost: Instant,
    pub end: Instant,
}

/// The changes of leadership, as this member observed them.
#[derive(Clone, Copy, Debug)]
pub struct LeaderHistory {
    current: Leadership,
    /// When the previous leader was lost.
    lost: Option<Instant>,
    /// The shorter grace period that applies if the previous leader was reported down.
    short_grace: Option<Duration>,
    /// When the latest leader became known.
    elected: Option<Instant>,
    grace: Option<GracePeriod>,
    planted: Injected<RuleBug>,
}

impl Default for LeaderHistory {
    fn default() -> Self {
        Self::new(Injected::NONE)
    }
}

impl LeaderHistory {
    pub fn new(planted: Injected<RuleBug>) -> Self {
        Self {
            current: Leadership::default(),
            lost: None,
            short_grace: None,
            elected: None,
            grace: None,
            planted,
        }
    }

    /// Records a change of leader, role or term.
    pub fn follow(&mut self, leadership: Leadership, now: Instant) {
        let before = std::mem::replace(&mut self.current, leadership).leader;
        if before == leadership.leader {
            return;
        }

        if before.0 != 0 {
            self.lost = Some(now);
            self.short_grace = None;
        }
        if leadership.leader.0 != 0 {
            self.elected = Some(now);
            if self.planted.is(RuleBug::FailRequestsAtElection) {
                self.term_began(leadership, Duration::ZERO, now);
            }
        }
    }

    /// Records that the leader that was just lost is down, and limits the grace period to `grace`. A process that is
    /// gone forwards nothing, so the period only has to cover a request that began just before the loss and was then
    /// sent to the new leader.
    pub fn lost_leader_is_down(&mut self, grace: Duration) {
        self.short_grace = Some(grace);
    }

    /// Starts the grace period, now that the first entry of `successor` is applied and all earlier entries are answered.
    pub fn term_began(&mut self, successor: Leadership, grace: Duration, now: Instant) {
        // If applying lags, `successor` may be lost too. The requests that it committed still wait to be applied.
        if successor.term == self.current.term
            && successor.leader == self.current.leader
            && let Some(lost) = self.lost
        {
            self.grace = Some(GracePeriod { lost, end: now + self.short_grace.unwrap_or(grace) });
        }
    }

    pub fn current(&self) -> Leadership {
        self.current
    }

    /// Returns the latest grace period. It replaces an earlier one, whose requests it covers too.
    pub fn grace_period(&self) -> Option<GracePeriod> {
        self.grace
    }

    /// Returns a time such that no request that began earlier will be answered any more.
    pub fn lost_before(&self, now: Instant) -> Option<Instant> {
        self.grace.filter(|grace| now >= grace.end).map(|grace| grace.lost)
    }

    /// Returns whether a leader became known less than `time` after `start`.
    pub fn elected_within(&self, start: Instant, time: Duration) -> bool {
        self.elected.is_some_and(|elected| start < elected && elected - start < time)
    }

    pub fn lost_leader_after(&self, start: Instant) -> bool {
        self.lost.is_some_and(|lost| start < lost)
    }
}

#[cfg(test)]
mod tests {
    use types::MemberId;

    use super::*;

    #[test]
    fn the_late_first_entry_of_a_former_leader_fails_no_request() {
        let leader = |term, id| Leadership { term, leader: MemberId(id), is_leader: false };
        let now = Instant::now();

        for (current, fails_requests) in [(leader(3, 8), true), (leader(3, 0), false), (leader(4, 8), false)]
        {
            let mut history = LeaderHistory::default();
            for leadership in [leader(2, 7), leader(3, 8), current] {
                history.follow(leadership, now);
            }

            history.term_began(leader(3, 8), Duration::ZERO, now);
            assert_eq!(history.lost_before(now).is_some(), fails_requests, "{current:?}");
        }
    }

    #[test]
    fn a_timeout_waits_only_for_the_entries_that_were_committed_at_the_deadline() {
        let start = Instant::now();
        let deadline = start + Duration::from_secs(7);
        let mut timeout = RequestTimeout::new(deadline);

        assert!(!timeout.is_over(start, 5, 5));
        assert!(!timeout.is_over(deadline, 9, 8));
        assert!(timeout.is_over(deadline, 20, 9));
    }
}
