//! etcdctl, the command-line client.
//!
//! This is a library so that manual pages and completions can be generated from its command table ([`ROOT`]). The
//! binary only calls [`main`].
//!
//! Output and exit codes match upstream etcdctl 3.7, because scripts depend on them. `etcdutl::output` can select the
//! output of 3.5 instead. The binary starts in milliseconds and runs on one thread.
//!
//! **Source**: etcd `etcdctl/ctlv3`.

#![forbid(unsafe_code)]

// These macros replace the standard `eprint!` and `eprintln!`, which panic if stderr cannot be written. Tests use the
// standard macros, so that the test harness captures their output.
#[cfg(not(test))]
#[macro_use(eprint, eprintln)]
extern crate cli;

mod advice;
mod background_writer;
mod commands;
mod failure;
mod log;
mod partial_file;
mod print;
mod recovery;
mod session;
mod snapshot_target;
mod table;
mod v2;
mod whole_cluster;

use std::os::unix::ffi::OsStringExt as _;

use bytes::Bytes;
use cli::help::GlobalFlags;
use cli::mistyped::full_name;
use cli::{CommandSpec, Outcome, complete, help, parse};
use commands::{Invocation, Run, offline};
use etcdutl::program::{self, as_invoked};
use failure::{ERROR, Failure};
use print::{say, write_stdout};

pub use table::ROOT;

/// Global flags are listed by the `options` command instead of in each command's help.
const GLOBAL_FLAGS: GlobalFlags = GlobalFlags::Elsewhere(
    "Use \"etcdctl options\" for a list of global command-line options (applies to all commands).\n",
);

/// Parses the command line, runs the command, and exits with its exit code.
pub fn main() {
    env::platform::avoid_forbidden_clone3();
    cli::signals::end_first_process();
    cli::signals::ignore_as_go_does();
    cli::name_service::use_built_in_services();
    program::remember(ROOT.name);
    let words: Vec<Bytes> = std::env::args_os().skip(1).map(|word| word.into_vec().into()).collect();
    if let Some(answer) = complete::answer(&table::ROOT, &words) {
        return write_stdout(answer.as_bytes());
    }
    if parse::is_version_flag(&words) {
        return say(format!("{}\n{}", version_lines(), stamp::built_from()));
    }
    match v2::parse_backup(&words).unwrap_or_else(|| commands::revert::undo::arguments::parse(&words)) {
        Outcome::Run(invocation) => match run(invocation) {
            Ok(()) => std::process::exit(0),
            Err(failure) => end(failure),
        },
        Outcome::Help(path) => write_stdout(help::help(&path, GLOBAL_FLAGS).as_bytes()),
        Outcome::Unknown(text, path) => {
            eprintln!("Error: {}\nRun '{} --help' for usage.", as_invoked(&text), full_name(&path));
            std::process::exit(ERROR);
        }
        Outcome::Usage(text, path) => wrong_usage(&text, &path),
    }
}

/// Returns the output of the `version` command: etcd's two lines for the release that this binary emulates by default.
/// `--version`, which etcd lacks, adds retcd's own version.
fn version_lines() -> String {
    let compat = stamp::default_compat();
    format!("etcdctl version: {}\nAPI version: {compat}", compat.server_version())
}

/// Prints the error, if there is one, and any hints, and exits.
fn end(failure: Failure) -> ! {
    cli::progress::clear();
    if let Some(text) = &failure.text {
        eprintln!("Error: {}", as_invoked(text));
    }
    advice::give(&failure.text.unwrap_or_default());
    std::process::exit(failure.code)
}

fn wrong_usage(text: &str, path: &[&'static CommandSpec<Run>]) -> ! {
    eprintln!("Error: {text}\n{}", help::usage(path, GLOBAL_FLAGS));
    let is_put = path.last().is_some_and(|command| matches!(command.run, Some(Run::Put)));
    if is_put && (text.starts_with("unknown ") || text.starts_with("bad flag syntax")) {
        advice::say("put -- before a value that begins with a dash: etcdctl put KEY -- VALUE");
    }
    std::process::exit(ERROR)
}

fn run(invocation: Invocation) -> Result<(), Failure> {
    let command = invocation.command().run.expect("parsing turns a command group into a request for help");
    if let Err(text) = parse::check_arguments(&invocation, table::ROOT.name) {
        wrong_usage(&text, &invocation.path);
    }
    if let Some(text) = parse::ignored_arguments(&invocation) {
        eprintln!("Warning: {text}");
    }
    match command {
        Run::Version => {
            say(version_lines());
            Ok(())
        }
        Run::Options => {
            let flags = help::flag_table(table::GLOBAL, None);
            write_stdout(
                format!("The following options can be passed to any command:\n\n{flags}").as_bytes(),
            );
            Ok(())
        }
        Run::Completion => {
            let script = complete::script(table::ROOT.name, &invocation.arg_text(0));
            write_stdout(script.expect("the table accepts only supported shells").as_bytes());
            Ok(())
        }
        Run::Help => {
            match help::topic(&table::ROOT, &invocation.args, GLOBAL_FLAGS) {
                Ok(help) => write_stdout(help.as_bytes()),
                Err(unknown) => eprint!("{unknown}"),
            }
            Ok(())
        }
        Run::SnapshotRestore => offline::snapshot_restore(&invocation),
        Run::SnapshotStatus => offline::snapshot_status(&invocation),
        Run::Defrag if !invocation.flags.text("data-dir").is_empty() => offline::defrag(&invocation),
        Run::DirectoryBackup => offline::backup(&invocation),
        command => {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(|error| Failure::new(ERROR, error))?;
            let result = runtime.block_on(commands::run(command, invocation));
            // Do not wait for a pending read of stdin, which is no longer needed.
            runtime.shutdown_background();
            result
        }
    }
}
