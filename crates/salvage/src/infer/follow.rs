//! Moves the [`Model`] of the store through the Raft log, and merges the surviving records into it in revision order.
//!
//! The model counts revisions as it executes entries. Lost entries and wrong guesses make that count drift, so it is
//! reset at each [`Anchor`], an entry whose revision is known. An anchor also ends one [`Interval`] and opens the next.
//!
//! | Next in the log | Step |
//! |---|---|
//! | An entry whose put a record holds (an anchor with `put`) | End the interval just before its revision, then execute it |
//! | Any other entry | Execute it |
//! | The database's last applied entry has been passed (an anchor without `put`) | End the interval at its revision |
//! | Missing entries | Note that any key may have changed |

use super::interval::Interval;
use super::{Key, Model, Origin, State};
use crate::align::Anchor;
use crate::records::{OPEN_END, Record};
use crate::{Error, requests};

impl Model<'_> {
    /// Follows the entries of the log, until its end or until `is_done`.
    pub(super) fn follow(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<(), Error> {
        let log = &self.evidence.log;
        for index in log.indexes() {
            self.advance_to(index - 1);
            if is_done(self) {
                return Ok(());
            }
            self.follow_entry(index)?;
        }

        // Entries after the last readable one are missing if they were committed or applied.
        let last_known_index = log.commit.max(self.evidence.database.applied()).max(self.index);
        self.advance_to(last_known_index);
        Ok(())
    }

    fn follow_entry(&mut self, index: u64) -> Result<(), Error> {
        assert_eq!(index, self.index + 1, "missing entries must have been noted");
        let own_anchor = self.next_anchor().filter(|anchor| anchor.index == index && anchor.put.is_some());
        if let Some(anchor) = own_anchor {
            let before_entry = anchor.revision - 1;
            self.close_interval(anchor, before_entry);
            self.revision = before_entry;
            self.open_interval(anchor.revision);
        }

        self.index = index;
        requests::with_request(&self.evidence.log.entry(index)?, |request| self.apply(request, own_anchor));
        if let Some(anchor) = own_anchor {
            self.revision = anchor.revision;
        }

        // Guesses may have raised the revision too far. The records of the next anchor's put must wait for its entry.
        let end_of_interval = match self.next_anchor() {
            Some(Anchor { revision, put: Some(_), .. }) => revision - 1,
            Some(Anchor { revision, put: None, .. }) => revision,
            None => OPEN_END,
        };
        self.merge_records_until(self.revision.min(end_of_interval));
        Ok(())
    }

    /// Moves to just after the entry `index`, and notes the entries up to it that the log lacks.
    fn advance_to(&mut self, index: u64) {
        // An anchor with a put is passed together with its entry, so only the end of the database can be left.
        while let Some(anchor) = self.next_anchor().filter(|anchor| anchor.index <= index) {
            self.skip_to(anchor.index);
            self.pass_end_of_database(anchor);
        }
        self.skip_to(index);
    }

    /// Treats the entries after the last followed one and up to `index` as lost.
    fn skip_to(&mut self, index: u64) {
        if index > self.index {
            self.index = index;
            self.note_lost_entries();
        }
    }

    /// Notes that the log lacks one or more entries, of which the last is `self.index`.
    fn note_lost_entries(&mut self) {
        self.interval_mut().has_missing_entries = true;
        self.note_missed_writes(self.revision);

        // The database lacks the effects of these entries too.
        if self.index > self.evidence.database.applied() {
            self.unapplied_until = self.revision;
            // Leave a revision for the lost entries, so that earlier and later states can be told apart.
            self.revision += 1;
        }
    }

    /// Notes that the model may have missed writes to any key up to `revision`.
    ///
    /// This can lower the limits. Lost entries set them to the model's own count, which guesses may have raised too far,
    /// and the next anchor replaces that with the true revision.
    fn note_missed_writes(&mut self, revision: i64) {
        self.uncertain_until = revision;
        self.unlogged_until = revision;
        self.knows_all_keys = false;
    }

    /// Passes the anchor of the last entry that the database has applied.
    fn pass_end_of_database(&mut self, anchor: Anchor) {
        // If the log certainly created more revisions than the database holds, the database's last pages are outdated.
        let is_anchor_outdated = self.knows_revision() && self.revision > anchor.revision;

        self.close_interval(anchor, anchor.revision);
        if !is_anchor_outdated {
            self.revision = anchor.revision;
        }
        self.open_interval(self.revision);

        // The model starts just before the log's first entry. If the database ends earlier, the entries between are lost.
        if anchor.index < self.index {
            self.note_lost_entries();
        }
    }

    /// Ends the open interval at `anchor`. `true_revision` is that of the store at this point.
    fn close_interval(&mut self, anchor: Anchor, true_revision: i64) {
        assert_eq!(self.next_anchor(), Some(anchor), "anchors must be passed in order");
        let surplus = self.revision - true_revision;

        let interval = self.interval_mut();
        interval.until = anchor.revision;
        interval.surplus = Some(surplus);
        if interval.lacks_writes() {
            self.note_missed_writes(true_revision);
        }

        self.merge_records_until(true_revision);
        self.anchors_passed += 1;
    }

    /// Opens the interval that follows the revision `after` of an anchor.
    fn open_interval(&mut self, after: i64) {
        self.intervals.push(Interval { after, until: OPEN_END, is_anchored: true, ..Interval::default() });
    }

    /// Sets each key to its surviving records up to `revision`, which override what the entries have made of it.
    pub(super) fn merge_records_until(&mut self, revision: i64) {
        let records = &self.evidence.database.history.records;
        while let Some(record) = records.get(self.records_merged)
            && record.revision.main <= revision
        {
            // The record by which a restore raises the revision has no key.
            if !record.key.is_empty() {
                self.merge_record(record, Origin::Record(self.records_merged));
            }
            self.records_merged += 1;
        }
    }

    fn merge_record(&mut self, record: &Record, origin: Origin) {
        let revision = record.revision.main;

        // If no entry has made this change, a guessed write may have taken its revision.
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
}
