//! Completes the log from `<segment>.broken`, the copy that a member makes before it truncates a WAL segment at startup.
//!
//! A member truncates a segment at its first unreadable record, which it takes for a torn write. If that was damage
//! instead, the copy still holds acknowledged entries after it. But if the member has written other entries since, they
//! have the same indexes as those in the copy. The two histories must never be mixed.
//!
//! Below, the *log* has the entries of the ordinary segments, and the *copy* those of the `.broken` file. The first row
//! that applies counts:
//!
//! | The log | So the member | Taken from the copy |
//! |---|---|---|
//! | Reaches the copy's first index, and its last entry is not in the copy | Has written other entries | The safe part |
//! | Has a commit index above both its own last entry and the copy's commit index | Has committed other entries | The safe part |
//! | Otherwise | Has not continued | Everything |
//!
//! The *safe part* is what both histories must have in common: see [`Log::last_safe_index`]. An entry that the log has
//! is never replaced.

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
        let mut damage_in_copy = Report::default();
        let mut copy = Self::read_files(vec![(name, reader)], BROKEN_SUFFIX, &mut damage_in_copy);
        let Some(copy_start) = copy.indexes().next() else { return };

        if self.has_continued_without(&copy, copy_start) {
            let last_safe = self.last_safe_index(&copy);
            report_discarded_entries(&copy, last_safe, &file, report);
            copy.drop_after(last_safe);
        } else {
            self.inherit_doubtful_end(&copy);
        }

        self.commit = self.commit.max(copy.commit);
        copy.entries.retain(|index, _| !self.entries.contains_key(index));
        if copy.entries.is_empty() {
            // The damage in a copy that adds nothing does not concern the user.
            return;
        }

        self.add_entries_of(copy);
        report.add(Finding::note(Code::Rebuilt, format!("entries that the WAL lacks were read from {file}")));
        damage_in_copy.findings.into_iter().for_each(|finding| report.add(finding));
    }

    /// Returns whether one of the table's first two rows applies. `copy_start` is the index of the copy's first entry.
    fn has_continued_without(&self, copy: &Self, copy_start: u64) -> bool {
        let log_end = self.last().index;
        let has_written_others = log_end >= copy_start && !self.shares_entry(copy, log_end);
        let has_committed_others = self.commit > log_end && self.commit > copy.commit;
        has_written_others || has_committed_others
    }

    /// Returns the index up to which the copy's entries belong to this log too, or 0 if none does.
    fn last_safe_index(&self, copy: &Self) -> u64 {
        // A committed entry that the truncation has kept is never replaced.
        let last_committed_and_kept = match copy.last_before_damage {
            Some(last_kept) => copy.commit.min(last_kept),
            None => copy.commit,
        };

        // Two Raft logs that share an entry also share all entries before it.
        match copy.entries.keys().copied().rfind(|index| self.shares_entry(copy, *index)) {
            Some(last_shared) => last_shared.max(last_committed_and_kept),
            None => last_committed_and_kept,
        }
    }

    /// Returns whether both logs have a readable entry at `index`, and the two are equal.
    fn shares_entry(&self, other: &Self, index: u64) -> bool {
        self.entry(index).is_ok_and(|own| other.entry(index).is_ok_and(|entry| entry == own))
    }

    /// Forgets everything about the entries after `last`.
    fn drop_after(&mut self, last: u64) {
        self.commit = self.commit.min(last);
        self.entries.retain(|index, _| *index <= last);
        self.maybe_replaced.retain(|range| *range.start() <= last);
    }

    /// The log now ends where the copy does, so any reason to suspect later entries applies to it too.
    fn inherit_doubtful_end(&mut self, copy: &Self) {
        self.doubtful_end = self.doubtful_end.or(copy.doubtful_end);
        if self.doubtful_end.is_none() && !self.has_segments() {
            self.doubtful_end = Some("only an earlier copy of the last WAL segment exists");
        }
    }

    /// Moves all entries of the copy into this log, which must lack them.
    fn add_entries_of(&mut self, mut copy: Self) {
        self.may_be_restored |= copy.may_be_restored;
        self.maybe_replaced.append(&mut copy.maybe_replaced);

        // The Raft configuration comes from whichever of the two reaches further.
        if copy.last().index > self.last().index && copy.conf_state.is_some() {
            self.conf_state = copy.conf_state;
        }

        // An entry names its file by its position in `segments`, and the copy's file is appended to that list.
        for (_, stored) in copy.entries.values_mut() {
            if let Stored::InSegment { segment, .. } = stored {
                *segment += self.segments.len();
            }
        }
        self.entries.append(&mut copy.entries);
        self.segments.append(&mut copy.segments);
    }
}

/// Reports the entries of the copy that the truncation has removed, unless they are at or before `last_safe`.
fn report_discarded_entries(copy: &Log, last_safe: u64, file: &str, report: &mut Report) {
    // Without damage, the truncation has removed no entry.
    let Some(last_kept) = copy.last_before_damage else { return };
    let Some(first_discarded) = copy.indexes().find(|index| *index > last_kept && *index > last_safe) else {
        return;
    };

    let text = format!(
        "{file} holds entries that the member discarded at a start before it wrote others; they may have been \
         acknowledged, and were not applied"
    );
    let entries = vec![Span { first: first_discarded, last: Some(copy.last().index) }];
    report.add(Finding { entries, ..Finding::doubt(Code::MissingEntries, text) });
}
