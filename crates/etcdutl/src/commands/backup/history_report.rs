//! Prints what a search has covered, its incidents, and the commands that undo them.

use std::path::Path;

use history::{Findings, Incident, Revisions, Suggestion, When, count_keys};

use super::output::texts;
use super::selection::shell_words;
use crate::failure::{Failure, INCOMPLETE};
use crate::json::{Object, array};
use crate::print::write_stdout;

pub struct Report<'a> {
    pub findings: &'a Findings,
    pub timeline: Option<u64>,
    pub saved_snapshot: Option<&'a Path>,
    /// The start of an undo command that reads the same sources.
    pub undo: String,
    /// Whether the commands end with `--dry-run`.
    pub suggests_previews: bool,
}

impl Report<'_> {
    /// Returns the exit status of the search.
    pub fn print(&self, is_json: bool) -> Result<(), Failure> {
        write_stdout(&(if is_json { self.json() } else { self.text() } + "\n"));
        match self.findings.coverage.problems.is_empty() {
            true => Ok(()),
            false => Err(Failure { code: INCOMPLETE, text: None }),
        }
    }

    /// Says where the search begins and ends, and what it lacks.
    pub fn coverage(&self) -> String {
        let Findings { coverage, journal, searched_until, is_current, .. } = self.findings;
        let Revisions { first, last } = coverage.searched;
        let time = |when: When| if when.is_known() { format!(" ({when} UTC)") } else { String::new() };

        let mut lines = Vec::new();
        if self.findings.is_empty() {
            lines.push("No matching changes were found.".to_owned());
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
            lines.push(format!(
                "The search ends at revision {last}{}. Later changes are not shown.",
                time(*searched_until)
            ));
        }

        if self.findings.has_earlier {
            lines.push(
                "To search earlier revisions, pass --since, or `--revisions 1-` to the history command."
                    .to_owned(),
            );
        } else if first > 2 {
            lines.push(
                "Earlier revisions are compacted. To search them, give etcdctl an older --snapshot and --source-wal-dir, or --archive."
                    .to_owned(),
            );
        }
        lines.extend(coverage.problems.iter().map(|problem| format!("INCOMPLETE: {problem}")));
        lines.extend(self.notes());
        lines.join("\n")
    }

    /// Describes the incident with this number, which starts at 1.
    pub fn incident(&self, number: usize) -> String {
        let incident = &self.findings.incidents[number - 1];
        let mut lines = vec![format!("\nIncident {number}: {}", incident.summary())];
        lines.extend(self.findings.deletions.scope.describe(&incident.keys));
        lines.extend(incident.warnings().map(str::to_owned));
        lines.join("\n    ")
    }

    fn notes(&self) -> Vec<String> {
        let Findings { coverage, journal, churn, present_again, .. } = self.findings;
        let counts = [
            (*churn, "Deleted by ordinary churn (Events, Lease objects, expired keys, replaced Pods)"),
            (*present_again, "Deleted, but present again with the same value or UID"),
            (journal.count_encrypted(), "Encrypted, and so unchecked for a deletion that is under way"),
        ];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);

        let withheld = coverage.suggestions.iter().filter_map(|suggestion| match suggestion {
            Suggestion::Withheld(reason) => Some(reason.clone()),
            Suggestion::Undo { .. } => None,
        });
        counts.map(|(count, what)| format!("{what}: {}.", count_keys(count))).chain(withheld).collect()
    }

    fn command(&self, mode: &str, revisions: Revisions) -> String {
        let selection = shell_words(&self.findings.deletions.scope.selection);
        let preview = if self.suggests_previews { " --dry-run" } else { "" };
        format!("{}{mode} {selection} --revisions {revisions}{preview}", self.undo)
    }

    fn command_for(&self, incident: &Incident) -> Option<String> {
        incident.is_verified.then(|| self.command(" --deletes-only", incident.revisions))
    }

    fn other_commands(&self) -> impl Iterator<Item = String> {
        self.findings.coverage.suggestions.iter().filter_map(|suggestion| match suggestion {
            Suggestion::Undo { revisions, .. } => Some(self.command("", *revisions)),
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
        for (number, incident) in (1..).zip(incidents) {
            lines.push(self.incident(number));
            lines.extend(self.command_for(incident).map(|command| format!("  {heading}\n    {command}")));
        }
        if incidents.len() > 1 {
            lines.push(
                "\nOne accident can appear as several incidents. To undo them together, widen --revisions."
                    .to_owned(),
            );
        }
        lines.join("\n")
    }

    fn json(&self) -> String {
        let Findings { coverage, incidents, searched_until, .. } = self.findings;
        let commands =
            incidents.iter().filter_map(|incident| self.command_for(incident)).chain(self.other_commands());
        let mut notes = self.notes();
        notes.extend(self.findings.has_deletion_under_way().then(|| history::UNDER_WAY.to_owned()));

        let mut object = Object::new()
            .text("type", "coverage")
            .number("timeline", self.timeline.unwrap_or_default())
            .raw("firstRevision", coverage.searched.first)
            .raw("lastRevision", coverage.searched.last)
            .raw("oldestRevision", coverage.oldest_revision)
            .raw("complete", coverage.problems.is_empty())
            .raw("problems", texts(&coverage.problems))
            .raw("undo", texts(&Vec::from_iter(commands)))
            .raw("notes", texts(&notes))
            .raw("incidents", array(incidents.iter().map(|incident| self.incident_json(incident))));
        if searched_until.is_known() {
            object = object.text("lastTime", searched_until.latest.to_string());
        }
        if let Some(path) = self.saved_snapshot {
            object = object.text("snapshot", path.to_string_lossy());
        }
        object.end()
    }

    fn incident_json(&self, incident: &Incident) -> String {
        let object = Object::new()
            .text("revisions", incident.revisions.to_string())
            .raw("deleted", incident.keys.len())
            .raw("missing", incident.missing)
            .raw("underWay", incident.under_way)
            .raw("warnings", texts(&Vec::from_iter(incident.warnings())));
        match self.command_for(incident) {
            Some(command) => object.text("undo", command).end(),
            None => object.end(),
        }
    }
}
