//! Decides which of the attempts on one key took effect.
//!
//! Any request may have failed, for example for lack of a permission. So each attempt splits a *candidate* history in
//! two, unless its comparisons cannot hold there. Of the candidates that end as the key is now, the one with the fewest
//! failures wins. In a tie, the earlier request has succeeded, as in a race between two clients.

use proto::etcdserverpb::compare::{CompareResult, CompareTarget};

use super::attempts::{Attempt, Condition, Effect};
use super::bounds::RevisionBounds;

/// Only the likeliest candidates are followed, which keeps the time linear.
const MAX_CANDIDATES: usize = 16;
/// A request without a comparison fails more rarely, so its failure counts this many times.
const UNCONDITIONAL_WEIGHT: u64 = 2;

/// Returns the attempts that probably took effect. `is_older` is true if the key is known to predate the WAL.
pub fn effective<'a>(
    attempts: &'a [Attempt],
    bounds: &RevisionBounds,
    is_older: bool,
    exists_now: bool,
) -> Vec<&'a Attempt> {
    let Some(last_deletion) = attempts.iter().rfind(|attempt| attempt.is_deletion()) else {
        return Vec::from_iter(attempts);
    };
    let key = KeyState::unknown(Interval { min: i64::from(is_older), max: bounds.last_revision });
    let mut candidates = vec![Candidate { key, last_success: None, failures: 0 }];
    // Each with the position of the previous success of its candidate.
    let mut successes = Vec::<(&Attempt, Option<usize>)>::new();

    for attempt in attempts {
        let revision = Interval { min: bounds.lowest_at(attempt.at), max: bounds.last_revision };
        let weight = if attempt.conditions.is_empty() { UNCONDITIONAL_WEIGHT } else { 1 };
        let mut successors = Vec::new();
        for candidate in candidates.drain(..) {
            // An entry writes a key only once.
            if candidate.last_success.is_none_or(|last| successes[last].0.at != attempt.at)
                && let Some(key) = candidate.key.after(attempt, revision)
            {
                successors.push(Candidate { key, last_success: Some(successes.len()), ..candidate });
                successes.push((attempt, candidate.last_success));
            }
            successors.push(Candidate { failures: candidate.failures + weight, ..candidate });
        }
        successors.sort_by_key(|candidate| candidate.failures);

        for successor in successors {
            if candidates.len() < MAX_CANDIDATES
                && candidates.iter().all(|better| better.key != successor.key)
            {
                candidates.push(successor);
            }
        }
    }

    let Some(best) = candidates.iter().find(|candidate| exists_now || candidate.key == KeyState::ABSENT)
    else {
        // Nothing explains the key's absence, so its value is unknown.
        return vec![last_deletion];
    };
    let positions = std::iter::successors(best.last_success, |position| successes[*position].1);
    let mut effective = Vec::from_iter(positions.map(|position| successes[position].0));
    effective.reverse();
    effective
}

#[derive(Clone, Copy)]
struct Candidate {
    key: KeyState,
    last_success: Option<usize>,
    failures: u64,
}

/// The fields of an absent key are 0, as in a comparison.
#[derive(Clone, Copy, PartialEq, Eq)]
struct KeyState {
    version: Interval,
    create_revision: Interval,
    mod_revision: Interval,
    checksum: Interval,
    lease: Interval,
}

impl KeyState {
    const ABSENT: Self =
        Self { checksum: Interval::ZERO, lease: Interval::ZERO, ..Self::unknown(Interval::ZERO) };

    const fn unknown(revisions: Interval) -> Self {
        Self {
            version: revisions,
            create_revision: revisions,
            mod_revision: revisions,
            checksum: Interval { min: revisions.min, max: i64::MAX },
            lease: Interval { min: i64::MIN, max: i64::MAX },
        }
    }

    /// Returns `None` if the attempt must have failed.
    fn after(self, attempt: &Attempt, revision: Interval) -> Option<Self> {
        let before = attempt.conditions.iter().try_fold(self, Self::assume)?;
        match attempt.effect {
            Effect::Put { checksum, lease, .. } => before.put(checksum, lease, revision),
            Effect::Delete | Effect::Expire => Some(Self::ABSENT),
        }
    }

    /// Returns `None` if the condition cannot hold.
    fn assume(mut self, condition: &Condition) -> Option<Self> {
        let field = match condition.target {
            CompareTarget::Version => &mut self.version,
            CompareTarget::Create => &mut self.create_revision,
            CompareTarget::Mod => &mut self.mod_revision,
            CompareTarget::Value => &mut self.checksum,
            CompareTarget::Lease => &mut self.lease,
        };
        *field = field.assume(condition.result, condition.operand)?;

        let is_absent = [self.version, self.create_revision, self.mod_revision].contains(&Interval::ZERO);
        Some(if is_absent { Self::ABSENT } else { self })
    }

    fn put(mut self, checksum: Option<i64>, lease: Option<i64>, revision: Interval) -> Option<Self> {
        if self == Self::ABSENT {
            // An absent key has no value or lease to keep.
            checksum.and(lease)?;
            self.create_revision = revision;
        }

        self.create_revision = self.create_revision.assume(CompareResult::Greater, 0)?;
        self.mod_revision = revision.assume(CompareResult::Greater, self.mod_revision.min)?;
        self.version = Interval { min: self.version.min + 1, max: self.version.max + 1 };
        self.lease = lease.map_or(self.lease, Interval::only);
        self.checksum = checksum.map_or(self.checksum, Interval::only);
        Some(self)
    }
}

/// The possible values of a number, including both ends.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Interval {
    min: i64,
    max: i64,
}

impl Interval {
    const ZERO: Self = Self::only(0);

    const fn only(number: i64) -> Self {
        Self { min: number, max: number }
    }

    /// Keeps the values for which the comparison holds. Returns `None` if there are none.
    fn assume(self, result: CompareResult, operand: i64) -> Option<Self> {
        let Self { min, max } = self;
        let narrowed = match result {
            CompareResult::Equal => Self { min: min.max(operand), max: max.min(operand) },
            CompareResult::Greater => Self { min: min.max(operand.checked_add(1)?), max },
            CompareResult::Less => Self { min, max: max.min(operand.checked_sub(1)?) },
            CompareResult::NotEqual if operand == min => Self { min: min.checked_add(1)?, max },
            CompareResult::NotEqual => self,
        };
        (narrowed.min <= narrowed.max).then_some(narrowed)
    }
}
