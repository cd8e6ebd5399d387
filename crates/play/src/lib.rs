//! `etcd play`: a cluster of real members on one machine, for learning and for rehearsing failures.
//!
//! Each member is a separate process that runs this binary, another version of it, or upstream etcd. Root, containers
//! and other machines are not needed.
//!
//! - [`playground`] starts and stops the members, using [`process`], [`ports`], [`resources`] and [`cleaner`].
//! - [`command`] parses the user's commands. [`acts`] and [`changes`] execute them.
//! - [`links`] and [`caller`] form the network between members, which can be cut, delayed or lossy for each pair and
//!   direction. The workspace's tests use it too.
//! - [`observe`], [`raft_messages`], [`hashes`], [`logs`], [`events`] and [`load`] collect what is displayed.
//! - [`lessons`] has the scripts that act on the members and wait for the effects.
//! - [`terminal`], [`page`] and [`view`] are the user interfaces.
//!
//! The playground never touches a process, file or port that it did not create.

mod acts;
pub mod caller;
mod changes;
mod cleaner;
mod command;
mod events;
mod hashes;
mod lessons;
pub mod links;
mod load;
mod logs;
mod observe;
mod page;
mod playground;
mod ports;
mod process;
pub mod raft_messages;
mod resources;
mod table;
mod terminal;
mod view;

use std::io::Write as _;
use std::path::Path;
use std::process::exit;

use anyhow::Context as _;
use bytes::Bytes;
use cli::help::{GlobalFlags, help};
use cli::mistyped::full_name;
use cli::{Invocation, Outcome, parse};

pub use table::ROOT;

/// The name prefix of a playground's temporary directory.
pub(crate) const DIR_PREFIX: &str = "etcd-play-";
/// The exit code for an invalid command line.
const WRONG_USAGE: i32 = 2;

/// Runs `etcd play` with these command-line arguments, and exits.
pub fn main(words: &[String]) -> ! {
    if let [_, _, word, dir] = words
        && word == cleaner::SUBCOMMAND
    {
        cleaner::run(Path::new(dir));
    }
    let bytes: Vec<Bytes> = words.iter().skip(1).map(|word| Bytes::from(word.clone())).collect();
    match parse::parse(&ROOT, &bytes) {
        Outcome::Run(invocation) => match run(&invocation) {
            Ok(status) => exit(status),
            Err(error) => {
                eprintln!("Error: {error:#}");
                exit(1)
            }
        },
        Outcome::Help(path) => {
            // Ignore write errors, which occur if the reader has closed the pipe.
            let _ = std::io::stdout().write_all(help(&path, GlobalFlags::Listed).as_bytes());
            exit(0)
        }
        Outcome::Unknown(text, path) | Outcome::Usage(text, path) => {
            eprintln!("Error: {text}\nRun '{} --help' for usage.", full_name(&path));
            exit(WRONG_USAGE)
        }
    }
}

fn run(invocation: &Invocation<()>) -> anyhow::Result<i32> {
    let flags = &invocation.flags;
    if flags.bool("lessons") {
        terminal::print(lessons::list());
        return Ok(0);
    }
    // The network between members identifies callers through `/proc` (see `caller`).
    anyhow::ensure!(
        Path::new(process::OWN_PROGRAM).exists(),
        "the playground needs Linux with /proc mounted"
    );
    let mut options = table::options(invocation)?;
    let requested = match flags.text("lesson") {
        name if name.is_empty() => None,
        name => {
            Some(terminal::LessonRequest { lesson: lessons::find(&name)?, unattended: flags.bool("yes") })
        }
    };
    if let Some(requested) = &requested {
        options.size = requested.lesson.size;
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?;
    tokio::task::LocalSet::new().block_on(&runtime, terminal::run(options, requested))
}
