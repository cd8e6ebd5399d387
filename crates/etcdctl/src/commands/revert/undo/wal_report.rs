//! Prints the deleted keys that only a WAL knows.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use cli::Flags;
use etcdutl::offline::history_output::{DIFF, SHOW_SECRETS, printable};
use history::{Findings, Revisions, Shown, WalFindings, count_keys, escaped};
use serde_json::json;

use super::sources::Sources;
use super::wal_restoration;
use crate::commands::revert::failed;
use crate::failure::Failure;
use crate::print::say;

pub const WARNING: &str = "These values are unverified. A WAL records requests without their results, so a value may \
    come from a write that failed or was denied. The list also has keys that were deleted on purpose, at any time: to \
    leave them out, narrow the selection.";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    Keys,
    Values,
    ValuesAndSecrets,
}

impl Detail {
    pub fn from_flags(flags: &Flags) -> Self {
        if !flags.bool(DIFF.name) {
            Self::Keys
        } else if flags.bool(SHOW_SECRETS.name) {
            Self::ValuesAndSecrets
        } else {
            Self::Values
        }
    }
}

/// Prints what the search has found in the WAL alone, if anything, and marks its findings as incomplete.
pub fn print(
    sources: &Sources,
    findings: &mut Findings,
    detail: Detail,
    is_json: bool,
) -> Result<(), Failure> {
    let Some(found) = &sources.wal_findings else { return Ok(()) };
    if let count @ 1.. = found.unverified.len() + found.without_value.len() {
        findings.coverage.problems.push(format!("the WAL's record of {} is unverified", count_keys(count)));
    }
    findings.coverage.problems.extend(found.problems.iter().cloned());

    let command = wal_restoration::command(sources, &found.deletions.scope.selection);
    if is_json {
        let undo = Vec::from_iter((!found.unverified.is_empty()).then_some(command));
        say(format!("{{{},\"undo\":{}}}", json_fields(found), json!(undo)));
        return Ok(());
    }

    say(heading(found));
    for deletion in found.deletions.all.iter().filter(|deletion| found.unverified.contains(&deletion.key)) {
        say(format!("? {}   unverified: deleted at WAL index {}", escaped(&deletion.key), deletion.began));
        if detail != Detail::Keys {
            let value = deletion.value(Revisions::ALL).map_err(failed)?;
            let text = Shown::of(&value, detail == Detail::ValuesAndSecrets).into_text();
            printable(&text).lines().for_each(|line| say(format!("  | {line}")));
        }
    }

    if !found.unverified.is_empty() {
        say(format!(
            "{WARNING}\n  To restore them (add --dry-run for a preview, or --yes in a script):\n    {command}"
        ));
    }
    say("");
    Ok(())
}

/// Counts the keys, and names those that cannot be restored.
pub fn heading(found: &WalFindings) -> String {
    let counts = [
        (found.unverified.len(), "with an unverified value"),
        (found.without_value.len(), "without a value"),
        (found.churn, "of ordinary churn"),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let counts = Vec::from_iter(counts.map(|(count, what)| format!("{} {what}", count_keys(*count))));
    let counts = if counts.is_empty() { "no known key".to_owned() } else { counts.join(", ") };

    let mut text =
        format!("Deleted in the compacted history according to the WAL, and absent now: {counts}.");
    text.extend(found.without_value.iter().map(|key| format!("\n! {}   the WAL has no value", escaped(key))));
    text
}

pub fn json_fields(found: &WalFindings) -> String {
    let encode = |key: &Bytes| BASE64_STANDARD.encode(key);
    format!(
        "\"type\":\"wal\",\"unverified\":{},\"withoutValue\":{},\"churn\":{}",
        json!(Vec::from_iter(found.unverified.iter().map(encode))),
        json!(Vec::from_iter(found.without_value.iter().map(encode))),
        found.churn
    )
}
