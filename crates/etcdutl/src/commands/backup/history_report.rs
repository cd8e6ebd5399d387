//! Prints what a search has covered, its incidents, and the commands that undo them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use cli::text::printable_json;
use history::{Findings, Incident, Overwrites, Revisions, Selection, Suggestion, count_keys, escaped};
use serde_json::{Value, json};

use super::output::texts;
use super::selection::shell_words;
use crate::failure::{Failure, INCOMPLETE};
use crate::json::{Fields as _, without_nulls};
use crate::print::write_stdout;

/// A longer list of incidents begins with an overview, and is sorted by size.
const MAX_SHORT_LIST: usize = 10;
const MAX_OVERVIEW_ROWS: usize = 10;
/// This many incidents of a longer list are shown at a time.
const PAGE: usize = 5;
/// No command is printed that needs more flags to select an unverified incident.
const MAX_SELECTORS: usize = 200;
/// The JSON record of the WAL has this many of its incidents.
const MAX_WAL_RECORD_INCIDENTS: usize = 20;
const MAX_NUMBERS_PER_ROW: usize = 5;

const WITHHELD_CANDIDATES: &str = "These deleted keys are not offered, because they may be candidates of an election \
    whose winner stays deleted. Only if they decide no election, undo them with --exact-key. --keys lists all of them.";

pub struct Report<'a> {
    pub findings: &'a Findings,
    pub timeline: Option<u64>,
    pub saved_snapshot: Option<&'a Path>,
    /// The start of an undo command that reads the same sources.
    pub undo: String,
    /// Whether the commands end with `--dry-run`.
    pub suggests_previews: bool,
    /// Whether all incidents and keys are listed, instead of counts.
    pub lists_keys: bool,
}

impl Report<'_> {
    /// Returns the exit status of the search.
    pub fn print(&self, is_json: bool) -> Result<(), Failure> {
        write_stdout(&(if is_json { printable_json(self.json()) } else { self.text() } + "\n"));
        match self.findings.coverage.problems.is_empty() {
            true => Ok(()),
            false => Err(Failure { code: INCOMPLETE, text: None }),
        }
    }

    /// Says where the search begins and ends, and what it lacks.
    pub fn coverage(&self) -> String {
        let Findings { coverage, journal, searched_until, is_current, .. } = self.findings;
        let Revisions { first, last } = coverage.searched;

        let mut lines = Vec::new();
        if self.findings.is_empty() {
            let place = if first > 2 { " in the searched revisions" } else { "" };
            lines.push(format!("No matching changes were found{place}."));
        }

        let verdict = if coverage.problems.is_empty() { " No gaps." } else { "" };
        let from = match coverage.searched_from {
            from if from.is_known() => format!(", from the full backup of {from} UTC"),
            _ => String::new(),
        };
        let end =
            if *is_current && last == journal.revisions().last { " (the cluster's newest)" } else { "" };
        lines.push(match first <= last {
            true => format!("Searched revisions {first} to {last}{end}{from}.{verdict}"),
            false => format!("The sources have no changes after revision {last}{end}."),
        });
        if !is_current && last == journal.revisions().last {
            let time =
                if searched_until.is_known() { format!(" ({searched_until} UTC)") } else { String::new() };
            lines.push(format!("The search ends at revision {last}{time}. Later changes are not shown."));
        }

        let mut add = |hint: &str| lines.push(hint.to_owned());
        if self.findings.has_earlier {
            add("To search earlier revisions, pass --since, or `--revisions 1-` to the history command.");
        } else if self.findings.wal_problems.is_some() {
            add("The WAL adds only recent writes. Older values need --snapshot or --archive.");
        } else if first > 2 {
            add("Earlier revisions are compacted. To search them, give etcdctl --source-wal-dir, an older \
                 --snapshot, or --archive.");
        }
        lines.extend(coverage.problems.iter().map(|problem| format!("INCOMPLETE: {problem}")));
        lines.extend(self.notes());
        lines.join("\n")
    }

    /// Returns the numbers of the incidents in the order in which they are shown.
    pub fn order(&self) -> Vec<usize> {
        let incidents = &self.findings.incidents;
        let mut numbers = Vec::from_iter(1..=incidents.len());
        if numbers.len() > MAX_SHORT_LIST {
            numbers.sort_by_key(|number| largest_first(&incidents[number - 1]));
        }
        numbers
    }

    /// Returns how many incidents are shown at a time.
    pub fn page_len(&self) -> usize {
        let count = self.findings.incidents.len();
        if self.lists_keys || count <= MAX_SHORT_LIST { count } else { PAGE }
    }

    /// For a long list, counts the deletions by namespace or prefix.
    pub fn overview(&self) -> Option<String> {
        let Findings { incidents, deletions, .. } = self.findings;
        if incidents.len() <= MAX_SHORT_LIST {
            return None;
        }

        // For each place, the position of its first incident in the list, and the incident of each deleted key.
        let mut places = BTreeMap::new();
        for (position, number) in self.order().into_iter().enumerate() {
            for key in &incidents[number - 1].keys {
                let place = deletions.scope.namespace_or_prefix(key);
                places.entry(place).or_insert((position, Vec::new())).1.push(number);
            }
        }
        let mut places = Vec::from_iter(places);
        places.sort_by_key(|(_, (position, _))| *position);

        let mut lines = vec![format!(
            "\n{} incidents, numbered from the newest. The largest are shown first.",
            incidents.len()
        )];
        for (place, (_, numbers)) in places.iter_mut().take(MAX_OVERVIEW_ROWS) {
            let deletions = gotext::counted(numbers.len(), "deletion");
            numbers.dedup();
            lines.push(format!("{place}: {deletions} in {}", name_incidents(numbers)));
        }
        if places.len() > MAX_OVERVIEW_ROWS {
            lines.push(format!("and {} more", places.len() - MAX_OVERVIEW_ROWS));
        }
        Some(lines.join("\n    "))
    }

    /// Describes the incident with this number, which starts at 1.
    pub fn incident(&self, number: usize) -> String {
        let incident = &self.findings.incidents[number - 1];
        let mut lines = vec![format!("\nIncident {number}: {}", incident.summary())];
        lines.extend(self.findings.deletions.scope.describe(&incident.keys));
        lines.extend(
            incident.keys.iter().filter(|_| self.lists_keys).map(|key| format!("  {}", escaped(key))),
        );
        let overwritten = incident.overwrites.iter().flat_map(|overwrites| &overwrites.keys);
        for kind in self.findings.deletions.scope.describe(overwritten) {
            lines.push(format!("Overwritten just before or during it: {kind}"));
        }
        lines.extend(incident.warnings().map(str::to_owned));
        lines.join("\n    ")
    }

    fn notes(&self) -> Vec<String> {
        let Findings { coverage, journal, churn, present_again, warnings, .. } = self.findings;
        let counts = [
            (*churn, "Deleted by ordinary churn (Events, Lease objects, expired keys, locks, replaced Pods)"),
            (*present_again, "Deleted, but present again with the same value or UID"),
            (journal.count_encrypted(), "Encrypted, and so unchecked for a deletion that is under way"),
        ];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);

        let withheld = coverage.suggestions.iter().filter_map(|suggestion| match suggestion {
            Suggestion::Withheld(reason) => Some(reason.clone()),
            Suggestion::Undo { .. } => None,
        });
        let counts = counts.map(|(count, what)| format!("{what}: {}.", count_keys(count)));
        let warnings = warnings.iter().map(|warning| format!("Warning: {warning}"));
        warnings.chain(counts).chain(self.candidates_note()).chain(withheld).collect()
    }

    /// Names the keys that count as churn although they may be plain registrations, which an accident has deleted.
    fn candidates_note(&self) -> Option<String> {
        let keys = self.findings.withheld_candidates();
        if keys.is_empty() {
            return None;
        }

        let mut lines = vec![WITHHELD_CANDIDATES.to_owned()];
        lines.extend(self.findings.deletions.scope.describe(keys.iter().copied()));
        lines.extend(keys.iter().filter(|_| self.lists_keys).map(|key| format!("  {}", escaped(key))));
        Some(lines.join("\n    "))
    }

    fn command(&self, mode: &str, selection: &Selection, revisions: Option<Revisions>) -> Option<String> {
        let preview = if self.suggests_previews { " --dry-run" } else { "" };
        Some(format!("{}{mode} {}{preview}", self.undo, choice_flags(selection, revisions)?))
    }

    fn command_for(&self, incident: &Incident) -> Option<String> {
        let Incident { selection, revisions, .. } = incident;
        match incident.wal_entries {
            _ if !incident.is_verified => None,
            None => self.command(" --deletes-only", selection, Some(*revisions)),
            Some(_) if selection.0.len() > MAX_SELECTORS => None,
            Some(_) => self.command("", selection, None),
        }
    }

    fn command_for_all_unverified(&self) -> Option<String> {
        self.command("", &self.findings.deletions.scope.selection, None)
    }

    fn reversals_for(&self, incident: &Incident) -> Vec<String> {
        let verified = incident.overwrites.iter().filter(|_| incident.is_verified);
        verified.flat_map(|overwrites| reversal_commands(&self.undo, overwrites)).collect()
    }

    fn other_commands(&self) -> impl Iterator<Item = String> {
        self.findings.coverage.suggestions.iter().filter_map(|suggestion| match suggestion {
            Suggestion::Undo { selection, revisions } => self.command("", selection, Some(*revisions)),
            Suggestion::Withheld(_) => None,
        })
    }

    fn text(&self) -> String {
        let incidents = &self.findings.incidents;
        let heading = if self.suggests_previews {
            "To preview an undo:"
        } else {
            "To undo it (add --yes in a script):"
        };

        let mut lines = vec![self.coverage()];
        lines.extend(
            self.other_commands()
                .map(|command| format!("To preview an undo of the last change:\n  {command}")),
        );
        lines.extend(self.overview());
        for number in self.order().into_iter().take(self.page_len()) {
            let incident = &incidents[number - 1];
            lines.push(self.incident(number));
            if let Some(command) = self.command_for(incident) {
                lines.push(format!("  {heading}\n    {command}"));
            } else if incident.is_verified {
                lines.push(
                    "  No command can select it. Run the undo on a terminal, and choose it there.".to_owned(),
                );
                let all = incident.wal_entries.and(self.command_for_all_unverified());
                lines.extend(all.map(|all| format!("  To undo ALL unverified incidents:\n    {all}")));
            }

            let reversals = self.reversals_for(incident);
            if let [command] = &reversals[..] {
                lines.push(format!(
                    "  If the overwrites were a mistake too, preview their reversal: {command}"
                ));
            } else if !reversals.is_empty() {
                lines.push("  That command also says how to reverse the overwrites.".to_owned());
            }
        }
        if let count @ 1.. = incidents.len() - self.page_len() {
            lines.push(format!("\nFurther incidents: {count}. To list them, pass --keys."));
        }
        if incidents.len() > 1 {
            lines.push(
                "\nOne accident can appear as several incidents. Undo each of them, beginning with any namespace or CRD."
                    .to_owned(),
            );
        }
        lines.join("\n")
    }

    /// Begins the JSON record of the missing keys that only the WAL shows, if it adds anything.
    pub fn wal_record(&self) -> Option<Value> {
        let Findings { deletions, incidents, journal, wal_problems, .. } = self.findings;
        let listed = deletions.all.iter().filter(|one| one.is_unverified() && !one.grouping.is_churn);
        let last = BTreeMap::from_iter(listed.map(|one| (&one.key, one.has_value())));
        let keys = |wanted: bool| {
            let missing =
                last.iter().filter(|(key, has_value)| **has_value == wanted && !journal.has_key(key));
            Vec::from_iter(missing.map(|(key, _)| BASE64_STANDARD.encode(key)))
        };

        let record = json!({"type": "wal", "unverified": keys(true), "withoutValue": keys(false)});
        let has_incident = incidents.iter().any(|incident| incident.wal_entries.is_some());
        (has_incident || wal_problems.iter().flatten().next().is_some()).then_some(record)
    }

    fn json(&self) -> String {
        let Some(record) = self.wal_record() else { return self.coverage_json() };
        let incidents = self.findings.incidents.iter();
        let mut largest =
            Vec::from_iter(incidents.filter_map(|one| Some((one, one.wal_entries?.wal_indexes()?))));
        largest.sort_by_key(|(incident, _)| largest_first(incident));

        let undo = Vec::from_iter(largest.first().and(self.command_for_all_unverified()));
        let groups = largest.iter().take(MAX_WAL_RECORD_INCIDENTS).map(|(incident, indexes)| {
            json!({"indexes": indexes.to_string(), "missing": incident.missing, "undo": self.command_for(incident)})
        });
        let record = record
            .and(json!({"churn": self.findings.churn, "undo": undo, "groups": Value::from_iter(groups)}));
        format!("{record}\n{}", self.coverage_json())
    }

    pub fn coverage_json(&self) -> String {
        let Findings { coverage, incidents, searched_until, .. } = self.findings;
        // A script that runs these commands must not accept unverified values.
        let exact = incidents.iter().filter(|incident| incident.wal_entries.is_none());
        let commands = exact.filter_map(|incident| self.command_for(incident)).chain(self.other_commands());
        let mut notes = self.notes();
        notes.extend(self.findings.has_deletion_under_way().then(|| history::UNDER_WAY.to_owned()));

        let record = json!({
            "type": "coverage",
            "timeline": self.timeline.filter(|timeline| *timeline != 0),
            "firstRevision": coverage.searched.first,
            "lastRevision": coverage.searched.last,
            "oldestRevision": coverage.oldest_revision,
            "complete": coverage.problems.is_empty(),
            "problems": texts(&coverage.problems),
            "undo": Vec::from_iter(commands),
            "notes": notes,
            "incidents": Value::from_iter(incidents.iter().map(|incident| self.incident_json(incident))),
            "lastTime": searched_until.is_known().then(|| searched_until.latest.to_string()),
            "snapshot": self.saved_snapshot.map(|path| path.to_string_lossy()),
        });
        without_nulls(record).to_string()
    }

    fn incident_json(&self, incident: &Incident) -> Value {
        let (object, command_field) = match incident.wal_entries.and_then(Revisions::wal_indexes) {
            Some(indexes) => (json!({"revisions": "", "indexes": indexes.to_string()}), "unverifiedUndo"),
            None => (json!({"revisions": incident.revisions.to_string()}), "undo"),
        };
        let mut object = object.and(json!({
            "deleted": incident.keys.len(),
            "missing": incident.missing,
            "underWay": incident.under_way,
            "warnings": texts(&Vec::from_iter(incident.warnings())),
            "approximateTime": incident.approximate_time.map(|time| time.to_string()),
        }));
        if !incident.overwrites.is_empty() {
            let count: usize = incident.overwrites.iter().map(|overwrites| overwrites.keys.len()).sum();
            object = object.and(json!({"overwritten": count, "reverse": self.reversals_for(incident)}));
        }
        object.and(json!({command_field: self.command_for(incident)}))
    }
}

/// Returns the flags that choose some revisions, or without those, the unverified incidents. See [`shell_words`].
pub fn choice_flags(selection: &Selection, revisions: Option<Revisions>) -> Option<String> {
    let period =
        revisions.map_or("--accept-wal-values".to_owned(), |revisions| format!("--revisions {revisions}"));
    Some(format!("{} {period}", shell_words(selection)?))
}

/// Returns the commands that preview a reversal. Each begins with `undo`.
pub fn reversal_commands(undo: &str, overwrites: &Overwrites) -> Vec<String> {
    let revisions = overwrites.revisions;
    let command = |keys| Some(format!("{undo} {} --dry-run", choice_flags(keys, Some(revisions))?));
    overwrites.selections().iter().filter_map(command).collect()
}

fn largest_first(incident: &Incident) -> impl Ord + use<> {
    Reverse((incident.missing_lasting, incident.missing))
}

fn name_incidents(numbers: &[usize]) -> String {
    let first = Vec::from_iter(numbers.iter().take(MAX_NUMBERS_PER_ROW).map(usize::to_string)).join(", ");
    match numbers.len() {
        1 => format!("incident {first}"),
        ..=MAX_NUMBERS_PER_ROW => format!("incidents {first}"),
        count => format!("{count} incidents: {first}, ..."),
    }
}
