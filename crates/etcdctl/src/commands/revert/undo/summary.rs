//! Says what an undo would do, or has done.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use etcdutl::json::Fields as _;
use history::{Scope, count_keys};
use serde_json::{Value, json};

use crate::commands::revert::plan::{Account, Change, Plan};
use crate::commands::revert::write::Written;

pub fn intention(plan: &Plan) -> String {
    let count = |sign| plan.changes.iter().filter(|change| change.action().0 == sign).count();
    let update = if plan.account.is_some() { "cancel the deletion of" } else { "change" };
    let counts = [
        ("re-create", count('+')),
        (update, count('~')),
        ("delete", count('-')),
        ("skip", plan.skipped.len()),
    ];
    let steps = counts.into_iter().filter(|(_, count)| *count > 0);
    let steps = Vec::from_iter(steps.map(|(verb, count)| format!("{verb} {}", count_keys(count))));

    match &steps[..] {
        [] => "The undo would change nothing".to_owned(),
        [only] => format!("The undo would {only}"),
        [others @ .., last] => format!("The undo would {} and {last}", others.join(", ")),
    }
}

/// `written` is `None` unless the undo was confirmed.
pub fn text(plan: &Plan, scope: &Scope, written: Option<&Written>) -> String {
    let mut text = match written {
        _ if plan.changes.is_empty() && plan.is_complete() && plan.account.is_none() => {
            "Nothing to undo: these revisions did not change the selected keys, or the keys have their earlier values again.".to_owned()
        }
        None => format!("{}. Nothing was written.", intention(plan)),
        Some(written) if !written.is_all_of(plan) => {
            return format!(
                "The cluster has confirmed only {} of {}. Once the error below is resolved, run the command again to complete the undo.",
                written.keys,
                count_keys(plan.changes.len())
            );
        }
        Some(written) => result(plan, written),
    };

    let revisions = written.and_then(|written| written.revisions);
    if let Some(Account { present, outside, churn, .. }) = &plan.account {
        let counts =
            [("Present again", *present), ("Outside this undo", outside.len()), ("Ordinary churn", *churn)];
        for (label, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            text += &format!(" {label}: {count}.");
        }
        text.extend(
            scope.describe(outside).iter().map(|kind| format!("\nDeleted outside this undo: {kind}")),
        );
    } else if let Some(revisions) = revisions {
        text += &format!(" To reverse this, preview an undo of --revisions {revisions}.");
    }

    if revisions.is_some() && !plan.unverified.is_empty() {
        text += "\nThe restored values are unverified: check them.";
    }
    text
}

/// Counts the keys of a plan that was written completely.
fn result(plan: &Plan, written: &Written) -> String {
    let is_deleted = |change: &&Change| change.then.is_none() && !written.superseded.contains(&change.key);
    let deleted = plan.changes.iter().filter(is_deleted).count();
    let skipped = plan.skipped.len();

    let mut text = match (written.keys - deleted, deleted) {
        (0, 0) if skipped == 0 => return "Nothing was restored.".to_owned(),
        (0, 0) => return format!("Nothing was restored: skipped {}.", count_keys(skipped)),
        (0, _) => format!("Deleted {}", count_keys(deleted)),
        (restored, 0) => format!("Restored {}", count_keys(restored)),
        (restored, _) => format!("Restored {}, deleted {deleted}", count_keys(restored)),
    };
    if skipped > 0 {
        text += &format!(", skipped {skipped}");
    }
    text + "."
}

/// `start` has the fields that say what was chosen.
pub fn json(start: Value, plan: &Plan, is_dry_run: bool, written: &Written) -> String {
    let encoded = |key| BASE64_STANDARD.encode(key);
    let superseded = Vec::from_iter(written.superseded.iter().map(encoded));
    let mut object = plan.add_json_fields(start.and(json!({"dryRun": is_dry_run}))).and(json!({
        "restored": written.keys,
        "writtenRevisions": written.revisions.map(|revisions| revisions.to_string()),
        "superseded": (!superseded.is_empty()).then_some(superseded),
    }));
    if let Some(Account { present, different, outside, churn, .. }) = &plan.account {
        object = object.and(json!({
            "presentAgain": present,
            "different": Vec::from_iter(different.iter().map(encoded)),
            "outside": outside.len(),
            "churn": churn,
            "problems": Vec::from_iter(plan.doubts.0.values().flatten()),
        }));
    }
    object.to_string()
}
