//! Prints the results of `backup history` as they are found.

use std::io::{self, BufWriter, Stdout, Write as _};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use cli::progress::{self, Progress};
use history::{Cause, Change, Coverage, Revisions, Row, Shown, Sink, Suggestion, escaped};
use similar::TextDiff;

use super::output::{is_json, texts};
use super::selection::shell_words;
use crate::commands::Invocation;
use crate::json::Object;
use crate::print::{exit_on_output_error, write_stdout};

/// After this time, a diff is completed without looking for the shortest one.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Printer {
    is_json: bool,
    lists_keys: bool,
    shows_diff: bool,
    shows_secrets: bool,
    has_heading: bool,
    out: BufWriter<Stdout>,
    output_error: Option<io::Error>,
    /// The bar of the current interval, and its position.
    bar: Option<(Progress, u64)>,
}

impl Sink for Printer {
    fn row(&mut self, row: &Row<'_>) -> io::Result<()> {
        progress::clear();
        if self.is_json {
            return row.changes.iter().try_for_each(|change| self.line(&self.json(row, change)?));
        }

        if !std::mem::replace(&mut self.has_heading, true) {
            self.line(&format!("{:19}  {:9}  {:12}  CHANGE", "TIME (UTC)", "REVISION", "USER"))?;
        }
        let user = escaped(row.user.as_deref().unwrap_or("unknown"));
        self.line(&format!(
            "{:19}  {:9}  {user:12}  {}",
            row.when,
            row.revisions.to_string(),
            row.summary()
        ))?;

        for change in &row.changes {
            if self.shows_diff {
                self.diff(row, change)?;
            } else if self.lists_keys {
                self.line(&format!("  {} {}", change.action.verb(), escaped(&change.key)))?;
            }
        }
        Ok(())
    }

    fn progress(&mut self, done: u64, total: u64) {
        self.flush();
        match self.bar.as_mut().filter(|_| done > 0) {
            Some((bar, shown)) => bar.advance(done.saturating_sub(std::mem::replace(shown, done))),
            None => self.bar = Some((Progress::start("searching", total), 0)),
        }
    }
}

impl Printer {
    pub fn new(invocation: &Invocation) -> Self {
        let flags = &invocation.flags;
        Self {
            is_json: is_json(invocation),
            lists_keys: flags.bool("keys"),
            shows_diff: flags.bool("diff"),
            shows_secrets: flags.bool("show-secrets"),
            has_heading: false,
            out: BufWriter::new(io::stdout()),
            output_error: None,
            bar: None,
        }
    }

    fn line(&mut self, line: &str) -> io::Result<()> {
        writeln!(self.out, "{line}").map_err(|error| self.output_error.insert(error).kind().into())
    }

    fn flush(&mut self) {
        self.output_error = self.output_error.take().or(self.out.flush().err());
    }

    /// Exits if the rows could not be written.
    pub fn finish_rows(&mut self) {
        self.bar = None;
        self.flush();
        if let Some(error) = &self.output_error {
            exit_on_output_error(error);
        }
    }

    fn diff(&mut self, row: &Row<'_>, change: &Change) -> io::Result<()> {
        let sides = [row.before(change)?, row.after(change)?];
        for (mark, side) in ["---", "+++"].into_iter().zip(&sides) {
            let state =
                side.as_ref().map_or("absent".to_owned(), |kv| format!("revision {}", kv.mod_revision));
            self.line(&format!("{mark} {} ({state})", escaped(&change.key)))?;
        }

        let shown = sides.map(|side| side.map(|kv| Shown::of(&kv, self.shows_secrets)));
        let is_opaque = !matches!(shown[0], None | Some(Shown::Text(_)));
        let [old, new] =
            shown.map(|side| side.map_or_else(String::new, |value| printable(&value.into_text()) + "\n"));
        let diff = match is_opaque && old == new {
            true => format!("-{old}+{new}"),
            false => {
                TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(&old, &new).unified_diff().to_string()
            }
        };
        self.line(&diff)
    }

    fn json(&self, row: &Row<'_>, change: &Change) -> io::Result<String> {
        let mut object = Object::new().text("type", "change").raw("revision", row.revisions.last);
        object = object.text("action", change.action.name()).text("key", BASE64_STANDARD.encode(&change.key));
        object = match row.cause {
            Cause::Gap => object.text("cause", "gap").raw("firstRevision", row.revisions.first),
            Cause::Lease => object.text("cause", "lease"),
            Cause::Request | Cause::DeletedPrefix(_) => object.text("cause", "request"),
        };

        if row.when.earliest == row.when.latest {
            object = object.text("time", row.when.latest.to_string());
        } else if row.when.is_known() {
            object = object
                .text("earliestTime", row.when.earliest.to_string())
                .text("latestTime", row.when.latest.to_string());
        }
        if let Some(user) = &row.user {
            object = object.text("user", user);
        }

        if self.shows_diff {
            for (name, side) in [("before", row.before(change)?), ("after", row.after(change)?)] {
                let Some(kv) = side else { continue };
                let value = Object::new()
                    .raw("modRevision", kv.mod_revision)
                    .number("lease", kv.lease)
                    .raw("bytes", kv.value.len());
                let value = match Shown::of(&kv, self.shows_secrets) {
                    Shown::Secret { .. } | Shown::Encrypted { .. } if !self.shows_secrets => {
                        value.flag("hidden", true)
                    }
                    _ => value.text("value", BASE64_STANDARD.encode(&kv.value)),
                };
                object = object.raw(name, value.end());
            }
        }
        Ok(object.end())
    }

    /// Prints what was searched. `undo` is the start of the suggested commands.
    pub fn coverage(&self, coverage: &Coverage, timeline: u64, undo: &str) {
        let Coverage {
            searched: Revisions { first, last }, searched_from, oldest_revision, problems, ..
        } = coverage;
        let mut commands = Vec::new();
        let mut notes = Vec::new();
        for suggestion in &coverage.suggestions {
            match suggestion {
                Suggestion::Undo { selection, revisions } => commands
                    .push(format!("{undo} {} --revisions {revisions} --dry-run", shell_words(selection))),
                Suggestion::Withheld(reason) => notes.push(reason.clone()),
            }
        }

        if self.is_json {
            let object =
                Object::new().text("type", "coverage").raw("timeline", timeline).raw("firstRevision", first);
            let object = object
                .raw("lastRevision", last)
                .raw("oldestRevision", oldest_revision)
                .raw("complete", problems.is_empty());
            let object = object
                .raw("problems", texts(problems))
                .raw("undo", texts(&commands))
                .raw("notes", texts(&notes));
            return write_stdout(&(object.end() + "\n"));
        }

        let mut lines =
            vec![if coverage.rows == 0 { "No matching changes were found." } else { "" }.to_owned()];
        let from = if searched_from.is_known() {
            format!(", from the full backup of {searched_from}")
        } else {
            String::new()
        };
        let verdict = if problems.is_empty() { " No gaps." } else { "" };
        lines.push(match first <= last {
            true => format!("Searched revisions {first} to {last}{from}.{verdict}"),
            false => format!("The archive has no readable changes after revision {last}."),
        });
        lines.extend(problems.iter().map(|problem| format!("INCOMPLETE: {problem}")));
        if *first > oldest_revision + 1 {
            lines.push(format!(
                "The archive begins at revision {oldest_revision}. To search all of it, pass --revisions 1-"
            ));
        }

        lines.extend(notes);
        if !commands.is_empty() {
            lines.push(format!("To preview an undo:\n  {}", commands.join("\n  ")));
        }
        write_stdout(&(lines.join("\n") + "\n"));
    }
}

/// Escapes the characters that could control a terminal.
fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match gotext::is_printable(character) || matches!(character, '\n' | '\t') {
            true => out.push(character),
            false => out.extend(character.escape_default()),
        }
    }
    out
}
