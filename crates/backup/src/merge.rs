//! Merges small log objects, so that restoring a day reads a few dozen objects instead of a hundred thousand.
//!
//! | level | one object covers |
//! |---|---|
//! | 0 | one upload, about a second |
//! | 1 | a minute |
//! | 2 | an hour |
//! | 3 | a day |
//!
//! If lifecycle rules delete objects by age, every hour gets a level-2 object, even if it has only one part. The rules
//! can then delete the lower levels earlier.
//!
//! Merging concatenates chunks unchanged, so it needs no decryption key. The parts are kept for a while, because a
//! running restore may have listed them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use bytes::Bytes;

use crate::catalog::{Stored, chain};
use crate::chunk::Chunks;
use crate::layout::{LogName, Name};
use crate::store::{Store, StoreError};
use crate::{Catalog, Moment};

/// The time span that one merged object covers on levels 1, 2 and 3.
const SPANS: [Duration; 3] =
    [Duration::from_secs(60), Duration::from_secs(3600), Duration::from_secs(24 * 3600)];
/// The lowest merge level whose objects a bucket's lifecycle rules are expected to keep for the whole retention period.
/// Level 2 has one object per hour.
const RETAINED_LEVEL: u8 = 2;
/// The maximum size of a merged object. A restore holds each object in memory.
pub(crate) const MAX_MERGED_BYTES: u64 = 16 << 20;
/// Larger objects stay on their own. Merging them saves few requests, and takes the uploader longer than their upload.
const MAX_PART_BYTES: u64 = MAX_MERGED_BYTES / 4;
/// How long an upload may still be in flight after its time span has ended, in milliseconds.
const UPLOAD_GRACE_MS: u64 = 10_000;
/// How long log objects are kept although they have been merged into a larger object. The period starts at the end of
/// the minute, hour or day that the larger object covers.
const PART_GRACE_PERIOD: Duration = Duration::from_secs(600);

/// A planned merge of consecutive log objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Merge {
    /// The objects to merge, in order.
    pub parts: Vec<LogName>,
    /// The name of the merged object.
    pub whole: LogName,
}

impl Catalog {
    /// Returns the merges that are due, lowest level first.
    pub fn merges(&self, now: Moment) -> Vec<Merge> {
        self.merges_for(now, false)
    }

    /// Like [`merges`](Self::merges). Set `by_age` if lifecycle rules delete old objects.
    pub(crate) fn merges_for(&self, now: Moment, by_age: bool) -> Vec<Merge> {
        let mut merges = Vec::new();
        for (level, span) in (1..).zip(SPANS) {
            for line in self.logged_lines() {
                let done = MergedRanges::new(self.logs(line), level, by_age);
                self.merges_of(line, &done, span.as_millis() as u64, now, &mut merges);
            }
        }
        merges
    }

    fn merges_of(&self, line: u64, done: &MergedRanges, span: u64, now: Moment, merges: &mut Vec<Merge>) {
        // Merge a time span only after it has ended and its last upload has had time to arrive.
        let has_span_ended = |log: &LogName| (log.time.0 / span + 1) * span + UPLOAD_GRACE_MS <= now.0;
        let logs =
            self.logs(line).iter().filter(|log| log.name.level < done.level && has_span_ended(&log.name));
        let logs: Vec<_> = logs.copied().collect();
        let (mut group, mut reached): (Vec<Stored<LogName>>, u64) = (Vec::new(), 0);
        let mut rest = &logs[..];
        while let Some(position) = rest.iter().position(|log| log.name.last > reached) {
            rest = &rest[position..];
            for log in chain(rest, rest[0].name.first - 1) {
                let bytes = group.iter().map(|part| part.bytes).sum::<u64>() + log.bytes;
                let is_of_span = |part: &Stored<LogName>| part.name.time.0 / span == log.name.time.0 / span;
                let fits = |last: &Stored<LogName>| {
                    bytes <= MAX_MERGED_BYTES && last.bytes.max(log.bytes) <= MAX_PART_BYTES
                };
                if !group.last().is_some_and(|last| is_of_span(last) && fits(last)) {
                    merges.extend(done.merge(&std::mem::take(&mut group)));
                }
                group.push(*log);
                reached = log.name.last;
            }
            merges.extend(done.merge(&std::mem::take(&mut group)));
        }
    }

    /// Returns the objects whose entries a merged object holds, according to its name.
    pub fn merged(&self, now: Moment) -> Vec<Name> {
        let is_old = |log: &LogName, larger: u8| {
            let span = SPANS[usize::from(larger).clamp(1, SPANS.len()) - 1].as_millis() as u64;
            (log.time.0 / span + 1) * span + PART_GRACE_PERIOD.as_millis() as u64 <= now.0
        };
        let mut gone = Vec::new();
        for line in self.logged_lines() {
            let mut logs: Vec<_> = self.logs(line).iter().map(|log| log.name).collect();
            logs.sort_by_key(|log| (log.first, Reverse(log.level)));
            // For each level, the highest index covered by the objects visited so far.
            let mut reached = BTreeMap::new();
            for log in logs {
                let mut larger = reached.range((Excluded(log.level), Unbounded));
                if larger.any(|(level, last)| *last >= log.last && is_old(&log, *level)) {
                    gone.push(Name::Log(log));
                }
                let last = reached.entry(log.level).or_insert(log.last);
                *last = log.last.max(*last);
            }
        }
        gone
    }
}

/// The entries that are already merged to a given level or a higher one.
struct MergedRanges {
    level: u8,
    /// Whether a minute, hour or day that has only one log object still gets an object on this merge level. That object
    /// is then a plain copy.
    copies_single: bool,
    /// For each merged object: its first index, and the highest index covered by it or an earlier object.
    reached: Vec<(u64, u64)>,
}

impl MergedRanges {
    /// `logs` must belong to one timeline and be sorted by first index.
    fn new(logs: &[Stored<LogName>], level: u8, by_age: bool) -> Self {
        let mut farthest = 0;
        let larger = logs.iter().filter(|log| log.name.level >= level);
        let reached = larger.map(|log| {
            farthest = log.name.last.max(farthest);
            (log.name.first, farthest)
        });
        Self { level, copies_single: by_age && level == RETAINED_LEVEL, reached: reached.collect() }
    }

    /// Plans the merge of `group`. Returns `None` if it is already merged, or is a single object that need not be
    /// copied.
    fn merge(&self, group: &[Stored<LogName>]) -> Option<Merge> {
        let (first, last) = (group.first()?, group.last()?);
        if group.len() == 1 && !self.copies_single {
            return None;
        }
        let whole = LogName { level: self.level, first: first.name.first, ..last.name };
        let before = self.reached.partition_point(|(first, _)| *first <= whole.first);
        let is_done = self.reached[..before].last().is_some_and(|(_, farthest)| *farthest >= whole.last);
        (!is_done).then(|| Merge { parts: group.iter().map(|part| part.name).collect(), whole })
    }
}

/// The result of a [`Merge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merged {
    /// The merged object was stored with this length.
    Stored(u64),
    /// Nothing was stored, because this part does not exist.
    Missing(LogName),
    /// Nothing was stored, because this part is damaged or truncated.
    Damaged(LogName),
}

impl Merge {
    /// Like [`attempt`](Self::attempt), but discards the outcome.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn run(&self, store: &Store) -> Result<(), StoreError> {
        self.attempt(store).await.map(drop)
    }

    /// Stores the merged object if every part is intact. The parts are verified first, because they are deleted later
    /// and the merged object is then the only copy.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn attempt(&self, store: &Store) -> Result<Merged, StoreError> {
        let mut whole = Vec::new();
        for part in &self.parts {
            match store.find_object(&Name::Log(*part)).await? {
                Some(object) if is_intact(part, object.clone()) => whole.extend_from_slice(&object),
                Some(_) => return Ok(Merged::Damaged(*part)),
                None => return Ok(Merged::Missing(*part)),
            }
        }
        let bytes = whole.len() as u64;
        store.put_log(self.whole, whole.into()).await?;
        Ok(Merged::Stored(bytes))
    }
}

/// Checks merged objects before their parts are deleted. Each merged object is read at most once.
pub(crate) struct MergedObjects {
    /// Highest level first, because those objects are kept longest.
    names: Vec<LogName>,
    is_intact: HashMap<LogName, bool>,
}

impl MergedObjects {
    pub fn new(catalog: &Catalog) -> Self {
        let mut names: Vec<_> =
            catalog.all_logs().iter().map(|log| log.name).filter(|log| log.level > 0).collect();
        names.sort_by_key(|log| Reverse(log.level));
        Self { names, is_intact: HashMap::new() }
    }

    /// Returns whether an intact object on a higher level holds all entries of `part`.
    pub async fn hold(&mut self, store: &Store, part: &LogName) -> Result<bool, StoreError> {
        for whole in self.names.iter().take_while(|whole| whole.level > part.level) {
            if whole.line != part.line || whole.first > part.first || whole.last < part.last {
                continue;
            }
            if !self.is_intact.contains_key(whole) {
                let object = store.find_object(&Name::Log(*whole)).await?;
                self.is_intact.insert(*whole, object.is_some_and(|object| is_intact(whole, object)));
            }
            if self.is_intact[whole] {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl Store {
    /// Stores a log object. If the storage refuses to overwrite an existing object, the call still succeeds as long as
    /// that object is intact. Such an object comes from another member, or from an earlier attempt whose response was
    /// lost.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn put_log(&self, name: LogName, content: Bytes) -> Result<(), StoreError> {
        match self.put(&Name::Log(name), content).await {
            Err(error) if error.is_refusal() => match self.get(&Name::Log(name)).await {
                Ok(object) if is_intact(&name, object.clone()) => Ok(()),
                _ => Err(error),
            },
            stored => stored,
        }
    }
}

/// Returns whether all checksums of a log object are valid, and its chunks hold every entry in the range that its name
/// states. This needs no decryption key.
pub(crate) fn is_intact(name: &LogName, object: Bytes) -> bool {
    let mut reached = name.first - 1;
    for chunk in Chunks::new(object) {
        match chunk {
            Ok(chunk) if chunk.header.before.index <= reached => {
                reached = reached.max(chunk.header.last.index)
            }
            _ => return false,
        }
    }
    reached >= name.last
}

#[cfg(test)]
pub(crate) mod tests {
    use types::{ClusterId, CompatVersion, Entry, LogPosition, MemberId};

    use super::*;
    use crate::chunk::{Builder, Rules};

    /// A chunk with these entries of timeline 1.
    pub(crate) fn chunk(first: u64, last: u64) -> Bytes {
        let rules = Rules { compat: CompatVersion::V3_7, persist_checkpoints: false, minimum_ttl_seconds: 2 };
        let mut chunk =
            Builder::new(rules, ClusterId(7), MemberId(1), 1, LogPosition { index: first - 1, term: 2 });
        for index in first..=last {
            chunk.push(Moment(index), &Entry { index, term: 2, data: "x".into(), ..Entry::default() });
        }
        chunk.finish(None, &[]).unwrap().1
    }

    /// Builds timeline 1 from log objects of 1 MiB each.
    fn archive(logs: &[(u8, u64, u64, u64)]) -> Catalog {
        let names = logs.iter().map(|(level, first, last, second)| {
            let (revision, time) = (None, Moment(second * 1000));
            Name::Log(LogName { level: *level, line: 1, first: *first, last: *last, revision, time })
        });
        Catalog::new(names.map(|name| (name.to_string(), 1 << 20)))
    }

    fn check(logs: &[(u8, u64, u64, u64)], now: u64) -> Vec<(u8, usize, u64, u64)> {
        let merges = archive(logs).merges(Moment(now * 1000));
        merges
            .iter()
            .map(|merge| (merge.whole.level, merge.parts.len(), merge.whole.first, merge.whole.last))
            .collect()
    }

    #[test]
    fn each_span_is_merged_after_it_ends() {
        let small = [(0, 1, 2, 3), (0, 3, 5, 30), (0, 6, 6, 59), (0, 7, 9, 61), (0, 10, 10, 70)];
        assert_eq!(check(&small, 60), [], "an upload may still be in flight");
        assert_eq!(check(&small, 75), [(1, 3, 1, 6)]);
        assert_eq!(check(&small, 200), [(1, 3, 1, 6), (1, 2, 7, 10)]);
        let merged = [&small[..], &[(1, 1, 6, 59), (1, 7, 10, 70)]].concat();
        assert_eq!(check(&merged, 200), []);
        assert_eq!(check(&merged, 3611), [(2, 2, 1, 10)], "merged from level 1");
        let hour = [&small[..], &[(2, 1, 10, 70)]].concat();
        assert_eq!(check(&hour, 3611), [], "an hour holds its minutes");
    }

    #[test]
    fn gaps_and_the_size_limit_split_merges() {
        assert_eq!(check(&[(0, 1, 2, 3), (0, 4, 5, 4), (0, 6, 7, 5)], 75), [(1, 2, 4, 7)]);
        let many: Vec<_> = (0..20).map(|number| (0, number + 1, number + 1, 5)).collect();
        assert_eq!(check(&many, 75), [(1, 16, 1, 16), (1, 4, 17, 20)]);
    }

    /// Lifecycle rules delete the low levels after two days. An hour must reach level 2 even if it has only one object,
    /// or if its objects are too large to merge.
    #[test]
    fn every_hour_reaches_level_2_with_lifecycle_rules() {
        let large = |number: u64| {
            let name = LogName {
                level: 1,
                line: 1,
                first: number,
                last: number,
                revision: None,
                time: Moment(number),
            };
            (Name::Log(name).to_string(), 10 << 20)
        };
        let mut logs = vec![large(1), large(2)];
        let whole = |logs: &[(String, u64)]| -> Vec<_> {
            let merges = Catalog::new(logs.iter().cloned()).merges_for(Moment(90_000_000), true);
            merges.iter().map(|merge| (merge.whole.level, merge.whole.first, merge.whole.last)).collect()
        };
        assert_eq!(whole(&logs), [(2, 1, 1), (2, 2, 2)]);
        logs.extend([1, 2].map(|number| {
            let (name, bytes) = large(number);
            (name.replace("log/1", "log/2"), bytes)
        }));
        assert_eq!(whole(&logs), []);
    }

    #[test]
    fn merged_parts_are_deleted_after_a_grace_period() {
        let catalog = archive(&[(0, 1, 2, 3), (0, 3, 5, 30), (1, 1, 5, 30), (0, 6, 6, 61)]);
        assert_eq!(catalog.merged(Moment(659_000)).len(), 0);
        assert_eq!(catalog.merged(Moment(660_000)).len(), 2);
        let gone = catalog.merged(Moment(9_000_000));
        assert!(matches!(
            gone[..],
            [Name::Log(LogName { last: 2, .. }), Name::Log(LogName { last: 5, level: 0, .. })]
        ));
        // The grace period starts at the end of the merged hour, not at the time of each part. The parts are already
        // old when they are merged.
        let hour = archive(&[(1, 1, 5, 30), (1, 6, 9, 90), (2, 1, 9, 90)]);
        assert_eq!([3670, 4200].map(|second| hour.merged(Moment(second * 1000)).len()), [0, 2]);
    }

    #[tokio::test]
    async fn the_larger_object_has_the_bytes_of_all() {
        let store = Store::in_memory();
        let name =
            |level, first, last| LogName { level, line: 1, first, last, revision: None, time: Moment(last) };
        for (first, last) in [(1, 2), (3, 4)] {
            store.put(&Name::Log(name(0, first, last)), chunk(first, last)).await.unwrap();
        }
        let merges = store.catalog().await.unwrap().merges(Moment(75_000));
        assert_eq!(merges, [Merge { parts: vec![name(0, 1, 2), name(0, 3, 4)], whole: name(1, 1, 4) }]);
        merges[0].run(&store).await.unwrap();
        assert_eq!(store.get(&Name::Log(name(1, 1, 4))).await.unwrap(), [chunk(1, 2), chunk(3, 4)].concat());
    }

    #[tokio::test]
    async fn a_damaged_part_is_not_merged() {
        let name =
            |level, first, last| LogName { level, line: 1, first, last, revision: None, time: Moment(last) };
        let merge = Merge { parts: vec![name(0, 1, 2), name(0, 3, 4)], whole: name(1, 1, 4) };
        let mut flipped = chunk(3, 4).to_vec();
        *flipped.last_mut().unwrap() ^= 1;
        for content in [Bytes::new(), chunk(3, 4).slice(..170), chunk(3, 3), chunk(4, 4), flipped.into()] {
            let store = Store::in_memory();
            store.put(&Name::Log(merge.parts[0]), chunk(1, 2)).await.unwrap();
            store.put(&Name::Log(merge.parts[1]), content).await.unwrap();
            assert_eq!(merge.attempt(&store).await.unwrap(), Merged::Damaged(merge.parts[1]));
            assert_eq!(store.catalog().await.unwrap().all_logs().len(), 2);
        }
    }

    #[test]
    fn large_objects_are_not_merged() {
        let merged_parts = |mebibytes: &[u64]| -> usize {
            let objects = (1..).zip(mebibytes).map(|(index, size)| {
                let name = LogName {
                    level: 0,
                    line: 1,
                    first: index,
                    last: index,
                    revision: None,
                    time: Moment(index),
                };
                (Name::Log(name).to_string(), size << 20)
            });
            Catalog::new(objects).merges(Moment(100_000)).iter().map(|merge| merge.parts.len()).sum()
        };

        assert_eq!(merged_parts(&[8, 8, 2, 8, 2]), 0);
        assert_eq!(merged_parts(&[8, 4, 1, 1, 5]), 3);
    }
}
