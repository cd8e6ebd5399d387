//! The index entry of one key: its revisions, which tombstones divide into generations.
//!
//! A generation starts with the put that creates the key and ends with the tombstone that deletes it. etcd keeps a list
//! of generations, each with a create revision and a version count. Here, all revisions are in one flat list, from
//! which the rest can be derived: a generation ends after each tombstone, its create revision is that of its first
//! record, and its versions count from 1. The create revision and version are stored only for the first generation,
//! because a compaction may have removed its start.
//!
//! Invariants:
//! - Revisions are in ascending order, and a tombstone never follows another tombstone.
//! - The list starts with a tombstone only after a compaction at that revision, or a restore from such a store.
//! - An entry is never empty: a key without revisions is removed from the index.
//! - The common case, a single put, takes 24 bytes and no allocation.
//! - Each put stores the length of its record, so the size of a range response can be computed without reading the
//!   backend.
//!
//! **Source**: etcd `server/storage/mvcc/key_index.go`.

use std::num::NonZeroI64;

use types::Revision;

const TOMBSTONE: u32 = 1;
const LEASED: u32 = 2;
const FLAG_BITS: u32 = 2;
/// The largest sub-revision that the index can store.
pub const MAX_SUB: i64 = (u32::MAX >> FLAG_BITS) as i64;

/// The index's reference to one record: its revision, flags and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    main: i64,
    /// The sub-revision, shifted left by `FLAG_BITS`, and the flags.
    packed: u32,
    record_len: u32,
}

const _: () = assert!(size_of::<Stamp>() == 16);

impl Stamp {
    /// Creates the index reference for a put record. `leased` is whether the put has a lease.
    pub fn put(revision: Revision, leased: bool) -> Self {
        Self::new(revision, if leased { LEASED } else { 0 })
    }

    /// Creates the index reference for a tombstone record.
    pub fn tombstone(revision: Revision) -> Self {
        Self::new(revision, TOMBSTONE)
    }

    fn new(revision: Revision, flags: u32) -> Self {
        assert!((0..=MAX_SUB).contains(&revision.sub), "sub-revision {} out of range", revision.sub);
        assert!(revision.main > 0, "main revision {} out of range", revision.main);
        Self { main: revision.main, packed: (revision.sub as u32) << FLAG_BITS | flags, record_len: 0 }
    }

    /// Returns a copy with the record length set to `len`. The length always fits in 32 bits, because the backend
    /// stores no record above 2 GiB.
    pub(crate) fn with_record_len(self, len: usize) -> Self {
        Self { record_len: u32::try_from(len).unwrap_or(u32::MAX), ..self }
    }

    /// Returns the length of a put's record.
    pub fn record_len(self) -> usize {
        self.record_len as usize
    }

    pub fn revision(self) -> Revision {
        Revision::new(self.main, i64::from(self.packed >> FLAG_BITS))
    }

    pub(crate) fn is_tombstone(self) -> bool {
        self.packed & TOMBSTONE != 0
    }

    /// Returns whether the record has a lease.
    pub fn is_leased(self) -> bool {
        self.packed & LEASED != 0
    }
}

/// The state of a key at some revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// The revision of the record that holds the key's value.
    pub modified: Revision,
    /// The revision that created the key.
    pub created: i64,
    /// The number of puts since the key was created.
    pub version: i64,
    /// Whether the record has a lease.
    pub leased: bool,
    /// The length of the record in bytes.
    pub record_len: u32,
}

impl Found {
    /// Returns the index reference to the record that holds the key's value.
    pub fn stamp(&self) -> Stamp {
        Stamp { record_len: self.record_len, ..Stamp::put(self.modified, self.leased) }
    }
}

/// The result of compacting one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// Whether a record at or below the compaction revision remains, either a put or a tombstone.
    pub kept: bool,
    /// Whether no record remains, so that the key must be removed from the index.
    pub empty: bool,
}

/// The index entry of one key.
#[derive(Clone, Debug)]
pub enum Entry {
    /// The compact form for a key with a single put.
    One(Single),
    /// The general form.
    Many(Box<History>),
}

const _: () = assert!(size_of::<Entry>() == 24);

/// A key with only one put left in its history. Its version can be above 1 if earlier puts were compacted.
#[derive(Clone, Copy, Debug)]
pub struct Single {
    main: NonZeroI64,
    packed: u32,
    version: u32,
    /// The key's mod revision minus its create revision. Storing this difference instead of the create revision takes
    /// only 32 bits.
    age: u32,
    record_len: u32,
}

/// The index entry of a key that does not fit the compact form [`Single`], for example because it has several records.
#[derive(Clone, Debug)]
pub struct History {
    /// The create revision of the key at the time of its oldest remaining record, or 0 if that record is a tombstone.
    created: i64,
    /// The version of the key in its oldest remaining record.
    first_version: i64,
    stamps: Vec<Stamp>,
    /// A copy of the last element of `stamps`, which refers to the key's newest record. Most reads and all writes need
    /// only that element, and reading it from `stamps` would cost another cache miss.
    last: Stamp,
    /// The position in `stamps` at which the key was last created, which is just after the last tombstone. Caching it
    /// avoids a search for that tombstone, so a read costs the same however often the key was written.
    newest: usize,
}

impl Entry {
    /// Creates an entry from the first stored record of a key. `created` and `version` come from that record and are
    /// ignored for a tombstone.
    #[inline]
    pub fn restored(stamp: Stamp, created: i64, version: i64) -> Self {
        if let Some(single) = Single::new(stamp, created, version) {
            return Self::One(single);
        }
        let (created, version) = if stamp.is_tombstone() { (0, 1) } else { (created, version) };
        let newest = usize::from(stamp.is_tombstone());
        Self::Many(Box::new(History {
            created,
            first_version: version,
            stamps: vec![stamp],
            last: stamp,
            newest,
        }))
    }

    /// Creates the entry of a new key.
    pub fn created(stamp: Stamp) -> Self {
        Self::restored(stamp, stamp.main, 1)
    }

    fn from_history(history: History) -> Self {
        if let [stamp] = history.stamps[..]
            && let Some(single) = Single::new(stamp, history.created, history.first_version)
        {
            return Self::One(single);
        }
        Self::Many(Box::new(history))
    }

    /// Returns the index reference to the newest record.
    pub fn last(&self) -> Stamp {
        match self {
            Self::One(single) => single.stamp(),
            Self::Many(history) => history.last,
        }
    }

    /// Visits the index references to all records, oldest first.
    pub fn for_each_stamp(&self, mut visit: impl FnMut(Stamp)) {
        match self {
            Self::One(single) => visit(single.stamp()),
            Self::Many(history) => history.stamps.iter().copied().for_each(visit),
        }
    }

    /// Prefetches the heap-allocated history, if there is one, into the CPU cache.
    pub fn prefetch(&self) {
        if let Self::Many(history) = self {
            env::cpu_cache::prefetch::<History>(history);
        }
    }

    /// Prefetches the end of the key's list of revisions, where the next put is appended. Call [`Entry::prefetch`] some
    /// time earlier, because this method must read the address of the list.
    pub fn prefetch_end(&self) {
        if let Self::Many(history) = self {
            history.stamps.last().into_iter().for_each(env::cpu_cache::prefetch);
        }
    }

    /// Returns whether the key currently exists, meaning that its newest record is not a tombstone.
    pub fn is_live(&self) -> bool {
        !self.last().is_tombstone()
    }

    /// Returns the state of the key at main revision `at`, or `None` if it did not exist then.
    pub fn at(&self, at: i64) -> Option<Found> {
        match self {
            Self::One(single) => (single.main.get() <= at).then(|| Found {
                modified: single.stamp().revision(),
                created: single.created(),
                version: i64::from(single.version),
                leased: single.stamp().is_leased(),
                record_len: single.record_len,
            }),
            Self::Many(history) => history.at(at),
        }
    }

    /// Adds a put, and returns the create revision and version of the new record.
    pub fn put(&mut self, stamp: Stamp) -> (i64, i64) {
        self.push(stamp);
        let found = self.at(i64::MAX).expect("the last record is a put");
        (found.created, found.version)
    }

    /// Sets the length of the key's newest record. This is a separate step because the record contains the create
    /// revision and version, which are only known after [`Entry::put`] has returned.
    pub fn set_last_record_len(&mut self, record_len: usize) {
        let stamp = self.last().with_record_len(record_len);
        match self {
            Self::One(single) => single.record_len = stamp.record_len,
            Self::Many(history) => {
                history.last = stamp;
                history.stamps.pop();
                history.stamps.push(stamp);
            }
        }
    }

    /// Adds a tombstone. Returns `false` and changes nothing if the key is already deleted.
    pub fn tombstone(&mut self, stamp: Stamp) -> bool {
        let live = self.is_live();
        if live {
            self.push(stamp);
        }
        live
    }

    /// Adds the records of `newer`, an entry that was restored from later records of the same key.
    pub fn append(&mut self, newer: &Entry) {
        let stamps = match newer {
            Self::One(single) => &[single.stamp()][..],
            Self::Many(history) => &history.stamps,
        };
        for stamp in stamps {
            if !stamp.is_tombstone() || self.is_live() {
                self.push(*stamp);
            }
        }
    }

    fn push(&mut self, stamp: Stamp) {
        let last = self.last();
        assert!(
            last.revision() < stamp.revision(),
            "revision {} is not greater than the key's last revision {}",
            stamp.revision(),
            last.revision()
        );
        match self {
            Self::Many(history) => {
                history.stamps.push(stamp);
                history.last = stamp;
                if stamp.is_tombstone() {
                    history.newest = history.stamps.len();
                }
            }
            Self::One(single) => {
                let (created, first_version) = (single.created(), i64::from(single.version));
                let mut stamps = Vec::with_capacity(2);
                stamps.extend([last, stamp]);
                let newest = if stamp.is_tombstone() { 2 } else { 0 };
                *self = Self::Many(Box::new(History { created, first_version, stamps, last: stamp, newest }));
            }
        }
    }

    /// Removes the key's newest record, which must be at `revision`, and returns `false`. If that is the key's only
    /// record, changes nothing and returns `true` instead. The caller must then remove the whole entry.
    pub fn undo(&mut self, revision: Revision) -> bool {
        assert_eq!(self.last().revision(), revision, "only the newest record can be undone");
        match self {
            Self::One(_) => true,
            Self::Many(history) => {
                let [.., before, _] = history.stamps[..] else { return true };
                history.stamps.pop();
                let undone = std::mem::replace(&mut history.last, before);
                if undone.is_tombstone() {
                    history.newest = history.generation_of(history.stamps.len());
                }
                false
            }
        }
    }

    /// Returns whether the key has a record at exactly this revision.
    pub fn contains(&self, revision: Revision) -> bool {
        match self {
            Self::One(single) => single.stamp().revision() == revision,
            Self::Many(history) => {
                history.stamps.binary_search_by_key(&revision, |stamp| stamp.revision()).is_ok()
            }
        }
    }

    /// A compaction at `at` deletes the key's superseded records. Returns the oldest record at or below `at` that would
    /// remain, if there is one. It may be a tombstone.
    pub fn kept_by_compaction(&self, at: i64) -> Option<Stamp> {
        match self {
            Self::One(single) => (single.main.get() <= at).then(|| single.stamp()),
            Self::Many(history) => {
                let (first, kept) = history.keep(at);
                kept.then(|| history.stamps[first])
            }
        }
    }

    /// Like [`Entry::kept_by_compaction`], but ignores tombstones, as HashKV does.
    pub fn kept_for_hash(&self, at: i64) -> Option<Revision> {
        self.kept_by_compaction(at).filter(|stamp| !stamp.is_tombstone()).map(Stamp::revision)
    }

    /// Removes the records that a compaction at `at` discards.
    pub fn compact(&mut self, at: i64) -> Compacted {
        let Self::Many(history) = self else {
            return Compacted { kept: self.last().main <= at, empty: false };
        };
        let (first, kept) = history.keep(at);
        let compacted = Compacted { kept, empty: first == history.stamps.len() };
        if compacted.empty || first == 0 {
            return compacted;
        }
        (history.created, history.first_version) = history.origin(first);
        history.stamps.drain(..first);
        // `newest` is the position in `stamps` at which the key was last created. Shift it by the number of removed
        // records. It becomes 0 if the put that created the key was removed too.
        history.newest = history.newest.saturating_sub(first);
        history.stamps.shrink_to(history.stamps.len() * 2);
        if history.stamps.len() == 1 {
            let many = std::mem::replace(self, Self::One(Single::PLACEHOLDER));
            if let Self::Many(history) = many {
                *self = Self::from_history(*history);
            }
        }
        compacted
    }
}

impl Single {
    const PLACEHOLDER: Self = Self { main: NonZeroI64::MAX, packed: 0, version: 0, age: 0, record_len: 0 };

    /// Returns `None` if the record does not fit the compact form.
    #[inline]
    fn new(stamp: Stamp, created: i64, version: i64) -> Option<Self> {
        let Stamp { main, packed, record_len } = stamp;
        let age = u32::try_from(main.checked_sub(created)?).ok()?;
        let (main, version) = (NonZeroI64::new(main)?, u32::try_from(version).ok()?);
        (!stamp.is_tombstone()).then_some(Self { main, packed, version, age, record_len })
    }

    fn stamp(&self) -> Stamp {
        Stamp { main: self.main.get(), packed: self.packed, record_len: self.record_len }
    }

    fn created(&self) -> i64 {
        self.main.get() - i64::from(self.age)
    }
}

impl History {
    fn at(&self, at: i64) -> Option<Found> {
        // Check the newest record first, because most reads are at the current revision.
        let (position, stamp) = if self.last.main <= at {
            (self.stamps.len() - 1, self.last)
        } else {
            let position = self.stamps.partition_point(|stamp| stamp.main <= at).checked_sub(1)?;
            (position, self.stamps[position])
        };
        if stamp.is_tombstone() {
            return None;
        }
        let (created, version) = self.origin(position);
        let (modified, leased) = (stamp.revision(), stamp.is_leased());
        Some(Found { modified, created, version, leased, record_len: stamp.record_len })
    }

    /// Returns the create revision and version of the record at `position`.
    fn origin(&self, position: usize) -> (i64, i64) {
        let start = if position >= self.newest { self.newest } else { self.generation_of(position) };
        match start {
            0 => (self.created, self.first_version + position as i64),
            start => (self.stamps[start].main, (position - start + 1) as i64),
        }
    }

    /// Returns the position at which the generation that contains `position` starts. A generation is one lifetime of
    /// the key, so it starts just after the preceding tombstone, or at 0 if there is none.
    fn generation_of(&self, position: usize) -> usize {
        self.stamps[..position].iter().rposition(|stamp| stamp.is_tombstone()).map_or(0, |end| end + 1)
    }

    /// Returns the position of the first record that survives a compaction at `at`, and whether that record is at or
    /// below `at`.
    ///
    /// If the key was deleted exactly at revision `at`, the first tombstone of that revision is kept. Otherwise the
    /// newest record at or below `at` is kept if it is a put. All records above `at` are kept.
    ///
    /// This uses binary search, because a compaction calls it once for each record of the key.
    fn keep(&self, at: i64) -> (usize, bool) {
        let after = self.stamps.partition_point(|stamp| stamp.main <= at);
        let exactly = self.stamps[..after].partition_point(|stamp| stamp.main < at);
        let ends = self.stamps[exactly..after].iter().position(|stamp| stamp.is_tombstone());
        let newest = after.checked_sub(1).filter(|&newest| !self.stamps[newest].is_tombstone());
        match ends.map(|end| exactly + end).or(newest) {
            Some(kept) => (kept, true),
            None => (after, false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(revisions: &[(i64, bool)]) -> Entry {
        let mut entry = None;
        for &(main, tombstone) in revisions {
            let revision = Revision::new(main, 0);
            match (&mut entry, tombstone) {
                (None, false) => entry = Some(Entry::created(Stamp::put(revision, false))),
                (None, true) => entry = Some(Entry::restored(Stamp::tombstone(revision), 0, 0)),
                (Some(entry), false) => drop(entry.put(Stamp::put(revision, false))),
                (Some(entry), true) => assert!(entry.tombstone(Stamp::tombstone(revision))),
            }
        }
        entry.unwrap()
    }

    fn seen(entry: &Entry, at: i64) -> Option<(i64, i64, i64)> {
        entry.at(at).map(|found| (found.modified.main, found.created, found.version))
    }

    /// The example from the comment on etcd's `keyIndex`: puts at 1 and 2, a tombstone at 3, a put at 4, a tombstone at
    /// 5 and a put at 6.
    fn three_generations() -> Entry {
        entry(&[(1, false), (2, false), (3, true), (4, false), (5, true), (6, false)])
    }

    #[test]
    fn reads_find_the_generation() {
        let entry = three_generations();
        let expected = [None, Some((1, 1, 1)), Some((2, 1, 2)), None, Some((4, 4, 1)), None, Some((6, 6, 1))];
        for (at, expected) in expected.into_iter().enumerate() {
            assert_eq!(seen(&entry, at as i64), expected, "at {at}");
        }
    }

    #[test]
    fn compaction_keeps_the_newest_below_and_a_tombstone_exactly_there() {
        let compacted = |at| {
            let mut entry = three_generations();
            let result = entry.compact(at);
            let mains: Vec<i64> = (0..10).filter(|main| entry.contains(Revision::new(*main, 0))).collect();
            (result.kept, mains)
        };
        assert_eq!(compacted(1), (true, vec![1, 2, 3, 4, 5, 6]));
        assert_eq!(compacted(2), (true, vec![2, 3, 4, 5, 6]));
        assert_eq!(compacted(3), (true, vec![3, 4, 5, 6]));
        assert_eq!(compacted(4), (true, vec![4, 5, 6]));
        assert_eq!(compacted(5), (true, vec![5, 6]));
        assert_eq!(compacted(6), (true, vec![6]));
        assert_eq!(compacted(9), (true, vec![6]));
        assert_eq!(three_generations().kept_for_hash(3), None);
        assert_eq!(three_generations().kept_for_hash(4), Some(Revision::new(4, 0)));
    }

    #[test]
    fn compaction_keeps_the_first_tombstone_of_its_revision() {
        let mut entry = entry(&[(1, false), (2, false)]);
        let change = |sub| Revision::new(3, sub);
        assert!(entry.tombstone(Stamp::tombstone(change(0))));
        entry.put(Stamp::put(change(1), false));
        assert!(entry.tombstone(Stamp::tombstone(change(2))));
        entry.put(Stamp::put(change(3), false));
        assert_eq!(entry.kept_by_compaction(3).map(Stamp::revision), Some(change(0)));
        assert_eq!(entry.kept_by_compaction(4).map(Stamp::revision), Some(change(3)));
        assert_eq!(entry.compact(3), Compacted { kept: true, empty: false });
        assert!((0..4).all(|sub| entry.contains(change(sub))) && !entry.contains(Revision::new(2, 0)));
    }

    #[test]
    fn a_deleted_key_is_removed_with_its_tombstone() {
        let mut dead = entry(&[(1, false), (2, true)]);
        assert_eq!(dead.compact(2), Compacted { kept: true, empty: false });
        assert_eq!(dead.compact(3), Compacted { kept: false, empty: true });
    }

    #[test]
    fn versions_continue_after_compaction_and_restore() {
        let mut entry = entry(&[(2, false), (3, false), (4, false), (5, false)]);
        entry.compact(4);
        assert_eq!(seen(&entry, 4), Some((4, 2, 3)));
        assert_eq!(seen(&entry, 5), Some((5, 2, 4)));
        entry.compact(5);
        assert!(matches!(entry, Entry::One(_)));
        assert_eq!(entry.put(Stamp::put(Revision::new(6, 0), false)), (2, 5));

        let restored = Entry::restored(Stamp::put(Revision::new(9, 1), true), 3, 1 << 40);
        assert!(restored.at(9).unwrap().leased);
        assert_eq!(seen(&restored, 9), Some((9, 3, 1 << 40)));
    }

    #[test]
    fn two_changes_in_one_revision() {
        let mut entry = entry(&[(2, false)]);
        assert!(entry.tombstone(Stamp::tombstone(Revision::new(3, 0))));
        assert!(!entry.tombstone(Stamp::tombstone(Revision::new(3, 1))));
        assert_eq!(entry.put(Stamp::put(Revision::new(3, 1), false)), (3, 1));
        assert_eq!(seen(&entry, 2), Some((2, 2, 1)));
        assert_eq!(entry.at(3).unwrap().modified, Revision::new(3, 1));
        assert!(!entry.undo(Revision::new(3, 1)));
        assert_eq!(seen(&entry, 3), None);
    }
}
