//! Matches the records in the database with the entries in the log.
//!
//! Neither file says which entry created which revision. But a stored put whose key and value occur in exactly one entry
//! must come from that entry. Such a pair is an *anchor*. The consistent index and the newest revision form another.
//!
//! An entry creates at most one revision, so index minus revision never decreases from one anchor to the next. A pair
//! that breaks this rule is a coincidence, such as a failed transaction that repeats an old value, and is dropped.
//!
//! Between two anchors, every stored put must occur in some entry. One that does not has a damaged value.

use std::collections::HashMap;

use crate::database::{Database, RootSource};
use crate::log::Log;
use crate::records::{Gap, OPEN_END, Record, fingerprint, merge};
use crate::requests::Survey;

/// After the entry `index`, the store was at `revision`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchor {
    pub index: u64,
    pub revision: i64,
    /// The fingerprint of a put by which the entry created the revision. `None` for the consistent index.
    pub put: Option<u64>,
}

impl Anchor {
    fn lag(&self) -> i128 {
        i128::from(self.index) - i128::from(self.revision)
    }

    fn may_precede(&self, later: &Self) -> bool {
        self.revision <= later.revision && self.lag() <= later.lag()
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

pub fn align(database: &mut Database, log: &Log, survey: &Survey) -> Alignment {
    let candidates = candidates(&database.history.records, survey);
    let mut anchors = longest_chain(&candidates);
    let mut contradicts_position = false;
    if let (Some(revision), Some(position)) = (database.history.revision, database.position)
        && database.root != RootSource::Search
    {
        let end = Anchor { index: position.index, revision, put: None };
        let agrees = |anchor: &Anchor| match anchor.revision <= revision {
            true => anchor.may_precede(&end),
            false => end.may_precede(anchor),
        };
        let agreeing = longest_chain(&candidates.into_iter().filter(agrees).collect::<Vec<_>>());
        // Allow for a few coincidences before distrusting the consistent index.
        contradicts_position = agreeing.len() + 2 < anchors.len();
        if contradicts_position {
            database.history.gaps.push(Gap { first: revision + 1, last: OPEN_END });
        } else {
            anchors = agreeing;
            anchors.insert(anchors.partition_point(|anchor| anchor.revision <= revision), end);
        }
    }
    let damaged_values = remove_damaged_values(database, log, survey, &anchors);
    database.history.gaps = merge(std::mem::take(&mut database.history.gaps));
    Alignment { anchors, damaged_values, contradicts_position }
}

/// Returns at most one pair per revision, in revision order.
fn candidates(records: &[Record], survey: &Survey) -> Vec<Anchor> {
    let matches = || {
        // A put with `ignore_value` stores the value of an earlier entry.
        records.iter().filter(|record| !survey.kept_values.contains(&record.key)).filter_map(|record| {
            let put = record.put?.fingerprint;
            Some(Anchor { index: (*survey.puts.get(&put)?)?, revision: record.revision.main, put: Some(put) })
        })
    };
    let mut counts: HashMap<_, usize> = HashMap::new();
    matches().for_each(|anchor| *counts.entry(anchor.put).or_default() += 1);
    let mut candidates: Vec<_> = matches().filter(|anchor| counts[&anchor.put] == 1).collect();
    candidates.dedup_by_key(|anchor| anchor.revision);
    candidates
}

/// Returns the longest subsequence in which the lag never decreases.
fn longest_chain(candidates: &[Anchor]) -> Vec<Anchor> {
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
    let holes = log.missing_after(0);
    let start = log.starts_empty().then_some(Anchor { index: 0, revision: 1, put: None });
    let is_in_log = |revision: i64| {
        let next = anchors.partition_point(|anchor| anchor.revision < revision);
        let Some(after) = anchors.get(next) else { return false };
        if after.revision == revision && after.put.is_some() {
            return true;
        }
        let Some(before) = anchors[..next].last().or(start.as_ref()) else { return false };
        let hole = holes.get(holes.partition_point(|hole| *hole.end() <= before.index));
        after.index <= log.last().index && hole.is_none_or(|hole| *hole.start() > after.index)
    };
    // One anchor alone may be a coincidence, and so may the start of a WAL that no record confirms.
    let is_confirmed = anchors.iter().filter(|anchor| anchor.put.is_some()).count() >= 2;
    let applied = database.position.map_or(u64::MAX, |position| position.index);

    // If the end of the tree is lost, no anchor follows its last record. The log then shows a damaged value by a later
    // put of the same key and length.
    let has_intact_end = is_confirmed && log.doubtful_end.is_none() && log.last().index >= applied;
    let last_anchor =
        anchors.last().filter(|anchor| has_intact_end && log.missing_after(anchor.index).is_empty());

    let (history, mut removed) = (&mut database.history, 0);
    history.records.retain_mut(|record| {
        let Some(put) = record.put else { return true };
        if survey.puts.contains_key(&put.fingerprint) {
            (record.may_be_damaged, record.fails_checksum) = (false, false);
            return true;
        }
        let similar = survey.value_lengths.get(&fingerprint(&record.key, put.value_len));
        let differs_from_later_put = last_anchor.zip(similar).is_some_and(|(anchor, entries)| {
            record.revision.main > anchor.revision && *entries.end() > anchor.index
        });
        let is_damaged = !survey.kept_values.contains(&record.key)
            && (is_confirmed && is_in_log(record.revision.main)
                || differs_from_later_put
                || record.may_be_damaged && similar.is_some_and(|entries| *entries.start() <= applied));
        if is_damaged {
            history.gaps.push(Gap { first: record.revision.main, last: record.revision.main });
            removed += 1;
        }
        !is_damaged
    });
    removed
}
