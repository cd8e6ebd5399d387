//! `backup revert` and [`undo`] write earlier values back to a running cluster.
//!
//! An undo concerns a range of revisions. A revert reverses all changes from a point until now. `import` shares
//! their plan, preview and writing.
//!
//! Invariants:
//! - Only the changes of the [`plan`] are written, and the plan is shown first.
//! - A key is written only if it has not changed since it was read. `revert --force` is the one exception.
//! - Nobody gains or loses a lock, unless the user names its key. A key with a lease is only ever re-created, by an undo
//!   of deletions, and not if it is named like a lock.
//! - Quota rules are never written: like users and roles, they are settings of the cluster.

mod kubernetes;
pub(super) mod live;
mod local_replay;
mod past;
pub(super) mod plan;
mod plugin;
mod preview;
pub(super) mod schedule;
pub mod undo;
pub(super) mod write;

use cli::text::printable_json;
use cli::{FlagSpec, Flags, Kind};
use client::internal::with_prefix;
use client::proto::retcdpb::BackupReadRequest;
use etcdutl::json::Fields as _;
use history::{Scope, Selection, Selector, count_keys};
use local_replay::LocalReplay;
pub use local_replay::read_identities;
use plan::{Plan, Rules, Skip};
use serde_json::json;
use write::Consent;

use super::backup::is_json;
use crate::failure::{ERROR, Failure, INCOMPLETE};
use crate::print::say;
use crate::session::Session;

pub const IDENTITY: FlagSpec = FlagSpec::path(
    "identity",
    "file with the age private key of an encrypted archive. The key is not sent to a member",
);
pub const SCRATCH_DIR: FlagSpec =
    FlagSpec::path("scratch-dir", "directory for replaying the archive (default: $TMPDIR, or /tmp)");
pub const ALLOW_UNVERIFIED: FlagSpec = FlagSpec::new(
    "allow-unverified",
    Kind::Bool,
    "use old values from a replay that could not be verified, or from before a gap in the history",
);
pub const CONTROLLERS_STOPPED: FlagSpec = FlagSpec::new(
    "controllers-stopped",
    Kind::Bool,
    "confirm that the Kubernetes controllers are stopped; --yes requires it for more than 100 keys, or if no order of writing is safe",
);
pub const DRY_RUN: FlagSpec =
    FlagSpec::new("dry-run", Kind::Bool, "show what would change, without changing anything");
pub const YES: FlagSpec = FlagSpec::new("yes", Kind::Bool, "do not ask for confirmation");

pub async fn revert(session: &mut Session) -> Result<(), Failure> {
    let flags = session.flags();
    let prefix = flags.bytes("prefix");
    let wanted = point(flags, &prefix)?;
    let mut scope = Scope::new(Selection(vec![Selector::Prefix(prefix)]));
    let is_unguarded = flags.bool("force");
    let are_controllers_stopped = flags.bool(CONTROLLERS_STOPPED.name);
    let consent = Consent::from_flags(flags)?;
    let replay = LocalReplay::from_flags(flags)?;

    let (settings, client) = session.open().await?;
    let is_json = is_json(&settings)?;
    let without_timeout = settings.limited_if_asked(&client);
    let then = past::read(&without_timeout, &wanted, &scope, &replay).await?;
    let now = live::at_revision(&without_timeout, &scope, 0).await?.ok_or_else(live::compacted_meanwhile)?;

    live::find_roots(&without_timeout, &mut scope).await?;
    then.keys.iter().chain(&now).for_each(|(key, kv)| scope.roots.learn(key, &kv.value));

    let mut plan = Plan { is_unguarded, ..Plan::new(&then.keys, &now, &now, &Rules::new(&scope)) };
    kubernetes::prepare(&mut plan, &scope, &now)?;
    let total = plan.changes.len();
    plan.show(&scope, is_json, consent, true);
    // The user may lack the permission to read beyond the prefix.
    let orphans = kubernetes::find_orphans(&without_timeout, &plan, &scope).await;
    if let Some(problem) = live::unless_denied(orphans)? {
        eprintln!("Warning: {problem}.");
    }

    let mut written = write::Written::default();
    let mut result = Ok(());
    let question = kubernetes::require_stopped_controllers(&plan, consent, are_controllers_stopped)?;
    if total > 0 && consent.obtain(&format!("This reverts {}. {question}", count_keys(total))).await? {
        result = written.write(&settings, &client, &plan).await;
        cli::progress::clear();
    }

    let done = written.keys;
    if is_json {
        let object = json!({"revision": then.revision, "dryRun": consent == Consent::DryRun});
        say(printable_json(plan.add_json_fields(object).and(json!({"reverted": done})).to_string()));
    } else if total == 0 && !plan.skipped.is_empty() {
        say(format!("Nothing can be reverted: skipped {}.", count_keys(plan.skipped.len())));
    } else if total == 0 {
        say(if plan.has_quota_rules { "No other key changed." } else { "Nothing changed since that point." });
    } else if written.is_all_of(&plan) && !plan.skipped.is_empty() {
        say(format!("Reverted {}, skipped {}", count_keys(done), plan.skipped.len()));
    } else if written.is_all_of(&plan) {
        say(format!("Reverted {}", count_keys(done)));
    } else if done > 0 {
        say(format!("Reverted only {done} of {total} keys"));
    }
    result?;

    // Skipping locks is part of a revert, but a lasting key that stays wrong is not.
    if plan.skipped.iter().any(|(_, skip)| *skip == Skip::GainedLease) {
        return Err(Failure::silent(INCOMPLETE));
    }
    Ok(())
}

/// Builds the read request from the flags.
fn point(flags: &Flags, prefix: &[u8]) -> Result<BackupReadRequest, Failure> {
    let (key, range_end) = with_prefix(prefix.to_vec());
    let mut wanted = BackupReadRequest { key, range_end, ..BackupReadRequest::default() };
    let given: Vec<_> =
        ["to-revision", "to-time", "to-mark"].into_iter().filter(|name| flags.is_given(name)).collect();
    match given[..] {
        ["to-revision"] => wanted.revision = i64::try_from(flags.uint("to-revision")).unwrap_or(i64::MAX),
        ["to-time"] => {
            let text = flags.text("to-time");
            let refuse = |reason| Failure::arguments(format!("--to-time {reason}"));
            wanted.time = cli::time::millis(&text).map_err(refuse)?;
        }
        ["to-mark"] => wanted.mark = flags.text("to-mark"),
        _ => {
            return Err(Failure::arguments(
                "specify the target with exactly one of --to-revision, --to-time and --to-mark",
            ));
        }
    }
    if wanted.revision == 0 && wanted.time == 0 && wanted.mark.is_empty() {
        return Err(Failure::arguments(format!("--{}: the value must not be zero or empty", given[0])));
    }
    Ok(wanted)
}

fn failed(error: impl ToString) -> Failure {
    Failure::new(ERROR, error)
}
