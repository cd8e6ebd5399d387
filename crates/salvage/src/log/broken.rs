//! Completes the log from `<segment>.broken`, the copy that a member makes before it truncates a segment at startup.
//!
//! A zeroed block looks like a torn write, so the truncation can remove acknowledged entries. If the member has written
//! other entries since, the copy holds a different history from that point. The two are never mixed.

use wal::SegmentName;

use super::{Log, Stored};
use crate::reader::Reader;
use crate::report::{Code, Finding, Report, Span};

/// The suffix that etcd and retcd append to the name of a damaged file.
pub const BROKEN_SUFFIX: &str = ".broken";

impl Log {
    /// Adds the entries of a segment's copy that belong to this log, and reports those that the member has discarded.
    pub fn add_broken_copy(&mut self, name: SegmentName, reader: Reader, report: &mut Report) {
        let file = name.file_name() + BROKEN_SUFFIX;
        let mut copy_report = Report::default();
        let copy = Self::read_files(vec![(name, reader)], BROKEN_SUFFIX, &mut copy_report);
        let Some(first) = copy.indexes().next() else { return };

        // Two Raft logs that share an entry also share all entries before it.
        let last_shared = copy.entries.keys().copied().rfind(|index| self.shares_entry(&copy, *index));
        let last = self.last().index;
        let has_diverged = last >= first && last_shared != Some(last);
        let has_moved_on = self.commit > last.max(copy.commit);
        let continues_log = !has_diverged && !has_moved_on;

        // Otherwise the copy is usable as far as it is shared, or was committed before the truncation.
        let intact_until = copy.intact_until.unwrap_or(u64::MAX);
        let usable_until = if continues_log {
            u64::MAX
        } else {
            last_shared.unwrap_or(0).max(intact_until.min(copy.commit))
        };

        if let Some(first) = copy.indexes().find(|index| *index > usable_until.max(intact_until)) {
            let text = format!(
                "{file} holds entries that the member discarded at a start before it wrote others; they may have been \
                 acknowledged, and were not applied"
            );
            let entries = vec![Span { first, last: Some(copy.last().index) }];
            report.add(Finding { entries, ..Finding::doubt(Code::MissingEntries, text) });
        }

        if continues_log {
            self.doubtful_end = self.doubtful_end.or(copy.doubtful_end);
            if self.doubtful_end.is_none() && !self.has_segments() {
                self.doubtful_end = Some("only an earlier copy of the last WAL segment exists");
            }
        }

        if self.take_entries(copy, usable_until) {
            report.add(Finding::note(
                Code::Rebuilt,
                format!("entries that the WAL lacks were read from {file}"),
            ));
            copy_report.findings.into_iter().for_each(|finding| report.add(finding));
        }
    }

    fn shares_entry(&self, other: &Self, index: u64) -> bool {
        self.entry(index).is_ok_and(|own| other.entry(index).is_ok_and(|entry| entry == own))
    }

    /// Takes the entries up to the index `until` that this log lacks. Returns whether there were any.
    fn take_entries(&mut self, mut copy: Self, until: u64) -> bool {
        self.commit = self.commit.max(copy.commit.min(until));
        copy.entries.retain(|index, _| *index <= until && !self.entries.contains_key(index));
        if copy.entries.is_empty() {
            return false;
        }

        self.may_be_restored |= copy.may_be_restored;
        self.maybe_replaced.extend(copy.maybe_replaced.into_iter().filter(|range| *range.start() <= until));
        if copy.entries.keys().any(|index| *index > self.last().index) {
            self.conf_state = copy.conf_state.or(self.conf_state.take());
        }

        for (_, stored) in copy.entries.values_mut() {
            if let Stored::InSegment { segment, .. } = stored {
                *segment += self.segments.len();
            }
        }
        self.entries.append(&mut copy.entries);
        self.segments.append(&mut copy.segments);
        true
    }
}
