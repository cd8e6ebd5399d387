//! Decides which of the attempts on one key took effect.
//!
//! Any request may have failed, for example for lack of a permission. So each attempt splits a *candidate* history in
//! two, unless its comparisons cannot hold there. Of the candidates that end as the key is now, the one with the fewest
//! failures wins. In a tie, the earlier request has succeeded, as in a race between two clients.

use proto::etcdserverpb::compare::{CompareResult, CompareTarget};

use super::attempts::{Attempt, Condition, Effect, PutValue};
use super::bounds::RevisionBounds;
use super::writes::WriteId;

/// Only the likeliest candidates are followed, which keeps the time linear.
const MAX_CANDIDATES: usize = 16;
/// A request without a comparison fails more rarely, so its failure counts this many times.
const UNCONDITIONAL_WEIGHT: u64 = 2;

/// A deletion that probably took effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// `None` if the key was last written before the WAL begins.
    pub value: Option<WriteId>,
    pub lease: i64,
    pub has_expired: bool,
    /// The number of the key's earlier deletions.
    pub earlier: usize,
    /// Raft indexes. They differ for an object that was terminating.
    pub began: u64,
    pub ended: u64,
}

/// What is known about a key apart from the attempts on it.
pub struct Presence {
    /// False if that is unknown.
    pub before_wal: bool,
    pub now: bool,
}

/// Returns the key's last deletion.
pub fn last_loss(attempts: &[Attempt], bounds: &RevisionBounds, presence: Presence) -> Option<Loss> {
    let last_attempt = attempts.iter().rfind(|attempt| attempt.is_deletion())?.id.index;
    let lowest = i64::from(presence.before_wal);
    let key = KeyState::unknown(Interval { min: lowest, max: bounds.last_revision });
    let mut candidates = vec![Candidate { key, loss: None, last_index: 0, failures: 0 }];

    for attempt in attempts {
        let revision = Interval { min: bounds.lowest_at(attempt.id.index), max: bounds.last_revision };
        let split =
            |candidate: Candidate| [candidate.succeed(attempt, revision), Some(candidate.fail(attempt))];
        let mut successors = Vec::from_iter(candidates.drain(..).flat_map(split).flatten());
        successors.sort_by_key(|candidate| candidate.failures);

        for successor in successors {
            if candidates.len() < MAX_CANDIDATES
                && candidates.iter().all(|better| better.key != successor.key)
            {
                candidates.push(successor);
            }
        }
    }

    let best = candidates.iter().find(|candidate| presence.now || candidate.key == KeyState::ABSENT);
    let unexplained = Loss { began: last_attempt, ended: last_attempt, ..Loss::default() };
    best.and_then(|best| best.loss).or((!presence.now).then_some(unexplained))
}

#[derive(Clone, Copy)]
struct Candidate {
    key: KeyState,
    loss: Option<Loss>,
    /// The last entry that took effect. An entry writes a key only once.
    last_index: u64,
    failures: u64,
}

impl Candidate {
    /// Returns `None` if the attempt must have failed.
    fn succeed(self, attempt: &Attempt, revision: Interval) -> Option<Self> {
        if self.last_index == attempt.id.index {
            return None;
        }

        let before = attempt.conditions.iter().try_fold(self.key, KeyState::assume)?;
        let next = Self { last_index: attempt.id.index, ..self };
        Some(match attempt.effect {
            Effect::Put { value, lease } => {
                Self { key: before.put(attempt.id, value, lease, revision)?, ..next }
            }
            _ if before == KeyState::ABSENT => Self { key: before, ..next },
            Effect::Delete | Effect::Expire => {
                let loss = Loss {
                    value: before.value,
                    lease: if before.lease.min == before.lease.max { before.lease.min } else { 0 },
                    has_expired: matches!(attempt.effect, Effect::Expire),
                    earlier: self.loss.map_or(0, |loss| loss.earlier + 1),
                    began: before.terminating_since.unwrap_or(attempt.id.index),
                    ended: attempt.id.index,
                };
                Self { key: KeyState::ABSENT, loss: Some(loss), ..next }
            }
        })
    }

    fn fail(self, attempt: &Attempt) -> Self {
        let weight = if attempt.conditions.is_empty() { UNCONDITIONAL_WEIGHT } else { 1 };
        Self { failures: self.failures + weight, ..self }
    }
}

/// The fields of an absent key are 0, as in a comparison.
#[derive(Clone, Copy, PartialEq, Eq)]
struct KeyState {
    version: Interval,
    create_revision: Interval,
    mod_revision: Interval,
    checksum: Interval,
    lease: Interval,
    /// The last value before the object began to terminate, or else the first one after that.
    value: Option<WriteId>,
    terminating_since: Option<u64>,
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
            value: None,
            terminating_since: None,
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

    fn put(
        mut self,
        id: WriteId,
        value: Option<PutValue>,
        lease: Option<i64>,
        revision: Interval,
    ) -> Option<Self> {
        if self == Self::ABSENT {
            // An absent key has no value or lease to keep.
            value.and(lease)?;
            self.create_revision = revision;
        }

        self.create_revision = self.create_revision.assume(CompareResult::Greater, 0)?;
        self.mod_revision = revision.assume(CompareResult::Greater, self.mod_revision.min)?;
        self.version = Interval { min: self.version.min + 1, max: self.version.max + 1 };
        self.lease = lease.map_or(self.lease, Interval::only);

        let Some(value) = value else { return Some(self) };
        self.checksum = Interval::only(value.checksum);
        if value.is_terminating {
            self.value.get_or_insert(id);
            self.terminating_since.get_or_insert(id.index);
        } else {
            self.value = Some(id);
            self.terminating_since = None;
        }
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
