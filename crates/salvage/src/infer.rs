//! Determines the last state of every key from incomplete records and an incomplete log.
//!
//! A member's state machine needs the exact state before an entry. After a loss that state is not available: a
//! transaction that compares a lost key would fail, and every later revision would be off by one. This module follows the
//! log with a model that knows what it does not know. It merges the surviving records in revision order, and resets its
//! revision at each [`Anchor`].
//!
//! - If a condition depends on something unknown, the model guesses that it held, because clients mostly send requests
//!   that succeed. The entries between two anchors form a [`Stretch`]. Its guesses are verified if they create exactly as
//!   many revisions as lie between the anchors. All other guesses are reported.
//! - The database has the last word wherever it is complete. So each key has two states: `current`, against which
//!   conditions are evaluated, and `result`, which an entry changes only if its record would have been in a gap.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Bound;

use apply::access::Access;
use auth::{AuthError, AuthStore, Identity};
use backend::{BucketId, schema};
use bytes::Bytes;
use lease::Lessor;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{AlarmType, Compare, InternalRaftRequest, PutRequest, RequestOp};
use types::KeyRange;

use crate::align::Anchor;
use crate::records::{Gap, OPEN_END, Place, Put, Record, fingerprint};
use crate::requests::{self, may_write, put_fingerprint};
use crate::{Error, Evidence};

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
    pub stretch: usize,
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

/// The entries between two anchors.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stretch {
    /// The revision before the first entry. It is an estimate unless `is_anchored`.
    pub after: i64,
    /// The revision of the closing anchor, or [`OPEN_END`].
    pub until: i64,
    is_anchored: bool,
    has_hole: bool,
    /// The number of revisions that rest on a guess.
    guessed_writes: i64,
    /// Whether an entry was guessed to create no revision.
    has_guessed_refusal: bool,
    /// Whether an entry was guessed to take one of two branches that both write.
    has_guessed_branch: bool,
    /// How many more revisions the model created than the closing anchor allows.
    surplus: Option<i64>,
    /// Whether the result depends on this stretch.
    pub is_used: bool,
}

impl Stretch {
    fn has_guess(&self) -> bool {
        self.guessed_writes > 0 || self.has_guessed_refusal || self.has_guessed_branch
    }

    /// Returns whether the outcome of every entry is certain.
    pub fn is_verified(&self) -> bool {
        let is_counted = self.is_anchored && self.surplus == Some(0);
        // A wrong guess in one direction can hide one in the other.
        let is_ambiguous = self.has_guessed_branch || self.has_guessed_refusal && self.guessed_writes > 0;
        !self.has_hole
            && self.surplus.is_none_or(|surplus| surplus >= 0)
            && (!self.has_guess() || is_counted && !is_ambiguous)
    }

    /// Returns the revisions for which the stretch is known to hold the entries.
    pub fn covered(&self) -> Option<Gap> {
        let is_located = self.is_anchored || self.surplus.is_some();
        let first = self.after + 1 + if self.is_anchored { 0 } else { self.guessed_writes };
        let is_complete = is_located && !self.has_hole && self.surplus.is_none_or(|surplus| surplus >= 0);
        (is_complete && first <= self.until).then_some(Gap { first, last: self.until })
    }
}

/// What the model found.
pub struct Inference {
    pub keys: BTreeMap<Bytes, Key>,
    pub stretches: Vec<Stretch>,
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
    let Evidence { database, log, survey, anchors } = evidence;
    let is_from_start = log.starts_empty();
    let mut start = match (is_from_start, anchors.first()) {
        (true, _) => 1,
        (false, Some(anchor)) => {
            let writes = survey.writes.partition_point(|index| *index <= anchor.index);
            (anchor.revision - writes as i64).max(1)
        }
        (false, None) => database.history.records.last().map_or(1, |record| record.revision.main),
    };
    if !is_from_start && !anchors.is_empty() {
        // The estimate assumes that every request created a revision. Correct it by a trial run to the first anchor.
        let mut trial = Model::new(evidence, auth, start);
        trial.follow(|model| model.stretches.len() > 1)?;
        start = (start - trial.stretches[0].surplus.unwrap_or(0)).max(1);
    }
    let mut model = Model::new(evidence, auth, start);
    model.follow(|_| false)?;
    Ok(model.finish())
}

/// The outcome of a condition.
#[derive(Clone, Copy)]
struct Verdict {
    holds: bool,
    is_guess: bool,
}

impl Verdict {
    const TRUE: Self = Self { holds: true, is_guess: false };
    const FALSE: Self = Self { holds: false, is_guess: false };

    fn guess(holds: bool) -> Self {
        Self { holds, is_guess: true }
    }

    fn and(self, other: Self) -> Self {
        let is_certainly_false = |verdict: Self| !verdict.holds && !verdict.is_guess;
        match is_certainly_false(self) || is_certainly_false(other) {
            true => Self::FALSE,
            false => Self { holds: self.holds && other.holds, is_guess: self.is_guess || other.is_guess },
        }
    }
}

/// The operations that an entry executes.
#[derive(Default)]
struct Path<'r> {
    operations: Vec<&'r Op>,
    is_guess: bool,
    has_guessed_branch: bool,
    /// The highest revision that a compared key is known to have had.
    floor: i64,
}

struct Model<'a> {
    evidence: &'a Evidence,
    auth: &'a AuthStore,
    keys: BTreeMap<Bytes, Key>,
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
    stretches: Vec<Stretch>,
    /// Changes up to this revision may have been missed, so older states may be outdated.
    blind_until: i64,
    /// Whether a key without a state is known not to exist.
    knows_all_keys: bool,
    unlogged_until: i64,
    unapplied_until: i64,
    rebuilt_entries: usize,
}

impl<'a> Model<'a> {
    fn new(evidence: &'a Evidence, auth: &'a AuthStore, start: i64) -> Self {
        let Evidence { database, log, survey, anchors } = evidence;
        let is_from_start = log.starts_empty();
        let earlier_gaps = database.history.gaps.iter().filter(|gap| gap.first <= start && !is_from_start);
        // A gap among compacted revisions hides keys, but no change to a key that has survived.
        let hiding = earlier_gaps.clone().filter(|gap| gap.last > database.finished_compaction);
        let is_unlocated = !is_from_start && anchors.is_empty();
        let blind_until = hiding.map(|gap| gap.last.min(start)).chain(is_unlocated.then_some(start)).max();
        let mut leases: HashMap<_, _> =
            crate::output::stored_leases(database).map(|lease| (lease.id.0, true)).collect();
        leases.extend(survey.leases.iter().rev().map(|(_, id, ttl)| (*id, ttl.is_none())));
        let alarms = database.rows(BucketId::Alarm).filter_map(|(key, _)| schema::parse_alarm_key(key));
        let alarms = alarms.map(|(member, kind)| (member.0, kind));
        let mut model = Self {
            evidence,
            auth,
            keys: BTreeMap::new(),
            attached: HashMap::new(),
            leases,
            alarms: alarms.filter(|alarm| !survey.raised_alarms.contains(alarm)).collect(),
            is_auth_enabled: survey.auth_switches.first().map_or(auth.is_enabled(), |(_, enables)| !enables),
            revision: start,
            index: log.indexes().next().map_or(0, |first| first - 1),
            next_record: 0,
            next_anchor: 0,
            stretches: vec![Stretch {
                after: start,
                until: OPEN_END,
                is_anchored: is_from_start,
                ..Stretch::default()
            }],
            blind_until: blind_until.unwrap_or(0),
            knows_all_keys: is_from_start
                || !is_unlocated && earlier_gaps.count() == 0 && database.compacted <= start,
            unlogged_until: if is_from_start { 0 } else { start },
            unapplied_until: 0,
            rebuilt_entries: 0,
        };
        model.absorb(start);
        model
    }

    fn stretch(&mut self) -> &mut Stretch {
        self.stretches.last_mut().expect("a model starts with a stretch")
    }

    fn anchor(&self) -> Option<Anchor> {
        self.evidence.anchors.get(self.next_anchor).copied()
    }

    /// Returns whether `revision` is the true revision of the store.
    fn is_exact(&self) -> bool {
        self.stretches.last().is_some_and(|last| last.is_anchored && !last.has_hole && !last.has_guess())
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
                self.close_stretch(anchor, anchor.revision - 1);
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
            self.close_stretch(anchor, anchor.revision);
        }
        self.skip_to(index);
    }

    fn skip_to(&mut self, index: u64) {
        if index > self.index {
            self.stretch().has_hole = true;
            (self.index, self.knows_all_keys) = (index, false);
            (self.blind_until, self.unlogged_until) = (self.revision, self.revision);
            if index > self.evidence.database.applied() {
                self.unapplied_until = self.revision;
                // Leave a revision for the lost entries, so that earlier and later states can be told apart.
                self.revision += 1;
            }
        }
    }

    /// Ends the current stretch at an anchor, before which the store was at `revision`.
    fn close_stretch(&mut self, anchor: Anchor, revision: i64) {
        let (surplus, is_exact) = (self.revision - revision, self.is_exact());
        let stretch = self.stretch();
        (stretch.until, stretch.surplus) = (anchor.revision, Some(surplus));
        if stretch.has_hole || surplus < 0 {
            (self.blind_until, self.unlogged_until, self.knows_all_keys) = (revision, revision, false);
        }
        self.absorb(revision);
        // If the log certainly created more revisions than the database holds, the database's last pages are outdated.
        if !(is_exact && anchor.put.is_none() && surplus > 0) {
            self.revision = revision;
        }
        self.next_anchor += 1;
        let after = self.revision.max(anchor.revision);
        self.stretches.push(Stretch { after, until: OPEN_END, is_anchored: true, ..Stretch::default() });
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
                self.attach(key, put.map_or(0, |put| put.lease));
                self.keys.insert(key.clone(), Key { current: state, result: state });
            }
        }
    }

    fn attach(&mut self, key: &Bytes, lease: i64) {
        if lease != 0 {
            self.attached.entry(lease).or_default().insert(key.clone());
        }
    }

    fn finish(mut self) -> Inference {
        self.absorb(OPEN_END);
        let newest = self.evidence.database.history.records.last().map_or(1, |record| record.revision.main);
        let Self { keys, stretches, revision, unlogged_until, unapplied_until, rebuilt_entries, .. } = self;
        Inference {
            keys,
            stretches,
            revision: revision.max(newest),
            unlogged_until,
            unapplied_until,
            rebuilt_entries,
        }
    }

    /// Returns whether the database may lack the records of the current entry.
    fn is_in_gap(&self, anchor: Option<Anchor>) -> bool {
        let database = &self.evidence.database;
        let (first, last) = match (anchor, self.is_exact()) {
            (Some(anchor), _) => (anchor.revision, anchor.revision),
            (None, true) => (self.revision + 1, self.revision + 1),
            (None, false) => {
                let after = self.stretches.last().map_or(0, |stretch| stretch.after);
                (after + 1, self.anchor().map_or(OPEN_END, |anchor| anchor.revision))
            }
        };
        let gaps = &database.history.gaps;
        // The revision before a gap may have lost the rest of its transaction.
        let overlaps =
            gaps.get(gaps.partition_point(|gap| gap.last < first)).is_some_and(|gap| gap.first - 1 <= last);
        let is_past_end = first == last && database.history.revision.is_some_and(|revision| first > revision);
        overlaps || is_past_end || self.index > database.applied()
    }

    /// Follows one request. `anchor` is given if the request is known to have written.
    fn apply(&mut self, request: &InternalRaftRequest, anchor: Option<Anchor>) {
        self.apply_settings(request);
        let operations = requests::operations(request);
        if !may_write(&operations) && request.lease_revoke.is_none() {
            return;
        }
        let mut path = Path::default();
        self.choose_path(&operations, anchor.and_then(|anchor| anchor.put), &mut path);
        let verdict = match anchor {
            Some(_) => Verdict::TRUE,
            None => self.admits(request, &operations).and(self.can_execute(&path)),
        };
        let is_in_gap = self.is_in_gap(anchor);
        let may_write_here = anchor.is_some() || self.has_revision_left();
        let is_guess = path.is_guess || verdict.is_guess;
        let after =
            self.stretches.last().map_or(0, |stretch| if stretch.is_anchored { stretch.after } else { 0 });
        let inferred = Inferred {
            stretch: self.stretches.len() - 1,
            is_guess,
            has_exact_revision: self.is_exact(),
            has_exact_version: true,
            floor: path.floor.max(after - i64::from(anchor.is_some())),
        };
        let mut writes = Verdict::FALSE;
        if verdict.holds {
            if let Some(revoke) = &request.lease_revoke {
                self.leases.insert(revoke.id, false);
                if may_write_here {
                    writes = self.revoke(revoke.id, inferred, is_in_gap);
                }
            }
            for operation in path.operations.iter().filter(|_| may_write_here) {
                let wrote = match operation {
                    Op::RequestPut(put) => self.put(put, inferred, is_in_gap),
                    Op::RequestDeleteRange(delete) => {
                        let range = KeyRange::from_wire(delete.key.clone(), delete.range_end.clone());
                        self.delete_range(&range, inferred, is_in_gap)
                    }
                    _ => Verdict::FALSE,
                };
                let negate = |verdict: Verdict| Verdict { holds: !verdict.holds, ..verdict };
                writes = negate(negate(writes).and(negate(wrote)));
            }
        }
        self.revision += i64::from(writes.holds);
        let database = &self.evidence.database;
        let is_rebuilt = anchor.is_none() && writes.holds && is_in_gap && self.index <= database.applied();
        self.rebuilt_entries += usize::from(is_rebuilt);
        let stretch = self.stretch();
        stretch.has_guessed_branch |= path.has_guessed_branch && may_write_here;
        stretch.is_used |= is_in_gap && may_write_here && (anchor.is_none() || is_guess);
        if (is_guess || writes.is_guess) && anchor.is_none() && may_write_here {
            stretch.guessed_writes += i64::from(writes.holds);
            stretch.has_guessed_refusal |= !writes.holds;
        }
    }

    /// Returns `false` if the next anchor leaves no revision for the current entry.
    fn has_revision_left(&self) -> bool {
        let (Some(stretch), Some(next)) = (self.stretches.last(), self.anchor()) else { return true };
        let used = if self.is_exact() { self.revision } else { stretch.after };
        !stretch.is_anchored || next.put.is_none() || used + 1 < next.revision
    }

    /// Follows the requests that decide whether later writes are accepted.
    fn apply_settings(&mut self, request: &InternalRaftRequest) {
        if let Some(grant) = &request.lease_grant {
            self.leases.insert(grant.id, true);
        }
        if request.auth_enable.is_some() || request.auth_disable.is_some() {
            self.is_auth_enabled = request.auth_enable.is_some();
        }
        if self.index >= self.evidence.survey.last_auth_change && self.evidence.database.has_complete_auth() {
            self.is_auth_enabled = self.auth.is_enabled();
        }
        if let Some(alarm) = &request.alarm {
            match AlarmAction::try_from(alarm.action) {
                Ok(AlarmAction::Activate) => drop(self.alarms.insert((alarm.member_id, alarm.alarm))),
                Ok(AlarmAction::Deactivate) => drop(self.alarms.remove(&(alarm.member_id, alarm.alarm))),
                _ => {}
            }
        }
    }

    /// Returns whether alarms and permissions allow a request.
    fn admits(&self, request: &InternalRaftRequest, operations: &[RequestOp]) -> Verdict {
        let is_active = |kind: AlarmType| self.alarms.iter().any(|(_, active)| *active == kind as i32);
        if is_active(AlarmType::Corrupt) || is_active(AlarmType::Nospace) && apply::quota::cost(request) > 0 {
            // The entry that cleared the alarm may be missing.
            return Verdict { holds: false, is_guess: self.unlogged_until > 0 };
        }
        if !self.is_auth_enabled {
            return Verdict::TRUE;
        }
        // Only the users and roles after the last change are known.
        let is_known = self.index > self.evidence.survey.last_auth_change && self.auth.is_enabled();
        let Some(header) = request.header.as_ref().filter(|header| !header.username.is_empty()) else {
            return Verdict { holds: false, is_guess: !is_known };
        };
        let who = Identity { username: header.username.clone(), revision: header.auth_revision };
        let lessor = Lessor::new(lease::Options::default());
        let txn = proto::etcdserverpb::TxnRequest { success: operations.to_vec(), ..Default::default() };
        // Using a lease needs permissions for all of its keys, which are not tracked.
        let uses_lease =
            request.lease_revoke.is_some() || requests::puts(operations).iter().any(|put| put.lease != 0);
        match (Access { auth: self.auth, lessor: &lessor, who: &who }).txn(&txn) {
            _ if !is_known => Verdict::guess(true),
            Ok(()) => Verdict {
                holds: true,
                is_guess: uses_lease && self.auth.may_administrate(Some(&who)).is_err(),
            },
            Err(AuthError::PermissionDenied) if self.evidence.database.has_complete_auth() => Verdict::FALSE,
            // `etcdutl auth reset-root` raises the auth revision without an entry, so an old one proves nothing.
            Err(_) => Verdict::guess(true),
        }
    }

    /// Returns whether the operations pass the checks that precede their execution.
    fn can_execute(&self, path: &Path<'_>) -> Verdict {
        path.operations.iter().fold(Verdict::TRUE, |verdict, operation| match operation {
            Op::RequestPut(put) => {
                let has_lease = match self.leases.get(&put.lease) {
                    _ if put.lease == 0 => Verdict::TRUE,
                    Some(exists) => Verdict { holds: *exists, is_guess: false },
                    None if self.unlogged_until == 0 => Verdict::FALSE,
                    None => Verdict::guess(true),
                };
                let state = self.current(&put.key);
                let has_key = match put.ignore_value || put.ignore_lease {
                    true => Verdict {
                        holds: state.is_some_and(|state| state.put.is_some())
                            || !put.ignore_value && !self.is_sure(state),
                        is_guess: !self.is_sure(state),
                    },
                    false => Verdict::TRUE,
                };
                verdict.and(has_lease).and(has_key)
            }
            // The revision may have been compacted, which fails the whole transaction.
            Op::RequestRange(range) if range.revision > 0 => verdict.and(Verdict::guess(true)),
            _ => verdict,
        })
    }

    /// Selects the branches of transactions. `known_put` is the fingerprint of a put that was executed.
    fn choose_path<'r>(&self, operations: &'r [RequestOp], known_put: Option<u64>, path: &mut Path<'r>) {
        for operation in operations.iter().filter_map(|operation| operation.request.as_ref()) {
            let Op::RequestTxn(txn) = operation else {
                path.operations.push(operation);
                continue;
            };
            let has_known_put = |branch: &[RequestOp]| {
                known_put.is_some_and(|known| {
                    requests::puts(branch).into_iter().any(|put| put_fingerprint(put) == known)
                })
            };
            let verdict = match (has_known_put(&txn.success), has_known_put(&txn.failure)) {
                (true, false) => Verdict::TRUE,
                (false, true) => Verdict::FALSE,
                _ => txn
                    .compare
                    .iter()
                    .fold(Verdict::TRUE, |verdict, compare| verdict.and(self.holds(compare))),
            };
            let (taken, other) =
                if verdict.holds { (&txn.success, &txn.failure) } else { (&txn.failure, &txn.success) };
            path.is_guess |= verdict.is_guess;
            let is_alone = operations.len() == 1 && !may_write(if may_write(taken) { other } else { taken });
            path.has_guessed_branch |= verdict.is_guess && (!is_alone || known_put.is_some());
            for compare in txn.compare.iter().filter(|_| verdict.holds) {
                if let (Some(TargetUnion::ModRevision(revision)), 0) = (&compare.target_union, compare.result)
                {
                    path.floor = path.floor.max(*revision);
                }
            }
            self.choose_path(taken, known_put, path);
        }
    }

    fn current(&self, key: &[u8]) -> Option<State> {
        self.keys.get(key)?.current
    }

    /// Returns whether the key is known to be in this state.
    fn is_sure(&self, state: Option<State>) -> bool {
        let Some(state) = state else { return self.knows_all_keys };
        state.revision > self.blind_until
            && match state.origin {
                Origin::Record(number) => !self.evidence.database.history.records[number].may_be_compacted,
                Origin::Entry(inferred) => !inferred.is_guess || self.is_settled(inferred.stretch),
            }
    }

    /// Returns whether a stretch has ended, and the revisions that the model assigned in it are the true ones.
    fn is_settled(&self, stretch: usize) -> bool {
        self.stretches[stretch].surplus == Some(0) && self.stretches[stretch].is_verified()
    }

    fn keys_in(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, &Key)> {
        let from = (Bound::Included(range.start().clone()), Bound::Unbounded);
        self.keys.range::<Bytes, _>(from).take_while(move |(key, _)| range.contains(key))
    }

    fn holds(&self, compare: &Compare) -> Verdict {
        if compare.range_end.is_empty() {
            return self.satisfies(compare, &compare.key, self.current(&compare.key));
        }
        let range = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
        let live =
            self.keys_in(&range).filter(|(_, key)| key.current.is_some_and(|state| state.put.is_some()));
        let verdict = live.map(|(name, key)| self.satisfies(compare, name, key.current)).reduce(Verdict::and);
        let verdict = verdict.unwrap_or_else(|| self.satisfies(compare, b"", None));
        verdict.and(Verdict { holds: true, is_guess: !self.knows_all_keys })
    }

    fn satisfies(&self, compare: &Compare, key: &[u8], state: Option<State>) -> Verdict {
        use CompareTarget as Target;
        let (Ok(target), Ok(result)) =
            (Target::try_from(compare.target), CompareResult::try_from(compare.result))
        else {
            return Verdict::guess(true);
        };
        let is_sure = self.is_sure(state);
        let decide = |ordering: Ordering| Verdict {
            holds: match result {
                CompareResult::Equal => ordering.is_eq(),
                CompareResult::NotEqual => ordering.is_ne(),
                CompareResult::Greater => ordering.is_gt(),
                CompareResult::Less => ordering.is_lt(),
            },
            is_guess: !is_sure,
        };
        let wanted = match (target, &compare.target_union) {
            (Target::Version, Some(TargetUnion::Version(number)))
            | (Target::Create, Some(TargetUnion::CreateRevision(number)))
            | (Target::Mod, Some(TargetUnion::ModRevision(number)))
            | (Target::Lease, Some(TargetUnion::Lease(number))) => *number,
            _ => 0,
        };
        let Some((state, put)) = state.and_then(|state| Some((state, state.put?))) else {
            return match target {
                _ if !is_sure => Verdict::guess(true),
                Target::Value => Verdict::FALSE,
                _ => decide(0.cmp(&wanted)),
            };
        };
        let (has_exact_revision, has_exact_version, floor) = match state.origin {
            Origin::Record(_) => (true, true, state.revision - 1),
            Origin::Entry(from) => {
                (from.has_exact_revision || self.is_settled(from.stretch), from.has_exact_version, from.floor)
            }
        };
        match target {
            Target::Lease => decide(put.lease.cmp(&wanted)),
            Target::Value => {
                let value = match &compare.target_union {
                    Some(TargetUnion::Value(value)) => &value[..],
                    _ => &[],
                };
                match result {
                    _ if fingerprint(key, value) == put.fingerprint => decide(Ordering::Equal),
                    CompareResult::Equal if !is_sure => Verdict::guess(true),
                    CompareResult::Equal | CompareResult::NotEqual => decide(Ordering::Less),
                    // The values are not in memory.
                    _ => Verdict::guess(true),
                }
            }
            _ if wanted <= 0 => decide(Ordering::Greater),
            Target::Mod if wanted <= floor => decide(Ordering::Greater),
            _ if !is_sure => Verdict::guess(true),
            Target::Mod if has_exact_revision => decide(state.revision.cmp(&wanted)),
            Target::Version if has_exact_version => decide(put.version.cmp(&wanted)),
            Target::Create if has_exact_version => decide(put.create_revision.cmp(&wanted)),
            _ => Verdict::guess(true),
        }
    }

    fn put(&mut self, request: &PutRequest, mut inferred: Inferred, is_in_gap: bool) -> Verdict {
        let state = self.current(&request.key);
        let (previous, revision) = (state.and_then(|state| state.put), self.revision + 1);
        inferred.has_exact_version = self.is_sure(state)
            && match state.map(|state| state.origin) {
                Some(Origin::Entry(from)) if previous.is_some() => from.has_exact_version,
                _ => previous.is_some() || inferred.has_exact_revision,
            };
        let new = Put {
            place: Place::Entry(self.index),
            fingerprint: put_fingerprint(request),
            value_len: request.value.len(),
            create_revision: revision,
            version: 1,
            lease: request.lease,
        };
        let put = match previous {
            Some(previous) => Put {
                create_revision: previous.create_revision.min(revision),
                version: previous.version + 1,
                lease: if request.ignore_lease { previous.lease } else { request.lease },
                ..if request.ignore_value { previous } else { new }
            },
            // The put is known to have happened, so its record is in the database.
            None if request.ignore_value => return Verdict::TRUE,
            None => new,
        };
        // Copy the key, so that it does not keep the whole entry in memory.
        let name = Bytes::copy_from_slice(&request.key);
        self.attach(&name, put.lease);
        let state = Some(State { revision, put: Some(put), origin: Origin::Entry(inferred) });
        let key = self.keys.entry(name).or_default();
        key.current = state;
        if is_in_gap {
            key.result = state;
        }
        Verdict::TRUE
    }

    fn delete_range(&mut self, range: &KeyRange, inferred: Inferred, is_in_gap: bool) -> Verdict {
        let names: Vec<_> = self.keys_in(range).map(|(name, _)| name.clone()).collect();
        let may_miss_keys =
            !self.knows_all_keys && (names.is_empty() || !matches!(range, KeyRange::Single(_)));
        let deleted = self.delete(names, |_| true, inferred, is_in_gap);
        if let KeyRange::Single(name) = range {
            let state = State { revision: self.revision + 1, put: None, origin: Origin::Entry(inferred) };
            self.keys
                .entry(Bytes::copy_from_slice(name))
                .or_insert(Key { current: Some(state), result: None });
        }
        if !deleted.holds && (may_miss_keys || deleted.is_guess) { Verdict::guess(true) } else { deleted }
    }

    fn revoke(&mut self, lease: i64, inferred: Inferred, is_in_gap: bool) -> Verdict {
        let names = self.attached.remove(&lease).unwrap_or_default();
        let deleted = self.delete(names, |put| put.lease == lease, inferred, is_in_gap);
        Verdict { is_guess: deleted.is_guess || !deleted.holds && !self.knows_all_keys, ..deleted }
    }

    /// Deletes those of the keys that exist and are `chosen`, and returns whether there was one.
    fn delete(
        &mut self,
        names: impl IntoIterator<Item = Bytes>,
        chosen: impl Fn(&Put) -> bool,
        inferred: Inferred,
        is_in_gap: bool,
    ) -> Verdict {
        let records = &self.evidence.database.history.records;
        let deleted = Some(State { revision: self.revision + 1, put: None, origin: Origin::Entry(inferred) });
        let exists = |state: &State| state.put.as_ref().is_some_and(&chosen);
        let (mut has_deleted, mut has_surely_deleted, mut has_doubt) = (false, false, false);
        for name in names {
            let is_sure = self.is_sure(self.current(&name));
            let Some(key) = self.keys.get_mut(&name) else { continue };
            has_doubt |= !is_sure;
            if key.current.as_ref().is_some_and(exists) {
                (has_deleted, has_surely_deleted) = (true, has_surely_deleted || is_sure);
                key.current = deleted;
            }
            // Outside a gap, the deletion of a stored record is stored too, or was compacted together with that record.
            let is_stored = |state: &State| matches!(state.origin, Origin::Record(number) if !records[number].may_be_compacted);
            if key.result.is_some_and(|result| exists(&result) && (is_in_gap || !is_stored(&result))) {
                key.result = deleted;
            }
        }
        Verdict { holds: has_deleted, is_guess: has_doubt && !has_surely_deleted }
    }
}
