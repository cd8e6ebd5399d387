//! Decides what to tell the user. Whatever could not be verified is reported as a doubt.

use std::ops::RangeInclusive;

use crate::database::RootSource;
use crate::infer::{Inference, Origin, State};
use crate::records::{Gap, OPEN_END, merge};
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

/// Reports what the log lacks after the entry `applied`, and which entries were applied although they may not have been committed.
pub fn log(evidence: &Evidence, applied: u64, report: &mut Report) -> Result<(), crate::Error> {
    let Evidence { database, log, survey, .. } = evidence;
    let last = log.last().index;
    let end = match &log.doubtful_end {
        _ if database.matches_checksum.is_some() && !log.has_segments() => None,
        _ if !log.has_segments() => Some("there is no WAL"),
        Some(reason) => Some(*reason),
        None => (last < applied && log.commit < applied).then_some("the WAL ends before the database does"),
    };
    if let Some(reason) = end {
        let after = match last.max(applied) {
            0 => "the last ones in the database".to_owned(),
            index => format!("entry {index}"),
        };
        let text = format!(
            "{reason}: any acknowledged writes after {after} are lost, including changes to users and roles"
        );
        report.add(Finding::doubt(Code::WalEnd, text));
    }
    let missing = log.missing_after(applied);
    if !missing.is_empty() {
        // Without a consistent index, the surviving records may well hold what these entries wrote.
        let severity = if database.position.is_some() || database.history.records.is_empty() {
            Severity::Loss
        } else {
            Severity::Doubt
        };
        let text = "these entries are not in the WAL, and the database is not known to have applied them; they may have changed keys, leases, users or roles";
        report
            .add(Finding { entries: entries(missing), ..Finding::new(severity, Code::MissingEntries, text) });
    }
    let is_alone = survey.members.len() == 1;
    let committed = log.commit.max(database.applied());
    let mut uncommitted = Vec::new();
    for index in log.indexes().filter(|index| *index > committed) {
        uncommitted.extend(requests::request(&log.entry(index)?).map(|_| index));
    }
    if let (Some(first), Some(last)) = (uncommitted.first(), uncommitted.last()) {
        let (severity, reason) = match is_alone {
            true => (Severity::Note, "as the member would have done at its next start"),
            false => (
                Severity::Doubt,
                "because they may have been acknowledged, but the cluster may also have discarded them",
            ),
        };
        let text = format!("entries that the WAL does not mark as committed were applied, {reason}");
        report.add(Finding {
            entries: entries([*first..=*last]),
            ..Finding::new(severity, Code::UncommittedEntries, text)
        });
    }
    let replaced: Vec<_> =
        log.maybe_replaced.iter().filter(|range| *range.end() > applied).cloned().collect();
    if !replaced.is_empty() && !is_alone {
        let text = "these entries were applied, but a new leader may have replaced them in the damaged part of the WAL";
        report.add(Finding { entries: entries(replaced), ..Finding::doubt(Code::UncommittedEntries, text) });
    }
    if !is_alone && log.has_segments() {
        let text = match survey.members.len() {
            0 => {
                "it is unknown whether the cluster had other members, which may hold newer writes".to_owned()
            }
            members => format!(
                "the cluster had {members} members; the others may hold writes that this one never received"
            ),
        };
        report.add(Finding::doubt(Code::OtherMembers, text));
    }
    Ok(())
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

/// Returns the parts of `gaps` that are outside `covered`. Both must be merged.
fn subtract(gaps: &[Gap], covered: &[Gap]) -> Vec<Gap> {
    let mut rest = Vec::new();
    for gap in gaps {
        let mut first = Some(gap.first);
        let overlapping = &covered[covered.partition_point(|part| part.last < gap.first)..];
        for part in overlapping.iter().take_while(|part| part.first <= gap.last) {
            rest.extend(
                first.filter(|first| *first < part.first).map(|first| Gap { first, last: part.first - 1 }),
            );
            first = part.last.checked_add(1);
        }
        rest.extend(first.filter(|first| *first <= gap.last).map(|first| Gap { first, last: gap.last }));
    }
    rest
}

/// Reports the gaps that the log could not fill, and the keys that they or a guess put in doubt.
pub fn inference(evidence: &Evidence, inference: &Inference, report: &mut Report) {
    let database = &evidence.database;
    let intervals = inference.intervals.iter().filter(|_| evidence.log.has_segments());
    let gaps = subtract(
        &database.history.gaps,
        &merge(intervals.filter_map(|interval| interval.covered()).collect()),
    );
    let rebuilt = subtract(&database.history.gaps, &gaps);
    if !rebuilt.is_empty() || inference.rebuilt_entries > 0 {
        let text = "records that the database lacks were rebuilt from the WAL";
        report.add(Finding { revisions: revisions(&rebuilt), ..Finding::note(Code::Rebuilt, text) });
    }
    if !gaps.is_empty() {
        let mut text = "these revisions are lost or may be incomplete; a key that was last written in one of them may be missing or have an older value".to_owned();
        if gaps[0].first <= database.compacted {
            text += &format!(
                ". Up to revision {}, a compaction had already removed the superseded records",
                database.compacted
            );
        }
        if gaps.last().is_some_and(|gap| gap.last == OPEN_END) {
            text += ". The last revision is unknown: if clients have seen a higher revision than the new member's, \
                     salvage again with a larger --bump-revision";
        }
        // Above the compacted revision, every revision had a record. The first revision of a gap may be complete.
        let is_certain =
            gaps.iter().any(|gap| gap.last != OPEN_END && gap.last > database.compacted.max(gap.first));
        let is_certain = is_certain && database.root == RootSource::NewestMeta;
        let severity = if is_certain { Severity::Loss } else { Severity::Doubt };
        report
            .add(Finding { revisions: revisions(&gaps), ..Finding::new(severity, Code::RevisionGaps, text) });
    }
    // A gap among compacted revisions cannot hide a change to a key that has survived the compaction.
    let hiding = gaps.iter().filter(|gap| gap.last > database.finished_compaction);
    let newest = database.last_revision();
    let hidden_until = hiding.map(|gap| if gap.last == OPEN_END { newest } else { gap.last }).max();
    let hidden_until = hidden_until.unwrap_or(0).max(inference.unapplied_until);

    let (mut stale, mut guessed) = (Vec::new(), Vec::new());
    for (name, key) in &inference.keys {
        let Some(State { revision, put, origin }) = key.result else { continue };
        let (is_guess, may_be_compacted) = match origin {
            Origin::Record(number) => (false, database.history.records[number].may_be_compacted),
            Origin::Entry(from) => (from.is_guess && !inference.intervals[from.interval].is_verified(), true),
        };
        let may_be_outdated = may_be_compacted && (revision <= inference.unlogged_until || key.is_disputed());
        if is_guess {
            guessed.push(name.clone());
        } else if put.is_some() && (may_be_outdated || revision <= hidden_until) {
            stale.push(name.clone());
        }
    }
    if !stale.is_empty() {
        let text =
            format!("{} may have been changed or deleted by a lost write", count(stale.len(), "key", "keys"));
        report.add(Finding { keys: stale, ..Finding::doubt(Code::KeysMayBeStale, text) });
    }
    let unverified =
        inference.intervals.iter().filter(|interval| interval.is_used && !interval.is_verified());
    let unverified = merge(
        unverified
            .map(|interval| Gap { first: interval.after + 1, last: interval.until.max(interval.after + 1) })
            .collect(),
    );
    if !unverified.is_empty() || !guessed.is_empty() {
        let text = "requests in these revisions depend on lost data; they were assumed to have succeeded unless the remaining data says otherwise";
        let finding = Finding::doubt(Code::UnverifiedRequests, text);
        report.add(Finding { revisions: revisions(&unverified), keys: guessed, ..finding });
    }
}

/// Reports the keys whose last value comes from a record that may be damaged.
pub fn values(evidence: &Evidence, inference: &Inference, report: &mut Report) {
    let suspects = evidence
        .database
        .history
        .records
        .iter()
        .filter(|record| record.may_be_damaged || record.fails_checksum);
    let is_last = |record: &&crate::records::Record| {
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
