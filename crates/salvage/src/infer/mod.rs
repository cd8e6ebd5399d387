//! Determines the last state of every key from incomplete records and an incomplete log.
//!
//! A member's state machine needs the exact state before an entry. After a loss that state is not available: a
//! transaction that compares a lost key would fail, and every later revision would be off by one. This module follows the
//! log with a simpler model that tracks which keys are uncertain. It merges the surviving records in revision order, and
//! resets its revision at each [`Anchor`].
//!
//! - If a condition depends on something unknown, the model guesses that it held, because clients mostly send requests
//!   that succeed. The entries between two anchors form an [`Interval`]. Its guesses are verified if they create exactly as
//!   many revisions as lie between the anchors. All other guesses are reported.
//! - Where the database is complete, it overrides the model. So each key has two states: `current`, against which
//!   conditions are evaluated, and `result`, which an entry changes only if its record would have been in a gap.
//!
//! The model is a heuristic, so its result is never reported as complete.

mod conditions;
mod interval;
mod writes;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Bound;

use auth::AuthStore;
use backend::{BucketId, schema};
use bytes::Bytes;
use types::KeyRange;

use crate::align::Anchor;
use crate::records::{OPEN_END, Put, Record};
use crate::requests;
use crate::{Error, Evidence};
use interval::Interval;

/// The state of a key.
#[derive(Clone, Copy, Debug)]
pub struct State {
    pub revision: i64,
    /// `None` if the key is deleted.
    pub put: Option<Put>,
    pub origin: Origin,
}

/// Where a [`State`] comes from.
#[derive(Clone, Copy, Debug)]
pub enum Origin {
    /// From the record with this position in the history.
    Record(usize),
    Entry(Inferred),
}

/// How reliable a state is that comes from an entry.
#[derive(Clone, Copy, Debug)]
pub struct Inferred {
    pub interval: usize,
    /// Whether the change depends on a guess.
    pub is_guess: bool,
    has_exact_revision: bool,
    has_exact_version: bool,
    /// The true revision is greater than this.
    floor: i64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Key {
    current: Option<State>,
    pub result: Option<State>,
}

impl Key {
    /// Returns whether following all entries leads to another value than the result.
    pub fn is_disputed(&self) -> bool {
        let value = |state: Option<State>| Some(state?.put?.fingerprint);
        value(self.current) != value(self.result)
    }
}

/// What the model found.
pub struct Inference {
    pub keys: BTreeMap<Bytes, Key>,
    pub intervals: Vec<Interval>,
    /// The revision after the last entry.
    pub revision: i64,
    /// The log lacks entries up to this revision.
    pub unlogged_until: i64,
    /// Entries that the database had not applied are missing up to this revision.
    pub unapplied_until: i64,
    /// The number of applied entries whose records the database lacks.
    pub rebuilt_entries: usize,
}

/// Follows the whole log. `auth` holds the users and roles after its last entry.
pub fn infer(evidence: &Evidence, auth: &AuthStore) -> Result<Inference, Error> {
    let Evidence { database, log, survey, anchors, .. } = evidence;
    let is_from_start = log.starts_empty();
    let mut start = match (is_from_start, anchors.first()) {
        (true, _) => 1,
        (false, Some(anchor)) => {
            let writes = survey.writes.partition_point(|index| *index <= anchor.index);
            (anchor.revision - writes as i64).max(1)
        }
        (false, None) => database.last_revision(),
    };
    if !is_from_start && !anchors.is_empty() {
        // The estimate assumes that every request created a revision. Correct it by a trial run to the first anchor.
        let mut trial = Model::new(evidence, auth, start);
        trial.follow(|model| model.intervals.len() > 1)?;
        start = (start - trial.intervals[0].surplus.unwrap_or(0)).max(1);
    }
    let mut model = Model::new(evidence, auth, start);
    model.follow(|_| false)?;
    Ok(model.finish())
}

struct Model<'a> {
    evidence: &'a Evidence,
    auth: &'a AuthStore,
    keys: BTreeMap<Bytes, Key>,
    /// The keys that exist or may exist. Without this, each range deletion would visit all keys deleted before it.
    undeleted: BTreeSet<Bytes>,
    /// The keys that have been attached to each lease at some time.
    attached: HashMap<i64, BTreeSet<Bytes>>,
    /// Whether a lease exists, if the log or the database tells.
    leases: HashMap<i64, bool>,
    alarms: HashSet<(u64, i32)>,
    is_auth_enabled: bool,
    revision: i64,
    /// The last entry that was followed.
    index: u64,
    next_record: usize,
    next_anchor: usize,
    intervals: Vec<Interval>,
    /// Changes up to this revision may have been missed, so older states may be outdated.
    uncertain_until: i64,
    /// Whether a key without a state is known not to exist.
    knows_all_keys: bool,
    unlogged_until: i64,
    unapplied_until: i64,
    rebuilt_entries: usize,
}

impl<'a> Model<'a> {
    fn new(evidence: &'a Evidence, auth: &'a AuthStore, start: i64) -> Self {
        let Evidence { database, log, survey, anchors, .. } = evidence;
        let is_from_start = log.starts_empty();
        let earlier_gaps = database.history.gaps.iter().filter(|gap| gap.first <= start && !is_from_start);
        // A gap among compacted revisions hides keys, but no change to a key that has survived.
        let hiding = earlier_gaps.clone().filter(|gap| gap.last > database.finished_compaction);
        let has_unknown_start = !is_from_start && anchors.is_empty();
        let uncertain_until =
            hiding.map(|gap| gap.last.min(start)).chain(has_unknown_start.then_some(start)).max();
        let mut leases: HashMap<_, _> =
            crate::output::stored_leases(database).map(|lease| (lease.id.0, true)).collect();
        leases.extend(survey.leases.iter().rev().map(|(_, id, ttl)| (*id, ttl.is_none())));
        let alarms = database.rows(BucketId::Alarm).filter_map(|(key, _)| schema::parse_alarm_key(key));
        let alarms = alarms.map(|(member, kind)| (member.0, kind));
        let mut model = Self {
            evidence,
            auth,
            keys: BTreeMap::new(),
            undeleted: BTreeSet::new(),
            attached: HashMap::new(),
            leases,
            alarms: alarms.filter(|alarm| !survey.raised_alarms.contains(alarm)).collect(),
            is_auth_enabled: survey.auth_switches.first().map_or(auth.is_enabled(), |(_, enables)| !enables),
            revision: start,
            index: log.indexes().next().map_or(0, |first| first - 1),
            next_record: 0,
            next_anchor: 0,
            intervals: vec![Interval {
                after: start,
                until: OPEN_END,
                is_anchored: is_from_start,
                ..Interval::default()
            }],
            uncertain_until: uncertain_until.unwrap_or(0),
            knows_all_keys: is_from_start
                || !has_unknown_start && earlier_gaps.count() == 0 && database.compacted <= start,
            unlogged_until: if is_from_start { 0 } else { start },
            unapplied_until: 0,
            rebuilt_entries: 0,
        };
        model.absorb(start);
        model
    }

    fn interval(&mut self) -> &mut Interval {
        self.intervals.last_mut().expect("a model starts with an interval")
    }

    fn anchor(&self) -> Option<Anchor> {
        self.evidence.anchors.get(self.next_anchor).copied()
    }

    /// Returns whether `revision` is the true revision of the store.
    fn is_exact(&self) -> bool {
        self.intervals.last().is_some_and(|last| last.is_anchored && !last.has_hole && !last.has_guess())
    }

    fn follow(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), Error> {
        let log = &self.evidence.log;
        for index in log.indexes() {
            self.advance_to(index - 1);
            if is_done(self) {
                return Ok(());
            }
            let anchor = self.anchor().filter(|anchor| anchor.index == index && anchor.put.is_some());
            if let Some(anchor) = anchor {
                self.close_interval(anchor, anchor.revision - 1);
            }
            self.index = index;
            if let Some(request) = requests::request(&log.entry(index)?) {
                self.apply(&request, anchor);
            }
            self.revision = anchor.map_or(self.revision, |anchor| anchor.revision);
            self.absorb(self.anchor().map_or(self.revision, |next| {
                self.revision.min(next.revision - i64::from(next.put.is_some()))
            }));
        }
        self.advance_to(log.commit.max(self.evidence.database.applied()).max(self.index));
        Ok(())
    }

    /// Passes the anchors up to the entry `index`, and notes the entries up to it that the log lacks.
    fn advance_to(&mut self, index: u64) {
        while let Some(anchor) = self.anchor().filter(|anchor| anchor.index <= index) {
            self.skip_to(anchor.index);
            self.close_interval(anchor, anchor.revision);
        }
        self.skip_to(index);
    }

    fn skip_to(&mut self, index: u64) {
        if index > self.index {
            self.interval().has_hole = true;
            (self.index, self.knows_all_keys) = (index, false);
            (self.uncertain_until, self.unlogged_until) = (self.revision, self.revision);
            if index > self.evidence.database.applied() {
                self.unapplied_until = self.revision;
                // Leave a revision for the lost entries, so that earlier and later states can be told apart.
                self.revision += 1;
            }
        }
    }

    /// Ends the current interval at an anchor, before which the store was at `revision`.
    fn close_interval(&mut self, anchor: Anchor, revision: i64) {
        let (surplus, is_exact) = (self.revision - revision, self.is_exact());
        let interval = self.interval();
        (interval.until, interval.surplus) = (anchor.revision, Some(surplus));
        if interval.has_hole || surplus < 0 {
            (self.uncertain_until, self.unlogged_until, self.knows_all_keys) = (revision, revision, false);
        }
        self.absorb(revision);
        // If the log certainly created more revisions than the database holds, the database's last pages are outdated.
        if !(is_exact && anchor.put.is_none() && surplus > 0) {
            self.revision = revision;
        }
        self.next_anchor += 1;
        let after = self.revision.max(anchor.revision);
        self.intervals.push(Interval { after, until: OPEN_END, is_anchored: true, ..Interval::default() });
        if anchor.put.is_none() && anchor.index < self.index {
            // The log starts after the database ends.
            let first = std::mem::replace(&mut self.index, anchor.index);
            self.skip_to(first);
        }
    }

    /// Takes over the stored records up to `revision`.
    fn absorb(&mut self, revision: i64) {
        let records = &self.evidence.database.history.records;
        while let Some(Record { key, put, revision: at, .. }) = records.get(self.next_record)
            && at.main <= revision
        {
            let state =
                Some(State { revision: at.main, put: *put, origin: Origin::Record(self.next_record) });
            self.next_record += 1;
            if !key.is_empty() {
                let is_unexplained = self.current(key).is_none_or(|known| known.revision < at.main);
                let interval = self.interval();
                interval.has_unexplained_record |= is_unexplained && interval.guessed_writes > 0;

                match put {
                    Some(put) => self.note_put(key, put.lease),
                    None => drop(self.undeleted.remove(key)),
                }
                self.keys.insert(key.clone(), Key { current: state, result: state });
            }
        }
    }

    fn note_put(&mut self, key: &Bytes, lease: i64) {
        self.undeleted.insert(key.clone());
        if lease != 0 {
            self.attached.entry(lease).or_default().insert(key.clone());
        }
    }

    fn finish(mut self) -> Inference {
        self.absorb(OPEN_END);
        let newest = self.evidence.database.last_revision();
        let Self { keys, intervals, revision, unlogged_until, unapplied_until, rebuilt_entries, .. } = self;
        Inference {
            keys,
            intervals,
            revision: revision.max(newest),
            unlogged_until,
            unapplied_until,
            rebuilt_entries,
        }
    }

    fn current(&self, key: &[u8]) -> Option<State> {
        self.keys.get(key)?.current
    }

    /// Returns whether the key is known to be in this state.
    fn is_sure(&self, state: Option<State>) -> bool {
        let Some(state) = state else { return self.knows_all_keys };
        state.revision > self.uncertain_until
            && match state.origin {
                Origin::Record(number) => !self.evidence.database.history.records[number].may_be_compacted,
                Origin::Entry(inferred) => !inferred.is_guess || self.is_settled(inferred.interval),
            }
    }

    /// Returns whether an interval has ended, and the revisions that the model assigned in it are the true ones.
    fn is_settled(&self, interval: usize) -> bool {
        self.intervals[interval].surplus == Some(0) && self.intervals[interval].is_verified()
    }

    /// Returns the keys in the range that exist or may exist.
    fn keys_in(&self, range: &KeyRange) -> impl Iterator<Item = &Bytes> {
        let from = (Bound::Included(range.start().clone()), Bound::Unbounded);
        self.undeleted.range::<Bytes, _>(from).take_while(move |key| range.contains(key))
    }
}
