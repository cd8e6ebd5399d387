//! Decides what to tell the user. Whatever could not be verified is reported as a doubt.
//!
//! - A *record* is one put or deletion in the database. A *gap* is a range of revisions whose records may be lost.
//! - The [`Inference`] is the result of replaying the Raft log over the gaps. Where lost data hides the outcome of a
//!   request, it holds a *guess*.
//! - An *anchor* is an entry whose revision is known. The entries between two anchors are an *interval*, whose guesses
//!   are *verified* if they create the right number of revisions.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::database::{Database, RootSource};
use crate::infer::{Inference, Origin, State};
use crate::records::{Gap, OPEN_END, Record, are_disjoint, merge};
use crate::report::{Code, Finding, Report, Severity, Span};
use crate::{Evidence, Method, requests};

/// Formats a count with a singular or plural noun.
pub fn count(number: usize, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

fn revisions(gaps: &[Gap]) -> Vec<Span> {
    let span =
        |gap: &Gap| Span { first: gap.first as u64, last: (gap.last != OPEN_END).then_some(gap.last as u64) };
    gaps.iter().map(span).collect()
}

fn entries(ranges: impl IntoIterator<Item = RangeInclusive<u64>>) -> Vec<Span> {
    ranges.into_iter().map(|range| Span { first: *range.start(), last: Some(*range.end()) }).collect()
}

/// Describes the damage to the database. Any loss of data is reported separately.
pub fn database(evidence: &Evidence, damaged_values: usize, report: &mut Report) {
    const PAGES_SHOWN: usize = 10;
    let database = &evidence.database;
    let mut facts = Vec::new();
    match database.root {
        _ if database.reader.is_none() => facts.push("the database file is missing".to_owned()),
        RootSource::NewestMeta => {}
        RootSource::OtherMeta => facts.push("one meta page or its root is unusable".to_owned()),
        RootSource::Search => {
            facts.push("both meta pages are unusable, and the root was found by a search".to_owned())
        }
        RootSource::Lost => facts.push("no root page is readable".to_owned()),
    }
    if !database.damaged_pages.is_empty() {
        let pages = &database.damaged_pages;
        let shown: Vec<_> = pages.iter().take(PAGES_SHOWN).map(u64::to_string).collect();
        let more = if pages.len() > PAGES_SHOWN { ", ..." } else { "" };
        facts.push(format!(
            "{} damaged or missing ({}{more})",
            count(pages.len(), "page is", "pages are"),
            shown.join(", ")
        ));
    }
    if database.history.reattached > 0 {
        facts.push(format!(
            "{} found outside the tree",
            count(database.history.reattached, "record was", "records were")
        ));
    }
    if damaged_values > 0 {
        facts.push(format!(
            "{} from the WAL",
            count(damaged_values, "stored value differs", "stored values differ")
        ));
    }
    if !facts.is_empty() {
        report.add(Finding::note(Code::DatabaseDamaged, facts.join("; ")));
    }
    if database.is_partly_unread {
        let text = "some pages were not read, because too many pages claim to overlap each other";
        report.add(Finding::doubt(Code::DatabaseDamaged, text));
    }
}

/// Reports what the log lacks after the entry `applied`, and the applied entries that may not have been committed.
pub fn log(evidence: &Evidence, applied: u64, report: &mut Report) -> Result<(), crate::Error> {
    doubtful_end(evidence, applied, report);
    missing_entries(evidence, applied, report);
    uncommitted_entries(evidence, report)?;
    if !is_only_member(evidence) {
        other_members(evidence, applied, report);
    }
    Ok(())
}

fn is_only_member(evidence: &Evidence) -> bool {
    evidence.survey.members.as_ref().is_some_and(|members| members.len() == 1)
}

fn doubtful_end(evidence: &Evidence, applied: u64, report: &mut Report) {
    let Evidence { database, log, .. } = evidence;
    let last = log.last().index;
    let is_snapshot_file = database.matches_checksum.is_some();

    let reason = match log.doubtful_end {
        _ if !log.has_segments() && is_snapshot_file => return,
        _ if !log.has_segments() => "there is no WAL",
        Some(reason) => reason,
        None if last < applied && log.commit < applied => "the WAL ends before the database does",
        None => return,
    };
    let after = match last.max(applied) {
        0 => "the last ones in the database".to_owned(),
        index => format!("entry {index}"),
    };
    let text = format!(
        "{reason}: any acknowledged writes after {after} are lost, including changes to users and roles"
    );
    report.add(Finding::doubt(Code::WalEnd, text));
}

fn missing_entries(evidence: &Evidence, applied: u64, report: &mut Report) {
    let Evidence { database, log, .. } = evidence;
    let missing = log.missing_after(applied);
    if missing.is_empty() {
        return;
    }

    // Without a consistent index, the surviving records may well hold what these entries wrote.
    let may_be_in_records = database.position.is_none() && !database.history.records.is_empty();
    let severity = if may_be_in_records { Severity::Doubt } else { Severity::Loss };
    let text = "these entries are not in the WAL, and the database is not known to have applied them; they may have \
                changed keys, leases, users or roles";
    report.add(Finding { entries: entries(missing), ..Finding::new(severity, Code::MissingEntries, text) });
}

fn uncommitted_entries(evidence: &Evidence, report: &mut Report) -> Result<(), crate::Error> {
    let Evidence { database, log, .. } = evidence;
    let committed = log.commit.max(database.applied());
    let mut uncommitted = Vec::new();
    for index in log.indexes().filter(|index| *index > committed) {
        if requests::with_request(&log.entry(index)?, |_| ()).is_some() {
            uncommitted.push(index);
        }
    }
    let (Some(first), Some(last)) = (uncommitted.first(), uncommitted.last()) else { return Ok(()) };

    let applied = "entries that the WAL does not mark as committed were applied";
    let finding = if is_only_member(evidence) {
        let text = format!("{applied}, as the member would have done at its next start");
        Finding::note(Code::UncommittedEntries, text)
    } else {
        let text = format!(
            "{applied}, because they may have been acknowledged, but the cluster may also have discarded them"
        );
        Finding::doubt(Code::UncommittedEntries, text)
    };
    report.add(Finding { entries: entries(std::iter::once(*first..=*last)), ..finding });
    Ok(())
}

/// Reports what other members may have written without this one's knowledge.
fn other_members(evidence: &Evidence, applied: u64, report: &mut Report) {
    let Evidence { log, survey, .. } = evidence;
    let replaced: Vec<_> =
        log.maybe_replaced.iter().filter(|range| *range.end() > applied).cloned().collect();
    if !replaced.is_empty() {
        let text = "these entries were applied, but a new leader may have replaced them in the damaged part of the WAL";
        report.add(Finding { entries: entries(replaced), ..Finding::doubt(Code::UncommittedEntries, text) });
    }

    if log.has_segments() {
        let text = match survey.members.as_ref().map(BTreeSet::len) {
            None | Some(0) => {
                "it is unknown whether the cluster had other members, which may hold newer writes".to_owned()
            }
            Some(members) => format!(
                "the cluster had {members} members; the others may hold writes that this one never received"
            ),
        };
        report.add(Finding::doubt(Code::OtherMembers, text));
    }
}

/// Reports what cannot be verified about a result that depends on the database.
pub fn unverified(evidence: &Evidence, method: Method, report: &mut Report) {
    let Evidence { database, log, .. } = evidence;
    if database.matches_checksum == Some(false) {
        let text = "the snapshot does not match its checksum, so any key or value may be damaged";
        report.add(Finding::doubt(Code::DatabaseDamaged, text));
    }
    if database.matches_checksum != Some(true) || method == Method::Infer {
        let text = "the WAL cannot confirm all data from the database: a flipped bit or an outdated page may have \
                    removed or changed a key, value, lease, user or role unnoticed";
        report.add(Finding::doubt(Code::UnverifiedData, text));
    }
    if let Some(position) = database.position
        && log.term_of(position.index).is_some_and(|term| position.term != 0 && term != position.term)
    {
        let text = format!(
            "entry {} has different terms in the database and the WAL: they may belong to different clusters",
            position.index
        );
        report.add(Finding::doubt(Code::FilesDisagree, text));
    }
}

/// Reports that the whole log was replayed.
pub fn replay(evidence: &Evidence, report: &mut Report) {
    let text = "the WAL is complete from its first entry, so the whole database was rebuilt from it";
    report.add(Finding::note(Code::Rebuilt, text));
    let confirmed = evidence.anchors.last().map_or(0, |anchor| anchor.index);
    let unconfirmed = evidence.survey.anonymous_writes.iter().filter(|index| **index > confirmed).count();
    if unconfirmed > 0 {
        let text = format!(
            "{} without credentials followed `auth enable` and counted as refused, which is wrong if \
             `etcdutl auth disable` was run on this member",
            count(unconfirmed, "write", "writes")
        );
        report.add(Finding::doubt(Code::UnverifiedRequests, text));
    }
}

/// Returns the parts of `gaps` that are outside `covered`.
fn subtract(gaps: &[Gap], covered: &[Gap]) -> Vec<Gap> {
    assert!(are_disjoint(covered), "the search below needs ordered gaps");

    let mut rest = Vec::new();
    'gaps: for gap in gaps {
        let mut first = gap.first;
        let later = &covered[covered.partition_point(|part| part.last < gap.first)..];
        for part in later.iter().take_while(|part| part.first <= gap.last) {
            if first < part.first {
                rest.push(Gap { first, last: part.first - 1 });
            }
            if part.last >= gap.last {
                continue 'gaps;
            }
            first = part.last + 1;
        }
        rest.push(Gap { first, last: gap.last });
    }
    rest
}

/// Reports the gaps that the log could not fill, and the keys that they or a guess put in doubt.
pub fn inference(evidence: &Evidence, inference: &Inference, report: &mut Report) {
    let database = &evidence.database;
    let mut covered = Vec::new();
    if evidence.log.has_segments() {
        covered.extend(inference.intervals.iter().filter_map(|interval| interval.covered()));
    }
    // These revisions are in neither file.
    let gaps = subtract(&database.history.gaps, &merge(covered));

    let rebuilt = subtract(&database.history.gaps, &gaps);
    if !rebuilt.is_empty() || inference.rebuilt_entries > 0 {
        let text = "records that the database lacks were rebuilt from the WAL";
        report.add(Finding { revisions: revisions(&rebuilt), ..Finding::note(Code::Rebuilt, text) });
    }
    revision_gaps(database, &gaps, report);

    let DoubtfulKeys { stale, guessed } = DoubtfulKeys::find(database, inference, &gaps);
    if !stale.is_empty() {
        let text =
            format!("{} may have been changed or deleted by a lost write", count(stale.len(), "key", "keys"));
        report.add(Finding { keys: stale, ..Finding::doubt(Code::KeysMayBeStale, text) });
    }

    let unverified =
        inference.intervals.iter().filter(|interval| interval.affects_result && !interval.is_verified());
    let unverified = merge(unverified.map(|interval| interval.revisions()).collect());
    if !unverified.is_empty() || !guessed.is_empty() {
        let text = "requests in these revisions depend on lost data; they were assumed to have succeeded unless the \
                    remaining data says otherwise";
        let finding = Finding::doubt(Code::UnverifiedRequests, text);
        report.add(Finding { revisions: revisions(&unverified), keys: guessed, ..finding });
    }
}

/// Reports the revisions that are in neither file.
fn revision_gaps(database: &Database, gaps: &[Gap], report: &mut Report) {
    let (Some(first), Some(last)) = (gaps.first(), gaps.last()) else { return };

    let mut text =
        "these revisions are lost or may be incomplete; a key that was last written in one of them may be \
                    missing or have an older value"
            .to_owned();
    if first.first <= database.compacted {
        text += &format!(
            ". Up to revision {}, a compaction had already removed the superseded records",
            database.compacted
        );
    }
    if last.last == OPEN_END {
        text += ". The last revision is unknown: if clients have seen a higher revision than the new member's, \
                 salvage again with a larger --bump-revision";
    }

    // Above the compacted revision, every revision had a record. The first revision of a gap may be complete.
    let had_records = |gap: &Gap| gap.last != OPEN_END && gap.last > database.compacted.max(gap.first);
    let is_certain = database.root == RootSource::NewestMeta && gaps.iter().any(had_records);
    let severity = if is_certain { Severity::Loss } else { Severity::Doubt };
    report.add(Finding { revisions: revisions(gaps), ..Finding::new(severity, Code::RevisionGaps, text) });
}

/// The keys whose last state is uncertain.
#[derive(Default)]
struct DoubtfulKeys {
    /// A lost write may have followed their last known put.
    stale: Vec<Bytes>,
    /// Their last change rests on an unverified guess.
    guessed: Vec<Bytes>,
}

impl DoubtfulKeys {
    fn find(database: &Database, inference: &Inference, gaps: &[Gap]) -> Self {
        // A gap among compacted revisions cannot hide a change to a key that has survived the compaction.
        let hiding = gaps.iter().filter(|gap| gap.last > database.finished_compaction);
        let end = |gap: &Gap| if gap.last == OPEN_END { database.last_revision() } else { gap.last };
        let last_hiding_revision = hiding.map(end).max().unwrap_or(0);
        // A write that is in neither file may have followed any state up to this revision.
        let lost_writes_until = last_hiding_revision.max(inference.unapplied_until);

        let mut doubtful = Self::default();
        for (name, key) in &inference.keys {
            let Some(State { revision, put, origin }) = key.result else { continue };
            if let Origin::Entry(inferred) = origin
                && inferred.is_guess
                && !inference.intervals[inferred.interval].is_verified()
            {
                doubtful.guessed.push(name.clone());
                continue;
            }

            // A compaction removes a put together with its deletion, and only the log can then show that deletion.
            let may_be_compacted = match origin {
                Origin::Entry(_) => true,
                Origin::Record(position) => database.history.records[position].may_be_compacted,
            };
            let log_confirms_it = revision > inference.unlogged_until && !key.is_disputed();
            let may_be_deleted = may_be_compacted && !log_confirms_it;

            if put.is_some() && (may_be_deleted || revision <= lost_writes_until) {
                doubtful.stale.push(name.clone());
            }
        }
        doubtful
    }
}

/// Reports the keys whose last value comes from a record that may be damaged.
pub fn values(evidence: &Evidence, inference: &Inference, report: &mut Report) {
    let records = &evidence.database.history.records;
    let suspects = records.iter().filter(|record| record.may_be_damaged || record.fails_checksum);
    let is_last = |record: &&Record| {
        let last = inference.keys.get(&record.key).and_then(|key| key.result?.put);
        last.zip(record.put).is_some_and(|(last, put)| last.place == put.place)
    };
    let mut keys: Vec<_> = suspects.filter(is_last).map(|record| record.key.clone()).collect();
    keys.sort();
    if !keys.is_empty() {
        let text = format!(
            "{} a value that contains a whole page of zeros, is on a damaged page, or differs between two pages; the values were kept as found",
            count(keys.len(), "key has", "keys have")
        );
        report.add(Finding { keys, ..Finding::doubt(Code::ValuesMayBeDamaged, text) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subtraction_leaves_the_uncovered_revisions() {
        let gaps =
            |ranges: &[(i64, i64)]| Vec::from_iter(ranges.iter().map(|&(first, last)| Gap { first, last }));
        let all = gaps(&[(2, 9), (20, OPEN_END)]);

        assert_eq!(subtract(&all, &[]), all);
        assert_eq!(subtract(&all, &gaps(&[(4, 5), (9, 21)])), gaps(&[(2, 3), (6, 8), (22, OPEN_END)]));
        assert_eq!(subtract(&all, &gaps(&[(1, 2), (30, OPEN_END)])), gaps(&[(3, 9), (20, 29)]));
    }
}
