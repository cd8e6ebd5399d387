//! Determines the last state of every key from incomplete records and an incomplete log.
//!
//! A member's state machine needs the exact state before an entry. After a loss that state is not available: a
//! transaction that compares a lost key would fail, and every later revision would be off by one. So this module follows
//! the Raft log with a simpler [`Model`] that tracks what is uncertain. It is a heuristic, and its result is never
//! reported as complete.
//!
//! - A *record* is one surviving put or deletion in the database. A *gap* is a range of revisions whose records may be lost.
//! - If a condition depends on something unknown, the model *guesses* that it held, because clients mostly send requests
//!   that succeed.
//! - An [`Anchor`] is an entry whose revision is known, for example because a record holds its put.
//! - The entries between two anchors form an [`Interval`]. Its guesses are *verified* if they create exactly as many
//!   revisions as lie between the anchors. All other guesses are reported.
//!
//! | Module | Step |
//! |---|---|
//! | `before_log` | Sets the model up for the first entry |
//! | `follow` | Passes the entries, anchors and records in order |
//! | `writes` | Decides whether one request was executed, with the help of `conditions` and `revisions` |
//! | `key_changes` | Executes it |
//! | `interval` | Verifies the guesses |

mod before_log;
mod conditions;
mod follow;
mod interval;
mod key_changes;
mod revisions;
mod writes;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Bound;

use auth::AuthStore;
use bytes::Bytes;
use types::KeyRange;

use crate::align::Anchor;
use crate::records::{OPEN_END, Put};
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
    /// From executing an entry of the log.
    Entry(Inferred),
}

/// How reliable a state is that comes from an entry.
#[derive(Clone, Copy, Debug)]
pub struct Inferred {
    /// The position of the entry's interval in [`Inference::intervals`].
    pub interval: usize,
    /// Whether the change depends on a guess.
    pub is_guess: bool,
    /// Whether [`State::revision`] is the true one.
    has_exact_revision: bool,
    /// Whether the key's version and its creation revision are the true ones.
    has_exact_version: bool,
    /// A revision that certainly precedes the true one, or 0.
    earlier_revision: i64,
}

/// The two states of a key. A record sets both. Either is `None` until something is known about it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Key {
    /// The state after every entry so far, against which conditions are evaluated.
    current: Option<State>,
    /// The state for the new database. Records are more reliable than the model, so entries change this state only
    /// where records may be lost.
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
    let mut model = Model::new(evidence, auth, before_log::revision(evidence, auth)?);
    model.follow(|_| false)?;
    Ok(model.finish())
}

/// The store, as far as the entries and records so far show it.
struct Model<'a> {
    evidence: &'a Evidence,
    /// The users and roles after the last entry of the log.
    auth: &'a AuthStore,
    keys: BTreeMap<Bytes, Key>,
    /// The keys that exist or may exist. Without this, each range deletion would visit all keys deleted before it.
    undeleted: BTreeSet<Bytes>,
    /// The keys that have been attached to each lease at some time.
    attached: HashMap<i64, BTreeSet<Bytes>>,
    /// Whether a lease exists, if the log or the database tells.
    lease_exists: HashMap<i64, bool>,
    /// The active alarms, as member and type.
    alarms: HashSet<(u64, i32)>,
    is_auth_enabled: bool,
    /// The revision of the store, as the model counts it. See [`Model::knows_revision`].
    revision: i64,
    /// The last entry that was followed.
    index: u64,
    /// How many of the database's records have been merged into `keys`.
    records_merged: usize,
    anchors_passed: usize,
    /// One for each anchor that has been passed, and the open one.
    intervals: Vec<Interval>,
    /// Changes up to this revision may have been missed, so older states may be outdated.
    uncertain_until: i64,
    /// Whether a key without a state is known not to exist.
    knows_all_keys: bool,
    /// This and the following fields become those of [`Inference`].
    unlogged_until: i64,
    unapplied_until: i64,
    rebuilt_entries: usize,
}

impl<'a> Model<'a> {
    /// Returns the model before the first entry of the log, when the store was at the revision `start`.
    fn new(evidence: &'a Evidence, auth: &'a AuthStore, start: i64) -> Self {
        let log = &evidence.log;
        let before_log::Knowledge { uncertain_until, unlogged_until, knows_all_keys } =
            before_log::knowledge(evidence, start);
        let first_interval = Interval {
            after: start,
            until: OPEN_END,
            is_anchored: log.starts_empty(),
            ..Interval::default()
        };

        let mut model = Self {
            evidence,
            auth,
            keys: BTreeMap::new(),
            undeleted: BTreeSet::new(),
            attached: HashMap::new(),
            lease_exists: before_log::leases(evidence),
            alarms: before_log::alarms(evidence),
            is_auth_enabled: before_log::is_auth_enabled(evidence, auth),
            revision: start,
            index: log.indexes().next().map_or(0, |first| first - 1),
            records_merged: 0,
            anchors_passed: 0,
            intervals: vec![first_interval],
            uncertain_until,
            knows_all_keys,
            unlogged_until,
            unapplied_until: 0,
            rebuilt_entries: 0,
        };
        model.merge_records_until(start);
        model
    }

    /// Returns the open interval.
    fn interval(&self) -> &Interval {
        self.intervals.last().expect("a model starts with an interval")
    }

    fn interval_mut(&mut self) -> &mut Interval {
        self.intervals.last_mut().expect("a model starts with an interval")
    }

    fn open_interval_position(&self) -> usize {
        self.intervals.len() - 1
    }

    /// Returns the anchor that will close the open interval.
    fn next_anchor(&self) -> Option<Anchor> {
        self.evidence.anchors.get(self.anchors_passed).copied()
    }

    /// Returns whether `self.revision` is the true one: since the last anchor, no entry was missing or guessed.
    fn knows_revision(&self) -> bool {
        let interval = self.interval();
        interval.is_anchored && !interval.has_missing_entries && !interval.has_guess()
    }

    /// Returns the revision that the next write creates.
    fn next_revision(&self) -> i64 {
        self.revision + 1
    }

    /// Adds a key that was put to `undeleted` and `attached`. A `lease` of 0 is none.
    fn note_put(&mut self, key: &Bytes, lease: i64) {
        self.undeleted.insert(key.clone());
        if lease != 0 {
            self.attached.entry(lease).or_default().insert(key.clone());
        }
    }

    fn finish(mut self) -> Inference {
        self.merge_records_until(OPEN_END);
        assert_eq!(
            self.records_merged,
            self.evidence.database.history.records.len(),
            "every record must count"
        );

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

    /// Returns whether a key is known to be in `state`. `None` is the state of a key that the model has never seen.
    fn is_certain(&self, state: Option<State>) -> bool {
        let Some(state) = state else { return self.knows_all_keys };
        if state.revision <= self.uncertain_until {
            return false;
        }

        match state.origin {
            // A compaction may have removed the record together with a later deletion of its key.
            Origin::Record(position) => !self.evidence.database.history.records[position].may_be_compacted,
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
