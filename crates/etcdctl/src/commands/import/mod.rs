//! `import` gives keys the values of an export or of a directory. It shows and writes its plan as the undo does.
//!
//! Invariants:
//! - The whole input is checked before the first write.
//! - Only what differs is written, so a second run completes an interrupted one.
//! - A key is written only if it has not changed since it was compared.
//! - Keys with a lease, on either side, and retcd's own keys are neither written nor deleted.
//! - No key is deleted before all values are written.

mod compare;
mod directory;
mod input;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use cli::text::{printable, printable_json};
use cli::{FlagSpec, Kind};
use compare::{Comparison, compare};
use etcdutl::json::Fields as _;
use history::Scope;
use input::Input;
use serde_json::json;

use super::backup::is_json;
use super::revert::write::{Consent, Written};
use super::revert::{DRY_RUN, YES};
use crate::failure::{DIFFERENT, Failure, INVALID_INPUT};
use crate::print::say;
use crate::session::Session;

pub const FLAGS: &[FlagSpec] = &[
    FlagSpec::new("prefix", Kind::Text, "prefix of the keys in the cluster"),
    FlagSpec::new("source-prefix", Kind::Text, "prefix of the keys in the input, which --prefix replaces"),
    FlagSpec::new("prune", Kind::Bool, "delete the keys under --prefix that the input lacks"),
    FlagSpec::new("trim-newline", Kind::Bool, "remove one final LF or CRLF from each file of a directory"),
    FlagSpec::new("allow-empty-values", Kind::Bool, "accept an export in which all values are empty"),
    FlagSpec::new("keys", Kind::Bool, "list each key that differs or is skipped, as --dry-run does"),
    DRY_RUN,
    YES,
];

pub async fn import(session: &mut Session) -> Result<(), Failure> {
    let flags = session.flags();
    let prunes = flags.bool("prune");
    if prunes && flags.bytes("prefix").is_empty() {
        return Err(Failure::arguments("--prune requires a --prefix that is not empty"));
    }
    // `--prefix /app` would also prune `/apple/`, and `--source-prefix /ap` would replace `name` by `p/name`.
    for flag in ["prefix", "source-prefix"] {
        if prunes && flags.is_given(flag) && !ends_in_separator(&flags.bytes(flag)) {
            return Err(Failure::arguments(format!(
                "--prune could delete the wrong keys, because --{flag} also matches longer prefixes: end it with a separator, such as /"
            )));
        }
    }

    let is_dry_run = flags.bool(DRY_RUN.name);
    let lists_keys = is_dry_run || flags.bool("keys");
    let consent = if prunes || is_dry_run { Consent::from_flags(flags)? } else { Consent::Given };

    let input = Input::read(Path::new(OsStr::from_bytes(&session.invocation.args[0])), flags)?;
    if prunes && !input.has_values() {
        return Err(invalid(
            "all keys of the input are skipped, so --prune would empty the prefix: check the input",
        ));
    }

    let (settings, client) = session.open().await?;
    let is_json = is_json(&settings)?;
    let comparison = compare(&settings, &client, input, prunes).await?;
    let plan = &comparison.plan;
    plan.show(&Scope::default(), is_json, consent, lists_keys);

    let question = format!("{}. Continue?", comparison.intention());
    let is_confirmed = !plan.changes.is_empty() && consent.obtain(&question).await?;
    let mut written = Written::default();
    let mut result = Ok(());
    if is_confirmed {
        result = written.write(&settings, &client, plan).await;
        cli::progress::clear();
    }

    if is_json {
        let counts = json!({"unchanged": comparison.unchanged, "written": written.keys});
        say(printable_json(plan.add_json_fields(json!({"dryRun": is_dry_run})).and(counts).to_string()));
    } else {
        say(comparison.summary(is_confirmed.then_some(&written)));
    }
    result?;

    if written.is_all_of(plan) { Ok(()) } else { Err(Failure::silent(DIFFERENT)) }
}

impl Comparison {
    fn count(&self, sign: char) -> usize {
        self.plan.changes.iter().filter(|change| change.action().0 == sign).count()
    }

    fn intention(&self) -> String {
        format!("{} to create, {} to change, {} to delete", self.count('+'), self.count('~'), self.count('-'))
    }

    /// `written` is `None` unless the import was confirmed.
    fn summary(&self, written: Option<&Written>) -> String {
        let rest = format!("{} unchanged, {} skipped", self.unchanged, self.plan.skipped.len());
        match written {
            None if self.plan.changes.is_empty() => format!("No differences: {rest}."),
            None => format!("Nothing was written: {}, {rest}.", self.intention()),
            Some(written) if written.is_all_of(&self.plan) => format!(
                "Imported: {} created, {} changed, {} deleted, {rest}.",
                self.count('+'),
                self.count('~'),
                self.count('-')
            ),
            Some(written) => format!(
                "The cluster has confirmed only {} of {}. Once the error below is resolved, run the command again.",
                written.keys,
                gotext::counted(self.plan.changes.len(), "change")
            ),
        }
    }
}

/// A byte above ASCII is no separator, because it may be part of a letter such as `é`.
fn is_separator(byte: &u8) -> bool {
    byte.is_ascii() && !byte.is_ascii_alphanumeric()
}

fn ends_in_separator(prefix: &[u8]) -> bool {
    prefix.last().is_some_and(is_separator)
}

/// Unlike `!ends_in_separator`, this is false for an empty prefix.
fn lacks_separator(prefix: &[u8]) -> bool {
    !prefix.is_empty() && !ends_in_separator(prefix)
}

/// The text may quote the input or a file name.
fn invalid(text: impl ToString) -> Failure {
    Failure::new(INVALID_INPUT, printable(&text.to_string()))
}

fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    invalid(format!("cannot read {}: {}", path.display(), types::os_reason(error)))
}
