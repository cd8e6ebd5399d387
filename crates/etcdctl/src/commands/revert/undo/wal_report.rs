//! Prints the deleted keys that only a WAL knows.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use cli::Flags;
use etcdutl::offline::history_output::{DIFF, SHOW_SECRETS, printable};
use gotext::json_writer::Object;
use history::{Findings, Revisions, Shown, WalFindings, WalGroup, count_keys, escaped};
use serde_json::json;

use super::sources::Sources;
use super::wal_restoration;
use crate::commands::revert::failed;
use crate::failure::Failure;
use crate::print::say;

pub const UNVERIFIED: &str = "These values are unverified. A WAL records requests without their results, so a value \
    may come from a write that failed or was denied.";
/// A longer list of keys begins with their groups, even if there is only one.
const MAX_SHORT_LIST: usize = 20;
const MAX_SHOWN_GROUPS: usize = 20;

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
        let groups = found.groups.iter().take(MAX_SHOWN_GROUPS).map(|group| {
            let undo = command_for(sources, found, group);
            json!({ "indexes": group.indexes.to_string(), "missing": group.keys.len(), "undo": undo })
        });
        let groups = json!(Vec::from_iter(groups));
        say(json_fields(found).raw("undo", json!(undo)).raw("groups", groups).end());
        return Ok(());
    }

    say(heading(found));
    if found.groups.len() > 1 || found.unverified.len() > MAX_SHORT_LIST {
        print_groups(sources, found);
    }

    keys_without_value(found).for_each(say);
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
            "{UNVERIFIED}\n{}\n  To restore all of them (add --dry-run for a preview, or --yes in a script):\n    {command}",
            intent_warning(found)
        ));
    }
    say("");
    Ok(())
}

fn print_groups(sources: &Sources, found: &WalFindings) {
    for (number, shown) in (1..).zip(found.groups.iter().take(MAX_SHOWN_GROUPS)) {
        say(group(found, number));
        say(match command_for(sources, found, shown) {
            Some(command) => format!("  To restore only this group:\n    {command}"),
            None => "  To restore only this group, run undo on a terminal, without --dry-run.".to_owned(),
        });
    }

    if let count @ 1.. = found.groups.len().saturating_sub(MAX_SHOWN_GROUPS) {
        say(format!("\nSmaller groups: {count}. Their keys are in the list below."));
    }
    say(if found.groups.len() > 1 { "\nOne accident can appear as several groups.\n" } else { "" });
}

fn command_for(sources: &Sources, found: &WalFindings, group: &WalGroup) -> Option<String> {
    found.selection_of(group).map(|selection| wal_restoration::command(sources, &selection))
}

/// Describes the group with this number, which starts at 1.
pub fn group(found: &WalFindings, number: usize) -> String {
    let WalGroup { indexes, keys, .. } = &found.groups[number - 1];
    let noun = if indexes.first == indexes.last { "index" } else { "indexes" };

    let mut lines =
        vec![format!("\nGroup {number}: WAL {noun} {indexes}: {} deleted", count_keys(keys.len()))];
    lines.extend(found.deletions.scope.describe(keys));
    lines.join("\n    ")
}

pub fn intent_warning(found: &WalFindings) -> String {
    let advice = match found.groups.len() {
        0 | 1 => "To leave them out, narrow the selection.".to_owned(),
        count => format!("These keys were deleted in {count} separate groups, which a search shows."),
    };
    format!("Keys that were deleted ON PURPOSE return too, because a WAL shows no intent. {advice}")
}

pub fn keys_without_value(found: &WalFindings) -> impl Iterator<Item = String> {
    found.without_value.iter().map(|key| format!("! {}   the WAL has no value", escaped(key)))
}

/// Counts the keys.
pub fn heading(found: &WalFindings) -> String {
    let counts = [
        (found.unverified.len(), "with an unverified value"),
        (found.without_value.len(), "without a value"),
        (found.churn, "of ordinary churn"),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let counts = Vec::from_iter(counts.map(|(count, what)| format!("{} {what}", count_keys(*count))));
    let counts = if counts.is_empty() { "no known key".to_owned() } else { counts.join(", ") };

    format!("Deleted in the compacted history according to the WAL, and absent now: {counts}.")
}

pub fn json_fields(found: &WalFindings) -> Object {
    let encode = |key: &Bytes| BASE64_STANDARD.encode(key);
    Object::new()
        .text("type", "wal")
        .raw("unverified", json!(Vec::from_iter(found.unverified.iter().map(encode))))
        .raw("withoutValue", json!(Vec::from_iter(found.without_value.iter().map(encode))))
        .raw("churn", found.churn)
}
