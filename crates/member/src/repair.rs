//! Decides when a running member tries to repair its files, and when it restarts to install a sound database.

use std::time::Duration;

use consensus::Injected;

use crate::RuleBug;
use crate::health::{Cause, State};

/// The pause after a failed repair doubles from the first value to the second.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(300));
/// A member with peers corrects flipped bits only after this many attempts, because a peer's copy is exact.
const ATTEMPTS_BEFORE_CORRECTING: u32 = 3;

/// Spaces out the attempts of a repair. Times are on the member's monotonic clock.
#[derive(Debug, Default)]
pub struct Retry {
    due_at: Duration,
    failures: u32,
}

impl Retry {
    pub fn is_due(&self, now: Duration) -> bool {
        now >= self.due_at
    }

    /// Returns the pause before the next attempt.
    pub fn failed(&mut self, now: Duration) -> Duration {
        let (first, longest) = RETRY_DELAYS;
        let delay = first.saturating_mul(2u32.saturating_pow(self.failures)).min(longest);

        self.due_at = now + delay;
        self.failures = self.failures.saturating_add(1);
        delay
    }
}

/// What [`DatabaseRepair::step`] needs to know about the member.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    pub now: Duration,
    pub cause: Option<&'a Cause>,
    /// The state that the member reports to its peers.
    pub state: State,
    pub applied: u64,
    /// Whether running members would make the next start fail, because they know another history.
    pub would_be_refused: bool,
    /// Whether the member knows a leader. After a start, it serves nothing until it has one, not even serializable reads.
    pub has_leader: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Ask again later.
    Idle,
    /// Build a sound database as [`DatabaseRepair::attempt`] says. Then call [`DatabaseRepair::prepared`] or
    /// [`DatabaseRepair::failed`].
    Prepare,
    /// Ask again when this index is applied.
    AwaitApplied(u64),
    /// Delete the prepared database, because the damage has not lasted, or the member might not come back.
    Cancel,
    /// Restart, which installs the prepared database. It has the entries up to `index`.
    Restart { index: u64 },
}

/// How to build a sound database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// A member that still serves has no sound quorum that could repair its WAL, so with a damaged WAL it would not come
    /// back from the restart.
    pub needs_sound_wal: bool,
    /// Whether to correct flipped bits if there is no exact source.
    pub may_correct: bool,
}

/// The repair of damaged pages in the database of a running member.
#[derive(Debug)]
pub struct DatabaseRepair {
    retry: Retry,
    prepared: Option<Prepared>,
    planted: Injected<RuleBug>,
}

/// A database that waits to be installed.
#[derive(Clone, Copy, Debug)]
struct Prepared {
    index: u64,
    has_checked_wal: bool,
}

impl Default for DatabaseRepair {
    fn default() -> Self {
        Self::new(Injected::NONE)
    }
}

impl DatabaseRepair {
    pub fn new(planted: Injected<RuleBug>) -> Self {
        Self { retry: Retry::default(), prepared: None, planted }
    }

    pub fn step(&mut self, facts: Facts<'_>) -> Step {
        let has_damaged_pages = facts.cause == Some(&Cause::Pages);
        let can_start = facts.has_leader && !facts.would_be_refused;

        // The sound quorum may have been lost since the attempt began.
        let can_come_back =
            |prepared: Prepared| can_start && (prepared.has_checked_wal || facts.state == State::Quarantined);

        match self.prepared {
            None if !can_start => Step::Idle,
            // The next start accepts the new database only if the WAL has its last entry.
            Some(Prepared { index, .. }) if facts.applied < index => Step::AwaitApplied(index),
            Some(prepared) if has_damaged_pages && can_come_back(prepared) => {
                Step::Restart { index: prepared.index }
            }
            Some(_) => {
                self.prepared = None;
                Step::Cancel
            }
            None if self.retry.failures > 0 && self.planted.is(RuleBug::NeverRetryRepair) => Step::Idle,
            // A peer sends its database only once this member reports damage.
            None if has_damaged_pages && facts.state != State::Sound && self.retry.is_due(facts.now) => {
                Step::Prepare
            }
            None => Step::Idle,
        }
    }

    /// Call this directly before the database is built, because the state may have changed since [`Step::Prepare`].
    pub fn attempt(&self, state: State, member_count: usize) -> Attempt {
        Attempt {
            needs_sound_wal: state != State::Quarantined,
            may_correct: member_count == 1 || self.retry.failures >= ATTEMPTS_BEFORE_CORRECTING,
        }
    }

    /// Records that `attempt` has built a database with the entries up to `index`.
    pub fn prepared(&mut self, attempt: Attempt, index: u64) {
        debug_assert!(self.prepared.is_none(), "two databases were prepared");
        self.prepared = Some(Prepared { index, has_checked_wal: attempt.needs_sound_wal });
    }

    /// Forgets any prepared database, and returns the pause before the next attempt.
    pub fn failed(&mut self, now: Duration) -> Duration {
        self.prepared = None;
        self.retry.failed(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAMAGED: Facts<'static> = Facts {
        now: Duration::ZERO,
        cause: Some(&Cause::Pages),
        state: State::Quarantined,
        applied: 10,
        would_be_refused: false,
        has_leader: true,
    };

    #[test]
    fn the_pause_doubles_up_to_five_minutes() {
        let mut retry = Retry::default();
        let pauses: Vec<u64> = (0..100).map(|_| retry.failed(Duration::ZERO).as_secs()).collect();

        assert_eq!(pauses[..9], [2, 4, 8, 16, 32, 64, 128, 256, 300]);
        assert_eq!(pauses[99], 300);
        assert!(!retry.is_due(Duration::from_secs(299)) && retry.is_due(Duration::from_secs(300)));
    }

    #[test]
    fn only_reported_damage_to_pages_is_repaired() {
        let mut repair = DatabaseRepair::default();
        let outvoted = Cause::Hash { agreeing: Vec::new() };

        assert_eq!(repair.step(Facts { cause: None, ..DAMAGED }), Step::Idle);
        assert_eq!(repair.step(Facts { cause: Some(&outvoted), ..DAMAGED }), Step::Idle);
        assert_eq!(repair.step(Facts { state: State::Sound, ..DAMAGED }), Step::Idle);
        assert_eq!(repair.step(DAMAGED), Step::Prepare);

        let now = repair.failed(Duration::ZERO);
        assert_eq!(
            [DAMAGED, Facts { now, ..DAMAGED }].map(|facts| repair.step(facts)),
            [Step::Idle, Step::Prepare]
        );
    }

    #[test]
    fn a_prepared_database_is_installed_after_its_last_entry_if_the_damage_lasts() {
        let mut repair = DatabaseRepair::default();
        repair.prepared(repair.attempt(State::Quarantined, 3), 11);
        assert_eq!(repair.step(DAMAGED), Step::AwaitApplied(11));

        let caught_up = Facts { applied: 11, ..DAMAGED };
        assert_eq!(repair.step(caught_up), Step::Restart { index: 11 });
        assert_eq!(repair.step(Facts { cause: None, ..caught_up }), Step::Cancel);
        assert_eq!(repair.step(caught_up), Step::Prepare);
    }

    #[test]
    fn a_member_does_not_restart_if_it_might_not_come_back() {
        let mut repair = DatabaseRepair::default();
        for facts in [Facts { would_be_refused: true, ..DAMAGED }, Facts { has_leader: false, ..DAMAGED }] {
            assert_eq!(repair.step(facts), Step::Idle);

            repair.prepared(repair.attempt(State::Quarantined, 3), 10);
            assert_eq!(repair.step(facts), Step::Cancel);
        }

        repair.prepared(repair.attempt(State::Quarantined, 3), 10);
        let without_quorum = Facts { state: State::Degraded, ..DAMAGED };
        assert_eq!(repair.step(without_quorum), Step::Cancel, "the WAL was not checked");
        repair.prepared(repair.attempt(State::Degraded, 3), 10);
        assert_eq!(repair.step(without_quorum), Step::Restart { index: 10 });
    }

    #[test]
    fn a_restart_that_fails_its_last_check_is_prepared_again_after_a_pause() {
        let mut repair = DatabaseRepair::default();
        repair.prepared(repair.attempt(State::Quarantined, 3), 10);

        let now = repair.failed(Duration::ZERO);
        assert_eq!(repair.step(DAMAGED), Step::Idle);
        assert_eq!(repair.step(Facts { now, ..DAMAGED }), Step::Prepare);
    }

    #[test]
    fn a_member_with_peers_corrects_bits_only_after_three_failures() {
        let mut repair = DatabaseRepair::default();
        assert_eq!(repair.attempt(State::Degraded, 1), Attempt { needs_sound_wal: true, may_correct: true });

        for may_correct in [false, false, false, true] {
            assert_eq!(
                repair.attempt(State::Quarantined, 3),
                Attempt { needs_sound_wal: false, may_correct }
            );
            repair.failed(Duration::ZERO);
        }
    }
}
