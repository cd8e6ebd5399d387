//! `backup history`: shows who changed some keys, and when.

use backup::Moment;
use cli::text::shell_word;
use cli::{FlagSpec, Flags, Kind};
use history::{Archive, Query, Selection, Selector};

use super::history_output::Printer;
use super::output::{self, Reason};
use super::selection::{self, EXACT_KEY, KUBE_NAMESPACE, PREFIX, TIMELINE};
use super::{block_on, named_timeline, open_with_key};
use crate::commands::Invocation;
use crate::failure::{Failure, INCOMPLETE};
use crate::files;
use crate::table::{IDENTITY, SCRATCH_DIR};

pub static FLAGS: &[FlagSpec] = &[
    EXACT_KEY,
    FlagSpec::new("key", Kind::Text, "alias of --exact-key"),
    PREFIX,
    KUBE_NAMESPACE,
    FlagSpec::new(
        "since",
        Kind::Text,
        "search from this time, such as 10:42 or 2026-12-20T09:42:07Z; local time if it has no zone",
    ),
    FlagSpec::new("until", Kind::Text, "search up to this time"),
    FlagSpec::new(
        "revisions",
        Kind::Text,
        "search these revisions, such as 19404 or 19404-19450; 1- searches the whole timeline",
    ),
    FlagSpec::new("by-user", Kind::Text, "show only the changes of this etcd user"),
    FlagSpec::new(
        "deletes-only",
        Kind::Bool,
        "show only deletions, and requests to delete Kubernetes objects",
    ),
    FlagSpec::new("keys", Kind::Bool, "list the keys of each revision"),
    FlagSpec::new("diff", Kind::Bool, "show how each value changed"),
    FlagSpec::new("show-secrets", Kind::Bool, "with --diff, also show Kubernetes Secrets"),
    FlagSpec {
        usage: "timeline of the archive; required if it has several; also available as --line",
        ..TIMELINE
    },
    FlagSpec::new("line", Kind::Uint, "alias of --timeline"),
    IDENTITY,
    SCRATCH_DIR,
];

pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::require_simple_or_json(invocation)?;
    let flags = &invocation.flags;
    let url = invocation.arg_text(0);
    let query = query(flags)?;

    let scratch = files::scratch(&flags.text("scratch-dir"))?;
    cli::signals::before_termination(scratch.remover());
    let mut printer = Printer::new(invocation);
    let searched = block_on(async {
        let failed = |error| Reason::Other.with(error);
        let archive =
            Archive::open(open_with_key(&url, flags)?, named_timeline(flags)?).await.map_err(failed)?;
        Ok((
            archive.timeline,
            history::search(&archive, &query, &scratch.dir, &mut printer).await.map_err(failed)?,
        ))
    });

    // A closed pipe ends the process, so remove the databases first.
    drop(scratch);
    printer.finish_rows();
    let (timeline, coverage) = searched.map_err(|refusal| refusal.failure)?;

    let mut undo = format!("etcdctl backup undo --archive {} --timeline {timeline}", shell_word(&url));
    for name in [IDENTITY.name, SCRATCH_DIR.name].into_iter().filter(|name| flags.is_given(name)) {
        undo += &format!(" --{name} {}", shell_word(flags.bytes(name)));
    }
    printer.coverage(&coverage, timeline, &undo);
    if coverage.problems.is_empty() { Ok(()) } else { Err(Failure { code: INCOMPLETE, text: None }) }
}

fn query(flags: &Flags) -> Result<Query, Failure> {
    let given = |name: &str| flags.is_given(name).then(|| flags.text(name));
    let time = |name: &str| {
        let parsed = given(name).map(|text| cli::time::millis(&text).map(Moment)).transpose();
        parsed.map_err(|reason| Failure::arguments(format!("--{name} {reason}")))
    };
    let mut selectors = selection::selectors(flags);
    selectors.extend(flags.repeated("key").iter().cloned().map(Selector::Key));

    let query = Query {
        selection: Selection::new(selectors).map_err(Failure::arguments)?,
        revisions: given("revisions").map(|text| text.parse()).transpose().map_err(Failure::arguments)?,
        since: time("since")?,
        until: time("until")?,
        user: given("by-user"),
        deletes_only: flags.bool("deletes-only"),
    };
    if query.user.as_deref() == Some("") {
        return Err(Failure::arguments("--by-user must not be empty"));
    }
    if query.until.is_some() && query.since > query.until {
        return Err(Failure::arguments("--since must not be later than --until"));
    }
    Ok(query)
}
