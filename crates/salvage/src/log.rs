//! The Raft log, as far as it can be put together from the segments of a damaged WAL.
//!
//! Only the positions of the entries are kept in memory. As in an ordinary replay, an entry replaces all earlier entries
//! with the same or a higher index.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use types::{ConfState, Entry, LogPosition};
use wal::{SegmentName, WalSnapshot};

use crate::Error;
use crate::frames::{self, Found};
use crate::reader::Reader;
use crate::report::{Code, Finding, Report};

/// The most that is read of one segment. Segments are cut at 64 MB.
const MAX_SEGMENT_BYTES: u64 = 1 << 30;
/// Greater indexes are damage.
const MAX_INDEX: u64 = 1 << 56;

enum Stored {
    /// `crc` is the checksum of these bytes alone, which shows if a second read differs from the first.
    InSegment {
        segment: usize,
        offset: u64,
        len: u64,
        crc: u32,
    },
    Corrected(Box<Entry>),
}

/// The readable entries, and what the other records say about them.
#[derive(Default)]
pub struct Log {
    segments: Vec<Reader>,
    /// The term and the place of each entry.
    entries: BTreeMap<u64, (u64, Stored)>,
    /// The highest index that is known to be committed.
    pub commit: u64,
    /// The configuration in the newest snapshot record.
    pub conf_state: Option<ConfState>,
    /// Why entries after the last readable one may have existed.
    pub doubtful_end: Option<String>,
    /// Uncommitted entries before a damaged region, which a new leader may have replaced in that region.
    pub maybe_replaced: Vec<RangeInclusive<u64>>,
    /// Whether the member may have started from a restored database instead of an empty one.
    may_be_restored: bool,
    /// Whether a region was skipped since the last entry.
    is_after_damage: bool,
}

impl Log {
    /// Reads the segments, which must be in ascending order.
    pub fn read(segments: Vec<(SegmentName, Reader)>, report: &mut Report) -> Self {
        let mut log = Self::default();
        let (mut previous, mut is_preallocated) = (None::<SegmentName>, true);
        let (mut damage, mut corrected) = (Vec::new(), Vec::new());
        for (name, reader) in segments {
            let file = name.file_name();
            if previous.is_some_and(|previous| previous.sequence.wrapping_add(1) != name.sequence) {
                damage.push(format!("the segment before {file} is missing"));
                log.skip_damage();
            }
            let mut bytes = reader.read(0, MAX_SEGMENT_BYTES);
            let end = frames::scan(&mut bytes, |found| match found {
                Found::Entry { entry, .. } if !(1..MAX_INDEX).contains(&entry.index) => log.skip_damage(),
                Found::Entry { entry, is_corrected: true, .. } => {
                    log.add(position(&entry), Stored::Corrected(Box::new(entry)));
                }
                Found::Entry { entry, data, crc, .. } => {
                    let (segment, offset, len) = (log.segments.len(), data.start as u64, data.len() as u64);
                    log.add(position(&entry), Stored::InSegment { segment, offset, len, crc });
                }
                Found::State(state) => log.commit = log.commit.max(state.commit.min(MAX_INDEX)),
                Found::Snapshot(snapshot) => log.add_snapshot(snapshot),
                Found::Corrected(offset) => corrected.push(format!("{file} at byte {offset}")),
                Found::Damage(bytes) => {
                    damage.push(format!("{file} is unreadable from byte {} to {}", bytes.start, bytes.end));
                    log.skip_damage();
                }
            });
            if end == 0 || reader.len > MAX_SEGMENT_BYTES {
                damage.push(format!("{file} is {}", if end == 0 { "empty" } else { "too long to be read" }));
                log.skip_damage();
            }
            (previous, is_preallocated) = (Some(name), end < bytes.len());
            log.segments.push(reader);
        }
        log.doubtful_end = match () {
            () if log.is_after_damage => Some("the WAL ends in damage or in a torn write".to_owned()),
            // A member truncates a segment to its records only when it starts the next one.
            () if !is_preallocated => {
                Some("the last WAL segment is truncated, or the next one is missing".to_owned())
            }
            () => None,
        };
        if !corrected.is_empty() {
            let text =
                format!("a flipped bit was corrected with the record's checksum: {}", first_few(&corrected));
            report.add(Finding::note(Code::WalCorrected, text));
        }
        if !damage.is_empty() {
            report.add(Finding::note(Code::WalDamaged, first_few(&damage)));
        }
        log
    }

    fn skip_damage(&mut self) {
        self.is_after_damage = true;
        // The snapshot record of a restore precedes the first election, and may have been in this region.
        self.may_be_restored |= self.last().term <= 1;
    }

    fn add(&mut self, new: LogPosition, stored: Stored) {
        while self.entries.last_key_value().is_some_and(|(index, _)| *index >= new.index) {
            self.entries.pop_last();
        }
        let last = self.last();
        if std::mem::take(&mut self.is_after_damage) && last.term != new.term && last.index > self.commit {
            self.maybe_replaced.push(self.commit + 1..=last.index);
        }
        self.entries.insert(new.index, (new.term, stored));
    }

    fn add_snapshot(&mut self, snapshot: WalSnapshot) {
        let LogPosition { index, term } = snapshot.position;
        // Only a restore writes a snapshot of term 1, because the first elected leader has term 2.
        self.may_be_restored |= index > 0 && term == 1;
        // A snapshot from the leader replaces the uncommitted entries, unless they lead up to it.
        if self.last().index < index || self.term_of(index).is_some_and(|own| own != term) {
            self.entries.split_off(&(self.commit + 1));
        }
        self.commit = self.commit.max(index.min(MAX_INDEX));
        self.conf_state = snapshot.conf_state.or(self.conf_state.take());
    }

    pub fn has_segments(&self) -> bool {
        !self.segments.is_empty()
    }

    pub fn indexes(&self) -> impl Iterator<Item = u64> {
        self.entries.keys().copied()
    }

    pub fn last(&self) -> LogPosition {
        let last = self.entries.last_key_value();
        last.map_or_else(LogPosition::default, |(index, (term, _))| LogPosition {
            index: *index,
            term: *term,
        })
    }

    pub fn term_of(&self, index: u64) -> Option<u64> {
        self.entries.get(&index).map(|(term, _)| *term)
    }

    /// Returns whether the log starts at the first entry of a cluster that began with an empty database.
    pub fn starts_empty(&self) -> bool {
        !self.may_be_restored && self.entries.contains_key(&1)
    }

    /// Returns the entries after `applied` that are missing, although they are committed or precede a readable entry.
    pub fn missing_after(&self, applied: u64) -> Vec<RangeInclusive<u64>> {
        let mut next = applied.saturating_add(1);
        let mut missing = Vec::new();
        for index in self.entries.range(next..).map(|(index, _)| *index).chain([self.commit + 1]) {
            if index > next {
                missing.push(next..=index - 1);
            }
            next = index + 1;
        }
        missing
    }

    /// Treats an entry as missing.
    pub fn forget(&mut self, index: u64) {
        self.entries.remove(&index);
        self.commit = self.commit.max(index);
    }

    pub fn entry(&self, index: u64) -> Result<Entry, Error> {
        match self.entries.get(&index).ok_or(Error::Unstable)? {
            (_, Stored::Corrected(entry)) => Ok(Entry::clone(entry)),
            (_, Stored::InSegment { segment, offset, len, crc }) => {
                let data = self.segments[*segment].read(*offset, *len);
                wal::format::decode_entry(&data)
                    .ok()
                    .filter(|_| crc32c::crc32c(&data) == *crc)
                    .ok_or(Error::Unstable)
            }
        }
    }
}

fn position(entry: &Entry) -> LogPosition {
    LogPosition { index: entry.index, term: entry.term }
}

fn first_few(texts: &[String]) -> String {
    const SHOWN: usize = 5;
    match texts.split_at_checked(SHOWN) {
        Some((shown, rest @ [_, ..])) => format!("{}; and {} more", shown.join("; "), rest.len()),
        _ => texts.join("; "),
    }
}
