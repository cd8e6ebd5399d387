//! Prints the progress and the rows of a search.

use std::io::{self, BufWriter, Stdout, Write as _};
use std::num::NonZero;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use cli::progress::Progress;
use cli::text::printable_json;
use cli::{FlagSpec, Flags, Kind};
use history::{Action, Cause, Change, Findings, Purpose, Query, Revisions, Row, Shown, escaped};
use serde_json::json;
use similar::TextDiff;

use crate::failure::Failure;
use crate::json::{Fields as _, without_nulls};
use crate::print::exit_on_output_error;

pub const KEYS: FlagSpec = FlagSpec::new("keys", Kind::Bool, "list every key instead of counts");
pub const DIFF: FlagSpec = FlagSpec::new("diff", Kind::Bool, "show how each value changed");
pub const SHOW_SECRETS: FlagSpec =
    FlagSpec::new("show-secrets", Kind::Bool, "with --diff, also show Kubernetes Secrets");

/// Of more rows than this, only the newest are shown. Deletions are then left to the counts of their incidents.
const MAX_ROWS: usize = 30;
/// After this time, a diff is completed without looking for the shortest one.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a function that draws the progress of a search. Dropping it erases the bar.
pub fn progress_bar() -> impl FnMut(u64, u64) {
    let mut bar = Progress::start("searching", 0);
    move |done, total| bar.set(done, total)
}

pub struct Printer {
    is_json: bool,
    lists_keys: bool,
    shows_diff: bool,
    shows_secrets: bool,
    out: BufWriter<Stdout>,
}

impl Printer {
    pub fn new(flags: &Flags, is_json: bool) -> Self {
        Self {
            is_json,
            lists_keys: flags.bool(KEYS.name),
            shows_diff: flags.bool(DIFF.name),
            shows_secrets: flags.bool(SHOW_SECRETS.name),
            out: BufWriter::new(io::stdout()),
        }
    }

    pub fn purpose(&self) -> Purpose {
        if self.shows_diff { Purpose::Diff } else { Purpose::List }
    }

    /// Exits if the rows cannot be written.
    pub fn print(mut self, findings: &Findings, query: &Query) -> Result<(), Failure> {
        let count = findings.coverage.rows as usize;
        let mut hidden = 0;
        if count > MAX_ROWS && !(self.is_json || self.lists_keys || self.shows_diff) {
            hidden = if query.deletes_only { count } else { count - MAX_ROWS };
            let what =
                if query.deletes_only { "revisions have deletions" } else { "earlier changes are not shown" };
            self.line(&format!("{hidden} {what}. To list them, pass --keys."));
        }
        if hidden < count && !self.is_json {
            self.line(&format!("{:19}  {:9}  {:12}  CHANGE", "TIME (UTC)", "REVISION", "USER"));
        }
        findings.rows(query).skip(hidden).try_for_each(|row| self.row(&row)).map_err(Failure::error)?;

        if count > 0 && !self.is_json {
            self.line("");
        }
        self.out.flush().map_err(|error| exit_on_output_error(&error))
    }

    fn row(&mut self, row: &Row<'_>) -> io::Result<()> {
        if self.is_json {
            return row.changes.iter().try_for_each(|change| self.json(row, change));
        }

        let user = escaped(row.user.as_deref().unwrap_or("unknown"));
        let revisions =
            row.revisions.wal_indexes().map_or(row.revisions.to_string(), |index| format!("WAL {index}"));
        self.line(&format!("{:19}  {revisions:9}  {user:12}  {}", row.when, row.summary()));

        for change in &row.changes {
            if self.shows_diff {
                self.diff(row, change)?;
            } else if self.lists_keys && row.changes.len() > 1 {
                self.line(&format!("  {} {}", change.action.verb(), escaped(&change.key)));
            }
        }
        Ok(())
    }

    fn line(&mut self, line: &str) {
        if let Err(error) = writeln!(self.out, "{line}") {
            exit_on_output_error(&error);
        }
    }

    fn diff(&mut self, row: &Row<'_>, change: &Change) -> io::Result<()> {
        let sides = [row.before(change)?, row.after(change)?];
        for (mark, side) in ["---", "+++"].into_iter().zip(&sides) {
            let state = match side {
                Some(kv) => Revisions::only(kv.mod_revision).in_words(),
                None if mark == "---" && change.action != Action::Create => "not in the WAL".to_owned(),
                None => "absent".to_owned(),
            };
            self.line(&format!("{mark} {} ({state})", escaped(&change.key)));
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
        self.line(&diff);
        Ok(())
    }

    fn json(&mut self, row: &Row<'_>, change: &Change) -> io::Result<()> {
        let position = match row.revisions.wal_indexes() {
            Some(indexes) => json!({"type": "unverified-change", "index": indexes.last}),
            None => json!({"type": "change", "revision": row.revisions.last}),
        };
        let cause = match row.cause {
            Cause::Gap => json!({"cause": "gap", "firstRevision": row.revisions.first}),
            Cause::Lease => json!({"cause": "lease"}),
            Cause::Request | Cause::DeletedPrefix(_) => json!({"cause": "request"}),
        };
        let mut object = position
            .and(json!({"action": change.action.name(), "key": BASE64_STANDARD.encode(&change.key)}))
            .and(cause);

        if row.when.earliest == row.when.latest {
            object["time"] = json!(row.when.latest.to_string());
        } else if row.when.is_known() {
            object["earliestTime"] = json!(row.when.earliest.to_string());
            object["latestTime"] = json!(row.when.latest.to_string());
        }
        object = object.and(json!({"user": row.user.as_deref().filter(|user| !user.is_empty())}));

        if self.shows_diff {
            for (name, side) in [("before", row.before(change)?), ("after", row.after(change)?)] {
                let Some(kv) = side else { continue };
                let value = without_nulls(json!({
                    "modRevision": NonZero::new(kv.mod_revision.max(0)),
                    "lease": NonZero::new(kv.lease),
                    "bytes": kv.value.len(),
                }));
                object[name] = value.and(match Shown::of(&kv, self.shows_secrets) {
                    Shown::Secret { .. } | Shown::Encrypted { .. } if !self.shows_secrets => {
                        json!({"hidden": true})
                    }
                    _ => json!({"value": BASE64_STANDARD.encode(&kv.value)}),
                });
            }
        }
        self.line(&printable_json(object.to_string()));
        Ok(())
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
