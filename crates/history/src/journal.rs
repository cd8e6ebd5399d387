//! One history, joined from segments. It grows backwards, and the segment that came first decides a disagreement.

use std::collections::{BTreeMap, BTreeSet};

use backend::BucketId;
use backup::Moment;
use bytes::Bytes;
use prost::Message as _;
use proto::mvccpb::KeyValue;
use types::{LeaseId, RecordKey};

use crate::fingerprint::Fingerprint;
use crate::segment::{Edit, Entry, Reader, Segment, Source, State};
use crate::trust::{self, Agreement};
use crate::{Cause, Error, Revisions, Snapshot};

/// Revisions that the journal lacks: a gap, or those before its start.
#[derive(Clone)]
pub(crate) struct Unknown {
    pub revisions: Revisions,
    /// Their Raft entries are among [these](Revisions::at_wal_index).
    pub entries: Revisions,
}

#[derive(Default)]
pub struct Journal {
    pub(crate) start: State,
    pub(crate) end: State,
    /// In ascending order. Each gap has an entry, even if it has no edits.
    pub(crate) entries: Vec<Entry>,
    /// The newest first.
    gaps: Vec<Unknown>,
    /// The revisions that may be wrong, and why.
    pub(crate) doubts: Vec<(Revisions, String)>,
    /// Times at which these revisions were the current ones.
    pub(crate) times: BTreeMap<i64, Moment>,
    /// Where the journal would start without [optional](Snapshot::is_optional) snapshots.
    pub(crate) required_start: Option<i64>,
    /// The databases with the values of `start` and of `end`.
    oldest: Option<Snapshot>,
    newest: Option<Snapshot>,
    fingerprints: Vec<(Source, Fingerprint)>,
    members: BTreeSet<u64>,
    /// The record keys of the leases that exist at the end.
    leases: BTreeSet<Bytes>,
}

impl Journal {
    /// Returns a journal that has only these entries, and the leases of this one.
    pub(crate) fn with_entries(&self, entries: Vec<Entry>) -> Self {
        Self { entries, leases: self.leases.clone(), ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.oldest.is_none()
    }

    /// Adds what the segment has before the start of the journal. One of another history is only reported.
    pub(crate) fn join(&mut self, mut segment: Segment, reader: &mut Reader<'_>) -> Result<(), Error> {
        if self.is_empty() {
            self.leases.extend(
                segment.database.backend.view().scan(BucketId::Lease)?.into_iter().map(|(key, _)| key),
            );
            self.begin(&mut segment, reader);
        } else if !self.admit(&segment, &mut reader.problems) {
            return Ok(());
        }

        let first_known = self.start.revision + 1;
        self.doubt(segment.start.revision, segment.doubt.clone());
        let overlap = segment.entries.partition_point(|entry| entry.revisions.first < first_known);
        segment.entries.drain(overlap..).for_each(|entry| self.add_request(entry));
        if segment.end.revision < self.start.revision {
            let gap = self.bridge(&segment, reader)?;
            self.gaps.push(
                self.until_start(gap.revisions, segment.database.backend.consistent_position().index + 1),
            );
            segment.entries.push(gap);
        }
        self.entries.splice(..0, segment.entries);

        self.times.extend(
            [&segment.end, &segment.start].iter().filter_map(|state| Some((state.revision, state.time?))),
        );
        self.members.extend(&segment.database.members);
        self.require_from(&segment.database, segment.start.revision);
        // Later segments are older, so they overlap most with the oldest one of the archive.
        self.fingerprints.retain(|(source, _)| [*source, segment.source] != [Source::Archive; 2]);
        self.fingerprints.push((segment.source, segment.fingerprint));

        if segment.start.revision < first_known {
            self.start = segment.start;
            self.oldest = Some(segment.database);
        }
        Ok(())
    }

    pub(crate) fn require_from(&mut self, source: &Snapshot, start: i64) {
        if !source.is_optional {
            self.required_start = Some(self.required_start.map_or(start, |known| known.min(start)));
        }
    }

    fn begin(&mut self, segment: &mut Segment, reader: &mut Reader<'_>) {
        let revision = segment.end.revision;
        if segment.is_cut_short {
            reader
                .problems
                .push(format!("the changes after revision {revision} are missing from the archive"));
        }

        self.start.revision = revision;
        self.end = State { keys: std::mem::take(&mut segment.end.keys), ..segment.end };
        self.newest = (!reader.purpose.is_listing()).then(|| segment.database.clone());
    }

    /// Records how far the segment is trusted, and returns whether to use it.
    fn admit(&mut self, segment: &Segment, problems: &mut Vec<String>) -> bool {
        // A timeline is one history.
        let mut others =
            self.fingerprints.iter().filter(|(source, _)| [*source, segment.source] != [Source::Archive; 2]);
        let name = &segment.database.name;
        let last_shared = match others
            .try_fold(0, |last, (_, known)| Ok::<_, i64>(known.compare(&segment.fingerprint)?.max(last)))
        {
            Ok(revision) => revision,
            Err(revision) => {
                problems.push(format!(
                    "{name} is not used, because it has another history: revision {revision} differs"
                ));
                return false;
            }
        };

        let shares_member = segment.database.members.iter().any(|id| self.members.contains(id));
        let agreement = match last_shared {
            revision if revision >= segment.end.revision => Agreement::Confirmed,
            revision if revision > 0 || shares_member => Agreement::SameCluster,
            _ => Agreement::Unknown,
        };
        let precedes_gap = segment.end.revision < self.start.revision;
        if !trust::is_trusted(segment.source, agreement, precedes_gap) {
            let reason = format!("no newer source confirms what {name} has of them");
            self.doubt(last_shared.max(segment.start.revision), Some(reason));
        }
        true
    }

    /// Doubts what the next segment adds after `revision`. That includes a gap after it, whose old values it supplies.
    fn doubt(&mut self, revision: i64, reason: Option<String>) {
        let revisions = Revisions { first: revision + 1, last: self.start.revision };
        self.doubts
            .extend(reason.filter(|_| revisions.first <= revisions.last).map(|reason| (revisions, reason)));
    }

    /// Completes an entry from a database with the time, the user and the cause from a replay.
    fn add_request(&mut self, replayed: Entry) {
        let found =
            self.entries.binary_search_by_key(&replayed.revisions.first, |entry| entry.revisions.first);
        let Ok(entry) = found.map(|index| &mut self.entries[index]) else { return };
        if replayed.has_request && entry.cause != Cause::Gap && !entry.when.is_known() {
            *entry = Entry { edits: std::mem::take(&mut entry.edits), ..replayed };
        }
    }

    /// Compares the states on both sides of a gap.
    fn bridge(&self, older: &Segment, reader: &mut Reader<'_>) -> Result<Entry, Error> {
        let (old, new) = (&older.end.keys, &self.start.keys);
        let edits = BTreeSet::from_iter(old.keys().chain(new.keys()))
            .into_iter()
            .filter(|key| old.get(*key).map(|old| old.record) != new.get(*key).map(|new| new.record))
            .map(|key| Edit::new(key.clone(), old.get(key).cloned(), new.get(key).cloned()));

        let revisions = Revisions { first: older.end.revision + 1, last: self.start.revision };
        let mut gap = Entry::new(revisions, Cause::Gap, edits.collect());
        let newer = self.oldest.as_ref().expect("a gap has two sides");
        reader.keep_values(&mut gap, &older.database.backend.view(), &newer.backend.view())?;
        Ok(gap)
    }

    /// Gives the entries without a time the nearest known times as bounds.
    pub(crate) fn estimate_times(&mut self) {
        for entry in self.entries.iter_mut().filter(|entry| !entry.when.is_known()) {
            if let Some((_, &earliest)) = self.times.range(..entry.revisions.first).next_back() {
                entry.when.earliest = earliest;
            }
            if let Some((_, &latest)) = self.times.range(entry.revisions.last..).next() {
                entry.when.latest = latest;
            }
        }
    }

    pub(crate) fn is_lease_gone(&self, id: i64) -> bool {
        id != 0 && !self.leases.contains(&lease::record_key(LeaseId(id)))
    }

    /// Describes revisions that end with the journal's start.
    fn until_start(&self, revisions: Revisions, first_index: u64) -> Unknown {
        let last_index = self.oldest.as_ref().map_or(0, |oldest| oldest.backend.consistent_position().index);
        let [first, last] = [first_index, last_index].map(Revisions::at_wal_index);
        Unknown { revisions, entries: Revisions { first, last } }
    }

    /// Returns all that the journal lacks, the newest first.
    pub(crate) fn unknown(&self) -> Vec<Unknown> {
        let revisions = Revisions { first: 1, last: self.start.revision };
        let before_start = (revisions.last > 1).then(|| self.until_start(revisions, 0));
        self.gaps.iter().cloned().chain(before_start).collect()
    }

    /// Returns the gaps in ascending order.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = Revisions> {
        self.gaps.iter().rev().map(|gap| gap.revisions)
    }

    /// Returns the revision from which it has every change.
    pub fn exact_from(&self) -> i64 {
        self.gaps().last().map_or(self.start.revision, |gap| gap.last) + 1
    }

    pub fn has_gap_in(&self, revisions: Revisions) -> bool {
        self.gaps().any(|gap| gap.overlaps(revisions))
    }

    pub(crate) fn doubt_about(&self, revisions: Revisions) -> Option<&str> {
        self.doubts.iter().find(|(doubted, _)| doubted.overlaps(revisions)).map(|(_, reason)| &reason[..])
    }

    /// The revisions whose changes it has. `first` exceeds `last` if there are none.
    pub fn revisions(&self) -> Revisions {
        Revisions { first: self.start.revision + 1, last: self.end.revision }
    }

    /// Fails unless the values from these revisions may be written to a cluster.
    pub fn require_usable(&self, revisions: Revisions, allows_unverified: bool) -> Result<(), Error> {
        let is_cut = |gap: &Revisions| {
            gap.overlaps(revisions) && (gap.first < revisions.first || gap.last > revisions.last)
        };
        if let Some(gap) = self.gaps().find(is_cut) {
            return Err(Error::Refused(format!(
                "revisions {gap} are a gap, of which only the combined effect is known: select all of them or none"
            )));
        }

        self.require_verified(revisions, allows_unverified)
    }

    pub fn require_verified(&self, revisions: Revisions, allows_unverified: bool) -> Result<(), Error> {
        match self.doubt_about(revisions).filter(|_| !allows_unverified) {
            Some(reason) => Err(Error::Refused(format!(
                "revisions {revisions} may be wrong: {reason}. Use another source, or accept the risk with --allow-unverified"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the number of encrypted values at the last revision.
    pub fn count_encrypted(&self) -> usize {
        self.end
            .keys
            .values()
            .filter(|version| version.object.is_some_and(|object| object.is_encrypted))
            .count()
    }

    /// Returns the keys that exist at the last revision.
    pub fn last_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.end.keys.keys()
    }

    pub fn has_key(&self, key: &[u8]) -> bool {
        self.end.keys.contains_key(key)
    }

    /// Reads a key at the last revision.
    pub fn last_value(&self, key: &[u8]) -> Result<Option<KeyValue>, Error> {
        let Some(version) = self.end.keys.get(key) else { return Ok(None) };
        let view =
            self.newest.as_ref().expect("a search for an undo keeps its newest database").backend.view();
        let record = view.record(RecordKey::put(version.record))?;
        Ok(record.map(|record| KeyValue::decode(&*record)).transpose().map_err(std::io::Error::from)?)
    }
}
