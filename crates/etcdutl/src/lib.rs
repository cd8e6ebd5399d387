//! etcdutl, the tool for snapshots, backup archives and the files of stopped members.
//!
//! This is a library so that manual pages and completions can be generated from its command table ([`ROOT`]). The
//! binary only calls [`main`]. etcdctl links the commands in [`offline`].
//!
//! Output and exit codes match upstream etcdutl 3.7 (or 3.5, see `output`), because scripts depend on them. The only extra thread draws
//! progress bars. Only the commands for backup archives use the network and async code.
//!
//! **Source**: etcd `etcdutl`.

#![forbid(unsafe_code)]

// Use the `eprint!` and `eprintln!` of the `cli` crate, because the standard macros panic if stderr cannot be written.
// Tests keep the standard macros, so that their output is captured.
#[cfg(not(test))]
#[macro_use(eprint, eprintln)]
extern crate cli;

mod commands;
mod compressed;
mod failure;
mod files;
pub mod flushing_writer;
pub mod json;
mod log;
pub mod offline;
pub mod output;
mod print;
pub mod program;
mod server_config;
mod table;
#[cfg(test)]
mod test_files;

use std::os::unix::ffi::OsStringExt as _;
use std::sync::Arc;

use bytes::Bytes;
use cli::help::GlobalFlags;
use cli::mistyped::full_name;
use cli::progress;
use cli::{CommandSpec, Outcome, complete, help, parse};
use commands::{Invocation, Run};
use env::Disk;
use failure::{ERROR, Failure};
use print::write_stdout;

pub use server_config::{keys_for, with_file_keys};
pub use table::ROOT;

/// Parses the command line, runs the command, and exits with its exit code.
pub fn main() {
    env::platform::avoid_forbidden_clone3();
    cli::signals::end_first_process();
    cli::signals::ignore_as_go_does();
    cli::name_service::use_built_in_services();
    program::remember(ROOT.name);
    let words: Vec<Bytes> = std::env::args_os().skip(1).map(|word| word.into_vec().into()).collect();
    if let Some(answer) = complete::answer(&table::ROOT, &words) {
        return write_stdout(&answer);
    }
    if parse::is_version_flag(&words) {
        return write_stdout(&format!("{}\n{}\n", version_lines(), stamp::built_from()));
    }
    match parse::parse(&table::ROOT, &words) {
        Outcome::Run(invocation) => match run(&invocation) {
            Ok(()) => std::process::exit(0),
            Err(failure) => end(failure),
        },
        Outcome::Help(path) => write_stdout(&help::help(&path, GlobalFlags::Listed)),
        Outcome::Unknown(text, path) => {
            let text = program::as_invoked(&text);
            eprintln!("Error: {text}\nRun '{} --help' for usage.\nError: {text}", full_name(&path));
            std::process::exit(ERROR);
        }
        Outcome::Usage(text, path) => wrong_usage(&text, &path),
    }
}

/// Returns the output of the `version` command: etcd's two lines for the release that this binary emulates by default.
/// `--version`, which etcd lacks, adds retcd's own version.
fn version_lines() -> String {
    let compat = stamp::default_compat();
    format!("etcdutl version: {}\nAPI version: {compat}", compat.server_version())
}

/// Prints the error, if there is one, and exits.
fn end(failure: Failure) -> ! {
    progress::clear();
    if let Some(text) = failure.text {
        eprintln!("Error: {}", program::as_invoked(&text));
    }
    std::process::exit(failure.code)
}

/// Prints a usage error and exits. Like upstream, it prints the error both before and after the usage.
fn wrong_usage(text: &str, path: &[&'static CommandSpec<Run>]) -> ! {
    eprintln!("Error: {text}\n{}\nError: {text}", help::usage(path, GlobalFlags::Listed));
    std::process::exit(ERROR)
}

/// Runs `snapshot restore` with these arguments on the given disk, without logging.
///
/// # Errors
/// Returns the error message that the tool would print.
pub fn restore(disk: Arc<dyn Disk>, words: &[&str]) -> Result<(), String> {
    log::silence();
    let words: Vec<Bytes> = ["snapshot", "restore"]
        .iter()
        .chain(words)
        .map(|word| Bytes::copy_from_slice(word.as_bytes()))
        .collect();
    match parse::parse(&table::ROOT, &words) {
        Outcome::Run(invocation) => {
            let restored = commands::restore::on_disk(&invocation, disk).map(drop);
            restored.map_err(|failure| failure.text.unwrap_or_default())
        }
        other => Err(format!("{other:?}")),
    }
}

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let command = invocation.command().run.expect("parsing turns a command group into a request for help");
    if let Err(text) = cli::parse::check_arguments(invocation, table::ROOT.name) {
        wrong_usage(&text, &invocation.path);
    }
    match command {
        Run::Version => {
            write_stdout(&format!("{}\n", version_lines()));
            Ok(())
        }
        Run::Completion => {
            let script = complete::script(table::ROOT.name, &invocation.arg_text(0));
            write_stdout(&script.expect("the table accepts only supported shells"));
            Ok(())
        }
        Run::Help => {
            match help::topic(&table::ROOT, &invocation.args, GlobalFlags::Listed) {
                Ok(help) => write_stdout(&help),
                Err(unknown) => eprint!("{unknown}"),
            }
            Ok(())
        }
        command => commands::run(command, invocation),
    }
}
