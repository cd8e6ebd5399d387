//! An undo with the unverified values that only a WAL has.
//!
//! Invariants:
//! - It only creates keys.
//! - It needs [`FLAG`] or an answer to [`QUESTION`], besides the consent that every undo needs.

use cli::{FlagSpec, Kind};
use history::{Revisions, Selection, WalFindings, count_keys};
use serde_json::json;

use super::outcome::Choice;
use super::sources::Sources;
use super::{Undo, restoration, summary, wal_report};
use crate::commands::revert::kubernetes;
use crate::commands::revert::plan::{Plan, Skip};
use crate::commands::revert::write::{Consent, Written};
use crate::failure::Failure;

pub const FLAG: FlagSpec = FlagSpec::new(
    "accept-wal-values",
    Kind::Bool,
    "re-create the deleted keys that only --source-wal-dir has, with their unverified last values",
);
pub const QUESTION: &str = "Do you accept these unverified values?";

/// Returns the command that restores the unverified values of these keys.
pub fn command(sources: &Sources, selection: &Selection) -> String {
    format!("{} --{}", sources.search_command("undo", selection), FLAG.name)
}

pub async fn plan(undo: &Undo, found: &WalFindings) -> Result<Plan, Failure> {
    // The plan must not count on a namespace or an owner that it will not write.
    let mut choice = Choice::new(&found.deletions, Revisions::ALL)?;
    choice.keys.retain(|chosen| found.unverified.contains(&chosen.value.key));
    choice.keeps_terminating = true;
    let (mut plan, now) = restoration::compare_with_cluster(undo, &choice).await?;
    assert!(
        plan.changes.iter().all(|change| change.mod_revision == 0),
        "an unverified value replaces no key"
    );

    // Without an account, the preview names every key.
    for key in plan.account.take().into_iter().flat_map(|account| account.different) {
        plan.skipped.extend(now.get(&key).map(|kv| (key, Skip::Written { revision: kv.mod_revision })));
    }

    kubernetes::prepare(&mut plan, &found.deletions.scope, &now)?;
    if !plan.changes.is_empty() {
        plan.warnings.extend([wal_report::UNVERIFIED.to_owned(), wal_report::intent_warning(found)]);
    }
    plan.doubts.append(&mut plan.unchecked);
    plan.doubts.extend(found.problems.iter().cloned());
    if let count @ 1.. = found.without_value.len() {
        plan.doubts
            .insert(format!("The WAL has no value of {}. An older --snapshot may have.", count_keys(count)));
    }
    Ok(plan)
}

/// `written` is `None` unless the undo was confirmed.
pub fn summary(undo: &Undo, found: &WalFindings, plan: &Plan, written: Option<&Written>) -> String {
    let restored = written.map_or(0, |written| written.keys);
    if undo.is_json {
        let object = wal_report::json_fields(found).raw("dryRun", undo.consent == Consent::DryRun);
        return plan
            .add_json_fields(object)
            .raw("restored", restored)
            .raw("problems", json!(plan.doubts))
            .end();
    }

    let mut text = summary::text(plan, written);
    if found.not_chosen > 0 {
        text += &format!(" Outside the chosen groups: {}.", found.not_chosen);
    }
    if restored > 0 {
        text += "\nThe restored values are unverified: check them, and whether any of these keys was deleted on purpose.";
    }
    text
}
