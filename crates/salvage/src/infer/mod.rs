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
    /// The position of the entry's interval in [`Inference::intervals`].
    pub interval: usize,
    /// Whether the change depends on a guess.
    pub is_guess: bool,
    has_exact_revision: bool,
    /// Whether the key's version and its creation revision are the true ones.
    has_exact_version: bool,
    /// The true revision is greater than this.
    floor: i64,
}

/// The two states of a key. See the module documentation.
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
    let mut model = Model::new(evidence, auth, revision_before_log(evidence, auth)?);
    model.follow(|_| false)?;
    Ok(model.finish())
}

/// Returns the revision of the store before the first entry of the log. It is an estimate unless the log starts empty.
fn revision_before_log(evidence: &Evidence, auth: &AuthStore) -> Result<i64, Error> {
    let Evidence { database, log, survey, anchors, .. } = evidence;
    if log.starts_empty() {
        return Ok(1);
    }
    let Some(anchor) = anchors.first() else { return Ok(database.last_revision()) };

    // Assume that every write up to the first anchor created a revision, and correct that by a trial run.
    let writes = survey.writes.partition_point(|index| *index <= anchor.index);
    let estimate = (anchor.revision - writes as i64).max(1);
    let mut trial = Model::new(evidence, auth, estimate);
    trial.follow(|model| model.intervals.len() > 1)?;
    Ok((estimate - trial.intervals[0].surplus.unwrap_or(0)).max(1))
}

/// What the model can know about the store before the first entry of the log.
struct Prehistory {
    uncertain_until: i64,
    knows_all_keys: bool,
    unlogged_until: i64,
}

impl Prehistory {
    fn before(start: i64, evidence: &Evidence) -> Self {
        let Evidence { database, log, anchors, .. } = evidence;
        if log.starts_empty() {
            return Self { uncertain_until: 0, knows_all_keys: true, unlogged_until: 0 };
        }
        if anchors.is_empty() {
            return Self { uncertain_until: start, knows_all_keys: false, unlogged_until: start };
        }

        let gaps: Vec<_> = database.history.gaps.iter().filter(|gap| gap.first <= start).collect();
        // A gap among compacted revisions hides keys, but no change to a key that has survived.
        let hiding = gaps.iter().filter(|gap| gap.last > database.finished_compaction);
        Self {
            uncertain_until: hiding.map(|gap| gap.last.min(start)).max().unwrap_or(0),
            knows_all_keys: gaps.is_empty() && database.compacted <= start,
            unlogged_until: start,
        }
    }
}

/// Returns whether each known lease exists before the first entry of the log.
fn leases_before_log(evidence: &Evidence) -> HashMap<i64, bool> {
    let stored = crate::output::stored_leases(&evidence.database);
    let mut leases: HashMap<_, _> = stored.map(|lease| (lease.id.0, true)).collect();

    // The first entry about a lease decides: the lease existed if that entry revokes it.
    for change in evidence.survey.leases.iter().rev() {
        leases.insert(change.id, change.granted_ttl.is_none());
    }
    leases
}

/// Returns the stored alarms that no entry of the log raises.
fn alarms_before_log(evidence: &Evidence) -> HashSet<(u64, i32)> {
    let stored = evidence.database.rows(BucketId::Alarm).filter_map(|(key, _)| schema::parse_alarm_key(key));
    let stored = stored.map(|(member, kind)| (member.0, kind));
    stored.filter(|alarm| !evidence.survey.raised_alarms.contains(alarm)).collect()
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
    /// The active alarms, as member and type.
    alarms: HashSet<(u64, i32)>,
    is_auth_enabled: bool,
    revision: i64,
    /// The last entry that was followed.
    index: u64,
    /// The positions of the first stored record and the first anchor that have not been passed.
    next_record: usize,
    next_anchor: usize,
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
    fn new(evidence: &'a Evidence, auth: &'a AuthStore, start: i64) -> Self {
        let Evidence { log, survey, .. } = evidence;
        let Prehistory { uncertain_until, knows_all_keys, unlogged_until } =
            Prehistory::before(start, evidence);
        let is_auth_enabled = match survey.auth_switches.first() {
            Some(first) => !first.enables,
            None => auth.is_enabled(),
        };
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
            leases: leases_before_log(evidence),
            alarms: alarms_before_log(evidence),
            is_auth_enabled,
            revision: start,
            index: log.indexes().next().map_or(0, |first| first - 1),
            next_record: 0,
            next_anchor: 0,
            intervals: vec![first_interval],
            uncertain_until,
            knows_all_keys,
            unlogged_until,
            unapplied_until: 0,
            rebuilt_entries: 0,
        };
        model.absorb(start);
        model
    }

    /// Returns the open interval.
    fn interval(&self) -> &Interval {
        self.intervals.last().expect("a model starts with an interval")
    }

    fn interval_mut(&mut self) -> &mut Interval {
        self.intervals.last_mut().expect("a model starts with an interval")
    }

    /// Returns the anchor that will close the open interval.
    fn anchor(&self) -> Option<Anchor> {
        self.evidence.anchors.get(self.next_anchor).copied()
    }

    /// Returns whether `revision` is the true revision of the store.
    fn is_exact(&self) -> bool {
        let interval = self.interval();
        interval.is_anchored && !interval.has_hole && !interval.has_guess()
    }

    /// Follows the entries of the log, until its end or until `is_done`.
    fn follow(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), Error> {
        let log = &self.evidence.log;
        for index in log.indexes() {
            self.advance_to(index - 1);
            if is_done(self) {
                return Ok(());
            }
            self.follow_entry(index)?;
        }

        self.advance_to(log.commit.max(self.evidence.database.applied()).max(self.index));
        Ok(())
    }

    fn follow_entry(&mut self, index: u64) -> Result<(), Error> {
        assert_eq!(index, self.index + 1, "missing entries must have been noted");
        let anchor = self.anchor().filter(|anchor| anchor.index == index && anchor.put.is_some());
        if let Some(anchor) = anchor {
            self.close_interval(anchor, anchor.revision - 1);
        }

        self.index = index;
        if let Some(request) = requests::request(&self.evidence.log.entry(index)?) {
            self.apply(&request, anchor);
        }
        if let Some(anchor) = anchor {
            self.revision = anchor.revision;
        }

        // Guesses may have raised the revision too far, so leave the records from the next anchor's entry on.
        let limit = match self.anchor() {
            Some(Anchor { revision, put: Some(_), .. }) => revision - 1,
            Some(Anchor { revision, put: None, .. }) => revision,
            None => OPEN_END,
        };
        self.absorb(self.revision.min(limit));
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

    /// Treats the entries after the last followed one and up to `index` as lost.
    fn skip_to(&mut self, index: u64) {
        if index <= self.index {
            return;
        }

        self.index = index;
        self.interval_mut().has_hole = true;
        self.note_missed_writes(self.revision);
        if index > self.evidence.database.applied() {
            self.unapplied_until = self.revision;
            // Leave a revision for the lost entries, so that earlier and later states can be told apart.
            self.revision += 1;
        }
    }

    /// Notes that the model may have missed writes to any key up to `revision`.
    fn note_missed_writes(&mut self, revision: i64) {
        self.uncertain_until = revision;
        self.unlogged_until = revision;
        self.knows_all_keys = false;
    }

    /// Ends the current interval at an anchor, before which the store was at `revision`.
    fn close_interval(&mut self, anchor: Anchor, revision: i64) {
        assert_eq!(self.anchor(), Some(anchor), "anchors must be passed in order");
        let is_consistent_index = anchor.put.is_none();
        let surplus = self.revision - revision;
        // If the log certainly created more revisions than the database holds, the database's last pages are outdated.
        let is_anchor_outdated = is_consistent_index && self.is_exact() && surplus > 0;

        let interval = self.interval_mut();
        interval.until = anchor.revision;
        interval.surplus = Some(surplus);
        if interval.lacks_writes() {
            self.note_missed_writes(revision);
        }

        self.absorb(revision);
        if !is_anchor_outdated {
            self.revision = revision;
        }

        self.next_anchor += 1;
        let after = self.revision.max(anchor.revision);
        self.intervals.push(Interval { after, until: OPEN_END, is_anchored: true, ..Interval::default() });

        // The log starts after the database ends, so the entries in between are lost.
        if is_consistent_index && anchor.index < self.index {
            let before_log = self.index;
            self.index = anchor.index;
            self.skip_to(before_log);
        }
    }

    /// Takes over the stored records up to `revision`.
    fn absorb(&mut self, revision: i64) {
        let records = &self.evidence.database.history.records;
        while let Some(record) = records.get(self.next_record)
            && record.revision.main <= revision
        {
            // The record by which a restore raises the revision has no key.
            if !record.key.is_empty() {
                self.absorb_record(record, Origin::Record(self.next_record));
            }
            self.next_record += 1;
        }
    }

    fn absorb_record(&mut self, record: &Record, origin: Origin) {
        let revision = record.revision.main;
        let is_unexplained = self.current(&record.key).is_none_or(|known| known.revision < revision);
        if is_unexplained && self.interval().guessed_writes > 0 {
            self.interval_mut().has_unexplained_record = true;
        }

        match record.put {
            Some(put) => self.note_put(&record.key, put.lease),
            None => drop(self.undeleted.remove(&record.key)),
        }
        let state = Some(State { revision, put: record.put, origin });
        self.keys.insert(record.key.clone(), Key { current: state, result: state });
    }

    fn note_put(&mut self, key: &Bytes, lease: i64) {
        self.undeleted.insert(key.clone());
        if lease != 0 {
            self.attached.entry(lease).or_default().insert(key.clone());
        }
    }

    fn finish(mut self) -> Inference {
        self.absorb(OPEN_END);
        assert_eq!(self.next_record, self.evidence.database.history.records.len(), "every record must count");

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
