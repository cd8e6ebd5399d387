//! `backup history`: shows who changed some keys, and when.

use std::path::Path;

use cli::text::shell_word;
use cli::{FlagSpec, Kind};
use history::{Archive, Scope, Selector, Sources};

use super::history_output::{self, Printer, progress_bar};
use super::history_report::Report;
use super::output::{self, Reason};
use super::source_file::{SKIP_HASH_CHECK, SourceFile};
use super::{block_on, named_timeline, open_with_key, selection};
use crate::commands::Invocation;
use crate::failure::Failure;
use crate::files;
use crate::program::as_invoked;
use crate::table::{IDENTITY, SCRATCH_DIR};

pub static FLAGS: &[FlagSpec] = &[
    selection::SINGLE_KEY,
    selection::EXACT_KEY,
    FlagSpec::new("key", Kind::Text, "alias of --single-key"),
    selection::PREFIX,
    selection::KUBE_NAMESPACE,
    selection::ALL_KEYS,
    selection::SINCE,
    selection::UNTIL,
    selection::REVISIONS,
    selection::BY_USER,
    selection::DELETES_ONLY,
    history_output::KEYS,
    history_output::DIFF,
    history_output::SHOW_SECRETS,
    FlagSpec {
        usage: "timeline of the archive (default: the newest); also available as --line",
        ..selection::TIMELINE
    },
    FlagSpec::new("line", Kind::Uint, "alias of --timeline"),
    SKIP_HASH_CHECK,
    IDENTITY,
    SCRATCH_DIR,
];

pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::require_simple_or_json(invocation)?;
    let (flags, is_json) = (&invocation.flags, output::is_json(invocation));
    let source = invocation.arg_text(0);
    let mut selectors = selection::selectors(flags, Selector::Single);
    selectors.extend(flags.repeated("key").iter().cloned().map(Selector::Single));
    let query = selection::query(flags, selectors)?;

    let scratch = files::scratch(&flags.text("scratch-dir"))?;
    cli::signals::before_termination(scratch.remover());
    let file = Path::new(&source).is_file().then(|| SourceFile::open(&source)).transpose()?;
    let snapshot = file.as_ref().map(|file| file.read(flags.bool(SKIP_HASH_CHECK.name))).transpose()?;

    let printer = Printer::new(flags, is_json);
    let searched = block_on(async {
        let failed = |error| Reason::Other.with(error);
        let mut archive = None;
        if snapshot.is_none() {
            let store = open_with_key(&source, flags)?;
            archive = Some(Archive::open(store, named_timeline(flags)?).await.map_err(failed)?);
        }
        let sources =
            Sources { snapshots: snapshot.iter().collect(), archive: archive.as_ref(), ..Sources::default() };
        let scope = Scope::new(query.selection.clone());
        let findings =
            sources.search(&query, scope, printer.purpose(), &scratch.dir, &mut progress_bar()).await;
        Ok((archive.map(|archive| archive.timeline), findings.map_err(failed)?))
    });

    // A closed pipe ends the process, so remove the databases first.
    drop(scratch);
    let (timeline, findings) = searched.map_err(|refusal| refusal.failure)?;
    findings.require_period(&query).map_err(Failure::error)?;
    if let Some(warning) = findings.under_way_warning().filter(|_| !is_json) {
        eprintln!("{warning}");
    }
    printer.print(&findings, &query)?;

    let source = shell_word(&source);
    let mut undo = match timeline {
        Some(line) => format!("{} --archive {source} --timeline {line}", as_invoked("etcdctl backup undo")),
        None => format!("{} --snapshot {source}", as_invoked("etcdctl undo")),
    };
    undo += &selection::repeat(flags, &[IDENTITY.name, SCRATCH_DIR.name, SKIP_HASH_CHECK.name]);
    let lists_keys = flags.bool(history_output::KEYS.name);
    Report { findings: &findings, timeline, saved_snapshot: None, undo, suggests_previews: true, lists_keys }
        .print(is_json)
}
