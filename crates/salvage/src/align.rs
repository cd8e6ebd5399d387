//! Matches the records in the database with the entries in the log.
//!
//! A *record* is one stored put or deletion, with its revision. The *consistent index* is the last entry that the database
//! has applied. A *fingerprint* is a hash of a key and its value.
//!
//! Neither file says which entry created which revision. But a stored put whose fingerprint occurs in exactly one entry
//! must come from that entry. Such a pair is an *anchor*. The consistent index and the newest revision form another.
//!
//! An entry creates at most one revision, so index minus revision (the *lag*) never decreases from one anchor to the next.
//! A pair that breaks this rule is a coincidence, such as a failed transaction that repeats an old value, and is dropped.
//!
//! The anchors then show which stored values are damaged. The first row that applies counts:
//!
//! | A stored put | Its value is |
//! |---|---|
//! | Has the fingerprint of a put in the log | Confirmed |
//! | Has a key that was put with `ignore_value` | Unknown |
//! | Lies between two anchors, and the log has all entries between them | Damaged |
//! | Follows the last anchor, as does a put of the same key and length in a log that is complete from there | Damaged |
//! | Is suspect already, and an applied entry has a put of the same key and length | Damaged |
//! | Otherwise | Unknown |

use std::collections::HashMap;
use std::ops::RangeInclusive;

use crate::database::{Database, RootSource};
use crate::log::Log;
use crate::records::{Gap, OPEN_END, Record, fingerprint, merge};
use crate::requests::Survey;

/// The number of anchors that may contradict the consistent index by coincidence.
const MAX_COINCIDENCES: usize = 2;

/// After the entry `index`, the store was at `revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchor {
    pub index: u64,
    pub revision: i64,
    /// The fingerprint of a put by which the entry created the revision. `None` for the consistent index.
    pub put: Option<u64>,
}

impl Anchor {
    /// Returns index minus revision, which grows with each entry that creates no revision.
    fn lag(&self) -> i128 {
        i128::from(self.index) - i128::from(self.revision)
    }

    fn may_precede(&self, later: &Self) -> bool {
        self.revision <= later.revision && self.lag() <= later.lag()
    }

    /// Returns whether one history can contain both this anchor and `end`.
    fn agrees_with(&self, end: &Self) -> bool {
        if self.revision <= end.revision { self.may_precede(end) } else { end.may_precede(self) }
    }
}

/// The result of matching.
pub struct Alignment {
    /// The anchors in ascending order.
    pub anchors: Vec<Anchor>,
    /// The number of stored values that differ from the log, and were removed from the database's history.
    pub damaged_values: usize,
    /// Whether the anchors contradict the consistent index.
    pub contradicts_position: bool,
}

/// Finds the anchors, and turns the records of `database` that the log contradicts into gaps.
pub fn align(database: &mut Database, log: &Log, survey: &Survey) -> Alignment {
    let mut candidates = candidates(&database.history.records, survey);
    let mut anchors = longest_chain(&candidates);

    let mut contradicts_position = false;
    if let Some(end) = end_of_database(database) {
        candidates.retain(|anchor| anchor.agrees_with(&end));
        let agreeing = longest_chain(&candidates);

        // If many anchors contradict the consistent index, believe them, and assume that later records are lost.
        contradicts_position = agreeing.len() + MAX_COINCIDENCES < anchors.len();
        if contradicts_position {
            database.history.gaps.push(Gap { first: end.revision + 1, last: OPEN_END });
        } else {
            anchors = agreeing;
            anchors.insert(anchors.partition_point(|anchor| anchor.revision <= end.revision), end);
        }
    }
    assert!(anchors.is_sorted_by(Anchor::may_precede), "the anchors must form one history");

    let damaged_values = remove_damaged_values(database, log, survey, &anchors);
    database.history.gaps = merge(std::mem::take(&mut database.history.gaps));
    Alignment { anchors, damaged_values, contradicts_position }
}

/// Returns the anchor of the consistent index. A root that was found by a search may be of any age, and gives none.
fn end_of_database(database: &Database) -> Option<Anchor> {
    if database.root == RootSource::Search {
        return None;
    }
    Some(Anchor { index: database.position?.index, revision: database.history.revision?, put: None })
}

/// Returns the puts that occur once in the database and once in the log: at most one per revision, in revision order.
fn candidates(records: &[Record], survey: &Survey) -> Vec<Anchor> {
    let mut candidates = Vec::new();
    let mut counts: HashMap<Option<u64>, usize> = HashMap::new();
    // A put with `ignore_value` stores the value of an earlier entry.
    for record in records.iter().filter(|record| !survey.kept_values.contains(&record.key)) {
        if let Some(put) = record.put
            && let Some(&Some(index)) = survey.puts.get(&put.fingerprint)
        {
            let anchor = Anchor { index, revision: record.revision.main, put: Some(put.fingerprint) };
            *counts.entry(anchor.put).or_default() += 1;
            candidates.push(anchor);
        }
    }

    candidates.retain(|anchor| counts[&anchor.put] == 1);
    candidates.dedup_by_key(|anchor| anchor.revision);
    candidates
}

/// Returns the longest subsequence in which the lag never decreases.
fn longest_chain(candidates: &[Anchor]) -> Vec<Anchor> {
    // This is the usual algorithm for a longest increasing subsequence. Both lists hold positions in `candidates`.
    // `ends[n]` is the candidate with the lowest lag that ends a chain of `n + 1` anchors.
    let mut ends: Vec<usize> = Vec::new();
    let mut predecessors = Vec::with_capacity(candidates.len());
    for (number, candidate) in candidates.iter().enumerate() {
        let length = ends.partition_point(|end| candidates[*end].lag() <= candidate.lag());
        predecessors.push(ends[..length].last().copied());
        match ends.get_mut(length) {
            Some(end) => *end = number,
            None => ends.push(number),
        }
    }

    let chain = std::iter::successors(ends.last().copied(), |number| predecessors[*number]);
    let mut chain: Vec<_> = chain.map(|number| candidates[number]).collect();
    chain.reverse();
    chain
}

/// Replaces the records that the log contradicts with gaps, and clears the doubt about those that it confirms.
fn remove_damaged_values(database: &mut Database, log: &Log, survey: &Survey, anchors: &[Anchor]) -> usize {
    let coverage = Coverage::new(database, log, anchors);
    let history = &mut database.history;
    let count_before = history.records.len();

    history.records.retain_mut(|record| match coverage.check(record, survey) {
        Value::Unknown => true,
        Value::Confirmed => {
            record.may_be_damaged = false;
            record.fails_checksum = false;
            true
        }
        Value::Damaged => {
            history.gaps.push(Gap { first: record.revision.main, last: record.revision.main });
            false
        }
    });
    count_before - history.records.len()
}

/// What the log says about the value of a record.
enum Value {
    Confirmed,
    Damaged,
    Unknown,
}

/// The revisions for which the log has the entries.
struct Coverage<'a> {
    log: &'a Log,
    anchors: &'a [Anchor],
    missing_entries: Vec<RangeInclusive<u64>>,
    /// Whether the anchors show that the log belongs to the database.
    is_confirmed: bool,
    /// The consistent index, if it is known.
    applied: Option<u64>,
    /// The last anchor, if the log has every entry after it.
    complete_after: Option<Anchor>,
}

impl<'a> Coverage<'a> {
    fn new(database: &Database, log: &'a Log, anchors: &'a [Anchor]) -> Self {
        // One anchor alone may be a coincidence, and so may the start of a WAL that no record confirms.
        let is_confirmed = anchors.iter().filter(|anchor| anchor.put.is_some()).count() >= 2;
        let applied = database.position.map(|position| position.index);
        let reaches_database = applied.is_some_and(|applied| log.last().index >= applied);
        let has_intact_end = is_confirmed && log.doubtful_end.is_none() && reaches_database;
        let complete_after = match anchors.last() {
            Some(last) if has_intact_end && log.missing_after(last.index).is_empty() => Some(*last),
            Some(_) | None => None,
        };
        Self { log, anchors, missing_entries: log.missing_after(0), is_confirmed, applied, complete_after }
    }

    fn check(&self, record: &Record, survey: &Survey) -> Value {
        let Some(put) = record.put else { return Value::Unknown };
        if survey.puts.contains_key(&put.fingerprint) {
            return Value::Confirmed;
        }
        if survey.kept_values.contains(&record.key) {
            return Value::Unknown;
        }

        // The log has the entry that wrote this revision, but no entry has the value.
        if self.is_confirmed && self.has_entry_of(record.revision.main) {
            return Value::Damaged;
        }

        // Otherwise only a put of the same key and length can show the damage. These are the indexes of such puts.
        let Some(similar_puts) = survey.value_lengths.get(&fingerprint(&record.key, put.value_len)) else {
            return Value::Unknown;
        };

        // If the end of the tree is lost, no anchor follows its last record.
        let are_both_after_last_anchor = self
            .complete_after
            .is_some_and(|last| record.revision.main > last.revision && *similar_puts.end() > last.index);
        let may_have_been_applied = self.applied.is_none_or(|applied| *similar_puts.start() <= applied);
        if are_both_after_last_anchor || (record.may_be_damaged && may_have_been_applied) {
            Value::Damaged
        } else {
            Value::Unknown
        }
    }

    /// Returns whether the log has all entries between the anchors around `revision`.
    fn has_entry_of(&self, revision: i64) -> bool {
        let position = self.anchors.partition_point(|anchor| anchor.revision < revision);
        let (earlier, later) = self.anchors.split_at(position);
        let Some(next) = later.first() else { return false };
        // Another put of the same transaction is an anchor.
        if next.revision == revision && next.put.is_some() {
            return true;
        }

        let previous_index = match earlier.last() {
            Some(previous) => previous.index,
            None if self.log.starts_empty() => 0,
            None => return false,
        };

        let missing = &self.missing_entries;
        let next_missing = missing.get(missing.partition_point(|range| *range.end() <= previous_index));
        let lacks_entry = next_missing.is_some_and(|range| *range.start() <= next.index);
        next.index <= self.log.last().index && !lacks_entry
    }
}
